import type { Kind } from "./statement.js";
import type { Status } from "./wire.js";

/** Follows a connection's transactions, to tell when it may read from the cache and must SYNC. */
export class Transaction {
  status: Status = "I";
  #written = false;
  #strict = false;

  get allowsCaching(): boolean {
    return this.status !== "E" && !this.#written && !this.#strict;
  }

  /** True if a statement that ends in an error or a lost connection may have committed a write. */
  mayHaveCommitted(kind: Kind): boolean {
    if (kind === "commit") return this.#written;
    return kind === "several" || (this.status === "I" && mayWrite(kind));
  }

  /** Records the end of a statement. Returns true if it may have committed a write. */
  finish(kind: Kind, status: Status): boolean {
    this.status = status;
    this.#written ||= mayWrite(kind);
    this.#strict ||= kind === "strict";
    // These two can commit a transaction and begin the next one.
    if (status !== "I") return this.#written && (kind === "commit" || kind === "several");
    const committed = this.#written && kind !== "rollback";
    this.#written = this.#strict = false;
    return committed;
  }
}

function mayWrite(kind: Kind): boolean {
  return kind === "write" || kind === "other" || kind === "several";
}
