import pg from "pg";
import { Cache } from "./cache.js";
import { clientClass } from "./client.js";

export { counters, type Counters } from "./counters.js";
export { uncached } from "./uncached.js";

/** The module `pg`, with a `Client` and a `Pool` that read through Forebay. */
export type Driver = Omit<typeof pg, "native">;

const drivers = new Map<string, Driver>();

/**
 * Returns a replacement for the module `pg` that reads through the Forebay node at `url`, such as
 * `redis://cache:6379`. `?shadow=1` in the URL turns on shadow mode.
 *
 * The same URL gives the same driver, so that a failed SYNC stops the hits of the whole process.
 */
export function driver(url: string): Driver {
  const known = drivers.get(url) ?? createDriver(new Cache(url));
  drivers.set(url, known);
  return known;
}

// `forebay/register` replaces the module's classes later.
const { Client: PlainClient, Pool: PlainPool } = pg;

function createDriver(cache: Cache): Driver {
  const Client = clientClass(PlainClient, cache);
  class Pool extends PlainPool {
    constructor(config?: pg.PoolConfig) {
      super(config);
      // Spreading the configuration to add `Client` would drop a non-enumerable password.
      if (!config?.Client) Object.assign(this, { Client });
    }
  }
  // The copy lacks `native`, which is not enumerable. TypeORM would prefer it to `Client`.
  return { ...pg, Client, Pool };
}
