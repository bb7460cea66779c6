// The adapter for node-redis 5 and 6.

const FEATURES = { none: {}, replicas: { useReplicas: true }, cache: { RESP: 3, clientSideCache: {} } };

export async function open({ createClient, createCluster }, kind, feature, urls, name) {
  if (!FEATURES[feature]) return undefined;
  const [{ href, hostname, password, protocol }] = urls;
  // For its maintenance notifications, release 6 looks up "[::1]" as a name, and never connects.
  const ipv6 = hostname.startsWith("[") ? { maintNotifications: "disabled" } : {};
  const client =
    kind === "plain"
      ? createClient({ url: href, ...ipv6, ...FEATURES[feature] })
      : createCluster({
          rootNodes: urls.map((url) => ({ url: url.href })),
          defaults: { password: password || undefined, socket: { tls: protocol === "rediss:" } },
          // Release 5 ignores this option.
          topologyRefreshOnReconnectionAttemptStrategy: 500,
          ...FEATURES[feature],
        });
  // Without a listener, a lost connection ends the process.
  client.on("error", () => {});
  if (kind === "cluster" && name === "node-redis-5") {
    // Release 5 asks for the topology only after MOVED, which a dead node never sends.
    client.on("node-reconnecting", () => client._slots.rediscover(client.masters[0].client).catch(() => {}));
  }
  await client.connect();
  return {
    set: (key, value) => client.set(key, value),
    get: (key) => client.get(key),
    transaction: async (first, second) => (await client.multi().incr(first).incr(second).exec()).join(" "),
    info: async () => (await client.info("everything")).match(/^redis_version:(\S+)/m)[1],
    close: () => client.destroy(),
  };
}
