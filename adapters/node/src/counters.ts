export interface Counters {
  /** Reads that Forebay answered. */
  hits: number;
  /** Reads that went to Postgres. */
  bypasses: number;
  /** Calls to Forebay that failed. */
  failures: number;
  /** Results that shadow mode compared. */
  comparisons: number;
  /** Compared results that still differed after a SYNC. */
  differences: number;
}

export const counts: Counters = {
  hits: 0,
  bypasses: 0,
  failures: 0,
  comparisons: 0,
  differences: 0,
};

/** Returns the current counters of this process. */
export function counters(): Counters {
  return { ...counts };
}
