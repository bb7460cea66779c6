// The adapter for ioredis.

const FEATURES = { none: {}, replicas: { scaleReads: "slave" } };

export async function open({ Cluster, Redis }, kind, feature, urls) {
  if (!FEATURES[feature]) return undefined;
  const [{ href, password, protocol }] = urls;
  const client =
    kind === "plain"
      ? new Redis(href)
      : new Cluster(
          urls.map((url) => ({ host: url.hostname, port: Number(url.port) })),
          { ...FEATURES[feature], redisOptions: { password, tls: protocol === "rediss:" ? {} : undefined } },
        );
  // ioredis reconnects by itself, and reports errors to the requests that fail.
  client.on("error", () => {});
  return {
    set: (key, value) => client.set(key, value),
    get: (key) => client.get(key),
    transaction: async (first, second) => {
      const replies = await client.multi().incr(first).incr(second).exec();
      return replies.map(([error, count]) => error ?? count).join(" ");
    },
    // ioredis parses INFO when it connects, and the caller gets the text.
    info: async () => (await client.info("everything")).match(/^redis_version:(\S+)/m)[1],
    close: () => client.disconnect(),
  };
}
