package matrix;

import java.util.List;
import java.util.function.Function;
import org.redisson.Redisson;
import org.redisson.api.BatchOptions;
import org.redisson.api.RBucket;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.api.redisnode.RedisNode;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Protocol;
import org.redisson.config.ReadMode;

final class RedissonAdapter implements Client {
    private final RedissonClient redisson;
    private final Function<String, RBucket<String>> readable;

    RedissonAdapter(Wanted wanted) {
        if (wanted.has("only-replicas")) {
            throw new NotOffered();
        }
        var config = new Config().setCodec(StringCodec.INSTANCE).setPassword(wanted.password());
        var seeds = wanted.urls().stream().map(url -> url.getScheme() + "://" + url.getHost() + ":" + url.getPort());
        if (wanted.isCluster()) {
            config.useClusterServers()
                    .addNodeAddress(seeds.toArray(String[]::new))
                    .setReadMode(wanted.has("replicas") ? ReadMode.SLAVE : ReadMode.MASTER)
                    .setScanInterval(1000);
        } else {
            config.useSingleServer().setAddress(seeds.findFirst().orElseThrow());
        }
        if (wanted.has("cache")) {
            redisson = Redisson.create(config.setProtocol(Protocol.RESP3));
            readable = redisson.getClientSideCaching(ClientSideCachingOptions.defaults())::getBucket;
        } else {
            redisson = Redisson.create(config);
            readable = redisson::getBucket;
        }
    }

    public void set(String key, String value) {
        redisson.getBucket(key).set(value);
    }

    public String get(String key) {
        return readable.apply(key).get();
    }

    public List<?> transaction(String first, String second) {
        var options = BatchOptions.defaults().executionMode(BatchOptions.ExecutionMode.IN_MEMORY_ATOMIC);
        var batch = redisson.createBatch(options);
        batch.getAtomicLong(first).incrementAndGetAsync();
        batch.getAtomicLong(second).incrementAndGetAsync();
        return batch.execute().getResponses();
    }

    public String info() {
        var node = redisson.getRedisNodes(RedisNodes.SINGLE).getInstance();
        return node.info(RedisNode.InfoSection.ALL).get("redis_version");
    }

    public void close() {
        redisson.shutdown();
    }
}
