import { CircuitBreaker } from "./breaker.js";
import { RedisPool } from "./redis.js";

/** The longest that a failing cache delays a read. */
const READ_LIMIT_MS = 250;
/** The longest that a failing cache delays a commit. */
const SYNC_LIMIT_MS = 1_000;
/** These two bound the memory of an application that puts its values into the text. */
const MAX_TEXTS = 4_096;
const MAX_TEXT_BYTES = 64 * 1024;

/** A value in Postgres' text format. */
export type Value = string | null;
export type Column = [
  name: string,
  table: number,
  number: number,
  type: number,
  size: number,
  modifier: number,
];

export interface Table {
  columns: Column[];
  rows: Value[][];
}

/** What Forebay last said about a text. */
interface Memo {
  digest?: string;
  onlyReads: boolean;
  pausedUntil: number;
}

/** Forebay's commands, and the state that all connections of the process share. */
export class Cache {
  readonly shadow: boolean;
  readonly #redis: RedisPool;
  readonly #breaker = new CircuitBreaker();
  /** In the order of their last use. */
  readonly #memos = new Map<string, Memo>();
  #failedSyncs = 0;
  /** The number of failed SYNCs that a later one has made up for. */
  #repairedSyncs = 0;
  #repairing = false;

  constructor(url: string) {
    const address = new URL(url);
    if (!/^rediss?:$/.test(address.protocol)) {
      throw new TypeError("forebay: the URL must begin with redis:// or rediss://");
    }
    const shadow = address.searchParams.get("shadow") ?? "0";
    if (!/^[01]$/.test(shadow)) throw new TypeError("forebay: shadow must be 0 or 1");
    this.shadow = shadow === "1";
    address.searchParams.delete("shadow");
    // ioredis ignores unknown options, so a misspelled `shadow` would serve cached results.
    const unknown = [...address.searchParams.keys()].find((name) => name !== "family");
    if (unknown !== undefined) {
      throw new TypeError(`forebay: the URL's parameters are shadow and family, not ${unknown}`);
    }
    this.#redis = new RedisPool(address.href);
  }

  /** True if Forebay has said that `text` neither writes, nor locks, nor changes the session. */
  onlyReads(text: string): boolean {
    return this.#recall(text)?.onlyReads ?? false;
  }

  /** Asks whether a text that has not been offered only reads. */
  async askEffect(text: string): Promise<void> {
    if (this.#memos.has(text) || Buffer.byteLength(text) > MAX_TEXT_BYTES) return;
    await this.#breaker.guard(async () =>
      this.#read(text, await this.#redis.call(READ_LIMIT_MS, "FOREBAY.QUERY", text)),
    );
  }

  /** True if `text` may be offered now. After a failed SYNC, it starts another one. */
  accepts(text: string): boolean {
    if (this.#repairedSyncs < this.#failedSyncs) {
      void this.#repair();
      return false;
    }
    const pausedUntil = this.#recall(text)?.pausedUntil ?? 0;
    return pausedUntil <= performance.now() && Buffer.byteLength(text) <= MAX_TEXT_BYTES;
  }

  /** Returns the result of a read, or undefined if Postgres must run it. */
  query(text: string, values: Value[]): Promise<Table | undefined> {
    return this.#breaker.guard(async () => {
      const memo = this.#recall(text);
      const args = [memo?.digest ?? text, JSON.stringify(values)];
      const reply = await this.#redis.call(READ_LIMIT_MS, "FOREBAY.QUERY", ...args);
      if (!(reply instanceof Error)) return this.#read(text, reply);
      delete memo?.digest;
      if (reply.message.startsWith("ORIGINERR")) return undefined;
      throw reply;
    });
  }

  /** Returns the query that checks a connection. */
  checkQuery(): Promise<string | undefined> {
    return this.#breaker.guard(async () =>
      expectString(await this.#redis.call(READ_LIMIT_MS, "FOREBAY.SESSION")),
    );
  }

  /** Waits until all commits so far have taken effect. If that fails, reads go to Postgres. */
  async sync(): Promise<void> {
    if (!(await this.#trySync())) this.#failedSyncs++;
  }

  async #repair(): Promise<void> {
    if (this.#repairing) return;
    this.#repairing = true;
    await this.#trySync();
    this.#repairing = false;
  }

  async #trySync(): Promise<boolean> {
    const failedBefore = this.#failedSyncs;
    const reply = await this.#breaker.guard(async () =>
      expectString(await this.#redis.call(SYNC_LIMIT_MS, "FOREBAY.SYNC", `${SYNC_LIMIT_MS}`)),
    );
    if (reply !== "OK") return false;
    this.#repairedSyncs = Math.max(this.#repairedSyncs, failedBefore);
    return true;
  }

  #read(text: string, reply: unknown): Table | undefined {
    if (reply instanceof Error) throw reply;
    const parts = Array.isArray(reply) && reply.length === 4 ? reply.map(expectString) : [];
    if (parts[0] === "rows") {
      const [, digest, columns, rows] = parts as [string, string, string, string];
      const table = parseTable(columns, rows);
      this.#remember(text, { digest, onlyReads: true, pausedUntil: 0 });
      return table;
    }
    const [kind, effect, pause] = parts;
    const pausedUntil = performance.now() + Number(pause);
    if (kind !== "bypass" || Number.isNaN(pausedUntil)) throw new Error("unreadable reply");
    this.#remember(text, { onlyReads: effect === "read", pausedUntil });
    return undefined;
  }

  #recall(text: string): Memo | undefined {
    const memo = this.#memos.get(text);
    if (memo) this.#remember(text, memo);
    return memo;
  }

  #remember(text: string, memo: Memo): void {
    this.#memos.delete(text);
    this.#memos.set(text, memo);
    if (this.#memos.size <= MAX_TEXTS) return;
    const [oldest = text] = this.#memos.keys();
    this.#memos.delete(oldest);
  }
}

function expectString(reply: unknown): string {
  if (typeof reply === "string") return reply;
  throw reply instanceof Error ? reply : new Error("unreadable reply");
}

function parseTable(columnsJson: string, rowsJson: string): Table {
  const columns: unknown = JSON.parse(columnsJson);
  const rows: unknown = JSON.parse(rowsJson);
  if (!isGrid(columns, 6) || !isGrid(rows, columns.length)) throw new Error("unreadable reply");
  return { columns, rows } as Table;
}

function isGrid(value: unknown, width: number): value is unknown[][] {
  return Array.isArray(value) && value.every((row) => Array.isArray(row) && row.length === width);
}
