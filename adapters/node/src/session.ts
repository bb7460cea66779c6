import { isDeepStrictEqual } from "node:util";
import type { Connection } from "pg";
import type { Cache, Table, Value } from "./cache.js";
import { counts } from "./counters.js";
import { log } from "./log.js";
import { classify, type Kind } from "./statement.js";
import { Transaction } from "./transaction.js";
import { decode, Wire, type Message } from "./wire.js";

/** A check expires, because other connections can change this one's rights and settings. */
const CHECK_INTERVAL_MS = 10_000;

export interface Statement {
  text: string;
  /** Sends the statement to Postgres, or returns the reason why pg refuses it. */
  send(): Error | null | undefined;
  /** Returns the parameters, or undefined if the statement must not be offered. */
  offer(): Value[] | undefined;
  /** True if Postgres must run the statement even if Forebay has its rows. */
  needsPostgres: boolean;
}

/** Decides where each statement of one connection runs, and when the connection waits for SYNC. */
export class Session {
  readonly #cache: Cache;
  readonly #connection: Connection;
  readonly #wire: Wire;
  readonly #transaction = new Transaction();
  /** The statements that Postgres has not finished. Only pipeline mode has more than one. */
  readonly #running: { kind: Kind; synced?: boolean }[] = [];
  #checkExpiresAt = 0;
  /** Why the last check failed. */
  #mismatch: string | null = null;
  #closed = false;

  constructor(cache: Cache, connection: Connection) {
    this.#cache = cache;
    this.#connection = connection;
    this.#wire = new Wire(connection, (message) => this.#observe(message));
  }

  /** Runs a statement whose turn has come in the client's queue. */
  submit(statement: Statement): Error | null | undefined {
    const kind = classify(statement.text);
    const mayOffer = kind === "read" && this.#mayOffer(statement.text);
    const values = mayOffer ? statement.offer() : undefined;
    if (!values) return this.#send(statement, kind);
    void this.#read(statement, values);
    return null;
  }

  #mayOffer(text: string): boolean {
    const mayPass = this.#mismatch === null || this.#needsCheck;
    return mayPass && this.#transaction.allowsCaching && this.#cache.accepts(text);
  }

  #send(statement: Statement, kind: Kind): Error | null | undefined {
    const cache = this.#cache;
    if (kind === "read") {
      counts.bypasses++;
      void cache.askEffect(statement.text);
    }
    this.#running.push({
      // Forebay usually answers before Postgres does.
      get kind() {
        return kind === "read" && !cache.onlyReads(statement.text) ? "other" : kind;
      },
    });
    const refusal = statement.send();
    if (refusal instanceof Error) this.#running.pop();
    return refusal;
  }

  async #read(statement: Statement, values: Value[]): Promise<void> {
    const passed = this.#needsCheck ? await this.#check() : true;
    const table = passed ? await this.#cache.query(statement.text, values) : undefined;
    if (this.#closed) return;
    if (!table || statement.needsPostgres) {
      this.#send(statement, "read");
    } else if (this.#cache.shadow) {
      this.#respond(await this.#compare(statement, values, table));
    } else {
      counts.hits++;
      const { status } = this.#transaction;
      this.#respond([...this.#wire.encode(table), ["readyForQuery", { status }]]);
    }
  }

  #respond(response: Message[]): void {
    if (!this.#closed) this.#wire.replay(response);
  }

  get #needsCheck(): boolean {
    return this.#checkExpiresAt <= performance.now();
  }

  async #check(): Promise<boolean> {
    const query = await this.#cache.checkQuery();
    if (query === undefined || this.#closed) return false;
    const result = decode(await this.#wire.capture(() => this.#connection.query(query)));
    const reason = result instanceof Error ? result.message : result.rows[0]?.[0];
    const mismatch = reason === undefined ? "the check returned no row" : reason;
    if (mismatch !== null && mismatch !== this.#mismatch) {
      log(`a connection bypasses the cache: ${mismatch}`);
    }
    this.#mismatch = mismatch;
    this.#checkExpiresAt = performance.now() + CHECK_INTERVAL_MS;
    return mismatch === null;
  }

  /** Compares Forebay's table with that of Postgres, and returns Postgres' response. */
  async #compare(statement: Statement, values: Value[], table: Table): Promise<Message[]> {
    counts.bypasses++;
    let response = await this.#wire.capture(() => statement.send());
    const expected = decode(response);
    if (expected instanceof Error) return response;
    counts.comparisons++;
    if (isDeepStrictEqual(table, expected)) return response;

    // A commit between the two reads is no error.
    await this.#cache.sync();
    const { text } = statement;
    const second = this.#cache.accepts(text) && (await this.#cache.query(text, values));
    if (!second || this.#closed) return response;
    response = await this.#wire.capture(() => statement.send());
    const confirmed = decode(response);
    if (!(confirmed instanceof Error) && !isDeepStrictEqual(second, confirmed)) {
      counts.differences++;
      log(`the cache and Postgres differ for: ${text}`);
    }
    return response;
  }

  /** Returns a SYNC if the message would tell the application about a commit that wrote. */
  #observe([name, body]: Message): Promise<void> | undefined {
    if (name === "readyForQuery") {
      const { kind, synced } = this.#running.shift() ?? { kind: "harmless" };
      if (kind === "other" || kind === "several") this.#checkExpiresAt = 0;
      const committed = this.#transaction.finish(kind, body.status);
      return committed && !synced ? this.#cache.sync() : undefined;
    }
    if (name === "end" || name === "error") this.#closed = true;
    else if (name !== "errorMessage") return undefined;
    // pg reports an error at once, without waiting for the end of the statement.
    const [failed] = this.#running;
    if (!failed || failed.synced || !this.#transaction.mayHaveCommitted(failed.kind)) return;
    failed.synced = true;
    return this.#cache.sync();
  }
}
