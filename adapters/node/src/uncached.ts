import { AsyncLocalStorage } from "node:async_hooks";
import pg from "pg";

const optedOut = new AsyncLocalStorage<boolean>();
let poolsKeepContext = false;

/** Runs `block`, and sends all of its reads to Postgres. Its writes still wait for SYNC. */
export function uncached<T>(block: () => T | PromiseLike<T>): Promise<T> {
  if (!poolsKeepContext) keepContextInPools();
  // Query builders run when they are awaited, so the `await` must be inside the context.
  return optedOut.run(true, async () => await block());
}

export function isUncached(): boolean {
  return optedOut.getStore() ?? false;
}

/** Binds `callback` to the caller's choice, because pg calls it in the context of a socket. */
export function inCallersContext<A extends unknown[]>(
  callback: (...args: A) => void,
): (...args: A) => void {
  if (!poolsKeepContext) return callback;
  const choice = isUncached();
  return (...args) => optedOut.run(choice, callback, ...args);
}

// A full pool runs a waiting query in the context of the query that released the client. A client
// cannot reach its pool, so this changes the class that all pools inherit from.
function keepContextInPools(): void {
  poolsKeepContext = true;
  type Connect = (this: unknown, callback?: (...args: unknown[]) => void) => unknown;
  let pool = pg.Pool.prototype as { connect: Connect };
  while (!Object.hasOwn(pool, "connect")) pool = Object.getPrototypeOf(pool) as typeof pool;
  const connect = pool.connect;
  pool.connect = function (callback) {
    return connect.call(this, callback && inCallersContext(callback));
  };
}
