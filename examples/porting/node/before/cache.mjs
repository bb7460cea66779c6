import { Redis } from "ioredis";

// While the cache is down, commands fail at once instead of waiting in a queue.
export const cache = new Redis(process.env.REDIS_URL ?? "", {
  keyPrefix: "shop:",
  enableOfflineQueue: false,
  maxRetriesPerRequest: 0,
});
cache.on("error", (error) => console.warn(`cache: ${error.message}`));
