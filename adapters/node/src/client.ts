import pg from "pg";
import { prepareValue } from "pg/lib/utils.js";
import type { Cache, Value } from "./cache.js";
import { Session, type Statement } from "./session.js";
import { inCallersContext, isUncached } from "./uncached.js";

type Callback = (error: Error | null, result?: unknown) => void;

/** The properties of `pg.Query`, which its published types lack. Cursors and streams have some. */
interface Query {
  submit(connection: pg.Connection): Error | null | undefined;
  text?: unknown;
  name?: string;
  values?: unknown;
  types?: object;
  rows?: number;
  binary?: boolean;
  callback?: Callback;
  query_timeout?: number;
}

const Query = pg.Query as unknown as new (...args: unknown[]) => Query;

/** Returns a subclass of `Base` that reads through `cache`. */
export function clientClass(Base: typeof pg.Client, cache: Cache): typeof pg.Client {
  return class Client extends Base {
    readonly #session = new Session(cache, this.connection);

    // `never` is the one type that satisfies all of pg's overloads.
    override query(...args: unknown[]): never {
      const config = args[0] as Partial<Query> | null | undefined;
      if (config == null || typeof config.submit === "function") {
        if (config) this.#intercept(config as Query, false);
        return super.query<never>(...(args as [never]));
      }
      const query = new Query(...args);
      query.query_timeout = config.query_timeout;
      const result = promiseOrCallback(query);
      this.#intercept(query, !isUncached() && !("pipeline" in this && this.pipeline));
      super.query(query);
      return result as never;
    }

    /** Hands `query` to the session when its turn comes. */
    #intercept(query: Query, mayOffer: boolean): void {
      const submit = query.submit.bind(query);
      query.submit = (connection) => {
        query.submit = submit;
        return this.#session.submit(toStatement(query, connection, mayOffer));
      };
    }
  };
}

function promiseOrCallback(query: Query): Promise<unknown> | undefined {
  if (query.callback) {
    if (typeof query.callback !== "function") throw new TypeError("callback is not a function");
    query.callback = inCallersContext(query.callback);
    return undefined;
  }
  return new Promise((resolve, reject) => {
    query.callback = (error, result) => (error ? reject(error) : resolve(result));
  }).catch((error: Error) => {
    // Like pg, point the stack at the application rather than at the socket.
    Error.captureStackTrace(error);
    throw error;
  });
}

function toStatement(query: Query, connection: pg.Connection, mayOffer: boolean): Statement {
  const { parsedStatements } = connection as unknown as {
    parsedStatements: Record<string, string | undefined>;
  };
  const prepared = query.name ? parsedStatements[query.name] : undefined;
  const text = prepared ?? (typeof query.text === "string" ? query.text : "");
  const reusesName = Boolean(query.text) && query.text !== text;
  return {
    text,
    send: () => query.submit(connection),
    offer: () => (mayOffer && !reusesName && isOrdinary(query) ? fixValues(query) : undefined),
    // A later query may give only the name, so Postgres must have prepared the statement.
    needsPostgres: Boolean(query.name) && prepared === undefined,
  };
}

/** False for binary results, portals, and `types` that also list the parameters' types. */
function isOrdinary({ binary, rows, types }: Query): boolean {
  return !binary && !rows && !(types && "length" in types);
}

/**
 * Converts the parameters to text as pg does, and keeps them in the query, because the caller may
 * change its objects while Forebay answers. Returns undefined if a value has no exact text.
 */
function fixValues(query: Query): Value[] | undefined {
  const given = query.values ?? [];
  if (!Array.isArray(given)) return undefined;
  try {
    const values = Array.from(given, (value) => prepareValue(value));
    query.values = values;
    return values.every(isText) ? values : undefined;
  } catch {
    // pg meets the same error, and reports it.
    return undefined;
  }
}

// pg sends a Buffer in the binary format, whose meaning depends on the parameter's type.
function isText(value: unknown): value is Value {
  return value === null || (typeof value === "string" && !/[\0\p{Surrogate}]/u.test(value));
}
