package matrix;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.UnaryOperator;

final class LettuceAdapter implements Client {
    /** Longer than the 4 s for which a node lets a request wait for a new owner. */
    private static final Duration TIMEOUT = Duration.ofSeconds(5);

    private AbstractRedisClient client;
    private RedisClusterCommands<String, String> commands;
    private UnaryOperator<String> read = key -> commands.get(key);

    LettuceAdapter(Wanted wanted) {
        var seeds = wanted.urls().stream().map(RedisURI::create).toList();
        seeds.forEach(seed -> seed.setTimeout(TIMEOUT));
        if (wanted.isCluster()) {
            connectToCluster(seeds, wanted);
        } else {
            connectToServer(seeds.get(0), wanted);
        }
    }

    @SuppressWarnings("deprecation") // Lettuce has no other client cache.
    private void connectToServer(RedisURI url, Wanted wanted) {
        var server = RedisClient.create(url);
        var connection = server.connect();
        if (wanted.has("cache")) {
            var values = CacheAccessor.forMap(new ConcurrentHashMap<String, String>());
            read = ClientSideCaching.enable(values, connection, TrackingArgs.Builder.enabled())::get;
        }
        client = server;
        commands = connection.sync();
    }

    private void connectToCluster(List<RedisURI> seeds, Wanted wanted) {
        if (wanted.has("cache")) {
            throw new NotOffered();
        }
        var cluster = RedisClusterClient.create(seeds);
        var refresh = ClusterTopologyRefreshOptions.builder().adaptiveRefreshTriggersTimeout(Duration.ofSeconds(1));
        // Without the filter, requests stay in the queue of a dead node until their time limit.
        cluster.setOptions(ClusterClientOptions.builder()
                .topologyRefreshOptions(refresh.build())
                .nodeFilter(node -> !node.is(NodeFlag.FAIL) && !node.is(NodeFlag.EVENTUAL_FAIL))
                .build());
        var connection = cluster.connect();
        if (wanted.has("replicas")) {
            connection.setReadFrom(ReadFrom.REPLICA_PREFERRED);
        } else if (wanted.has("only-replicas")) {
            connection.setReadFrom(ReadFrom.REPLICA);
        }
        client = cluster;
        commands = connection.sync();
    }

    public void set(String key, String value) {
        commands.set(key, value);
    }

    public String get(String key) {
        return read.apply(key);
    }

    public List<?> transaction(String first, String second) {
        if (client instanceof RedisClusterClient) {
            throw new NotOffered();
        }
        var server = (RedisCommands<String, String>) commands;
        server.multi();
        server.incr(first);
        server.incr(second);
        return server.exec().stream().toList();
    }

    public String info() {
        return Client.serverVersion(commands.info("everything"));
    }

    public void close() {
        client.shutdown();
    }
}
