import { Redis } from "ioredis";

/**
 * Connections to Forebay that never keep the process alive.
 *
 * Each call has a connection to itself. Replies come in order, so on a shared connection a SYNC
 * or a slow load would hold up all hits. There are at most as many as busy Postgres connections.
 */
export class RedisPool {
  readonly #url: string;
  readonly #idle = new Set<Redis>();

  constructor(url: string) {
    this.#url = url;
  }

  /** Returns the reply, which can be an error reply. Throws if there is none within `limitMs`. */
  async call(limitMs: number, command: string, ...args: string[]): Promise<unknown> {
    const redis = this.#take();
    let timer: NodeJS.Timeout | undefined;
    try {
      const reply = await new Promise((resolve, reject) => {
        // After a blocked event loop, timers run first. `setImmediate` lets the reply be read.
        const expire = () => setImmediate(() => reject(new Error(`no reply in ${limitMs} ms`)));
        timer = setTimeout(expire, limitMs);
        redis.removeAllListeners("error").on("error", reject);
        redis.call(command, args).then(resolve, (error: Error) => {
          (error.name === "ReplyError" ? resolve : reject)(error);
        });
      });
      if (redis.status === "ready") this.#idle.add(redis);
      else redis.disconnect();
      return reply;
    } catch (error) {
      // The idle connections are probably broken too, and each would cost another failure.
      for (const suspect of [redis, ...this.#idle]) suspect.disconnect();
      this.#idle.clear();
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  #take(): Redis {
    for (const redis of this.#idle) {
      this.#idle.delete(redis);
      if (redis.status === "ready") return redis;
    }
    return this.#connect();
  }

  #connect(): Redis {
    const redis = new Redis(this.#url, {
      // The circuit breaker decides when to try again.
      retryStrategy: null,
      disconnectTimeout: 0,
      // A user with only the adapter's permissions can run no other commands.
      protocol: 2,
      enableReadyCheck: false,
      disableClientInfo: true,
    });
    // During a call, its timer keeps the process alive.
    return redis.on("connect", () => redis.stream.unref());
  }
}
