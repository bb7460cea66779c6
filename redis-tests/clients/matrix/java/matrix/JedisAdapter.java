package matrix;

import java.time.Duration;
import java.util.List;
import java.util.stream.Collectors;
import redis.clients.jedis.ClusterCommandObjects;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.csc.DefaultCache;
import redis.clients.jedis.util.JedisURIHelper;

final class JedisAdapter implements Client {
    private final UnifiedJedis jedis;
    private final boolean readsReplicas;

    JedisAdapter(Wanted wanted) {
        if (wanted.has("only-replicas")) {
            throw new NotOffered();
        }
        readsReplicas = wanted.has("replicas");
        var config = DefaultJedisClientConfig.builder(wanted.url());
        if (readsReplicas) {
            config.readOnlyForRedisClusterReplicas();
        }
        var seeds = wanted.urls().stream().map(JedisURIHelper::getHostAndPort).collect(Collectors.toSet());
        var builder = wanted.isCluster()
                ? RedisClusterClient.builder().nodes(seeds).maxAttempts(20).maxTotalRetriesDuration(Duration.ofSeconds(10))
                : RedisClient.builder().hostAndPort(seeds.iterator().next());
        if (wanted.has("cache")) {
            config.resp3();
            builder.cache(new CompatibleCache());
        }
        jedis = builder.clientConfig(config.build()).build();
    }

    public void set(String key, String value) {
        jedis.set(key, value);
    }

    public String get(String key) {
        if (readsReplicas) {
            var command = new ClusterCommandObjects(RedisProtocol.RESP3).get(key);
            return ((RedisClusterClient) jedis).executeCommandToReplica(command);
        }
        return jedis.get(key);
    }

    public List<?> transaction(String first, String second) {
        if (jedis instanceof RedisClusterClient) {
            throw new NotOffered();
        }
        try (var transaction = jedis.multi()) {
            transaction.incr(first);
            transaction.incr(second);
            return transaction.exec();
        }
    }

    public String info() {
        return Client.serverVersion(jedis.info("everything"));
    }

    public void close() {
        jedis.close();
    }

    /** Jedis caches only with servers from version 7.4 on, unless its cache is in compatibility mode. */
    private static final class CompatibleCache extends DefaultCache {
        CompatibleCache() {
            super(10_000);
        }

        @Override
        public boolean compatibilityMode() {
            return true;
        }
    }
}
