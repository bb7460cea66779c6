package applications;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisCommandTimeoutException;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.api.sync.RedisCommands;
import java.util.Map;
import java.util.concurrent.CancellationException;

/**
 * Reconnects only between transactions. Lettuce's own reconnection would send the rest of a
 * transaction without its MULTI and WATCH.
 */
final class LettuceClient implements Client {
    private final RedisClient client;
    private StatefulRedisConnection<String, String> connection;

    LettuceClient(String host, int port) {
        client = RedisClient.create(RedisURI.create(host, port));
        client.setOptions(ClientOptions.builder().autoReconnect(false).build());
        connection = client.connect();
    }

    private RedisCommands<String, String> connected() {
        if (!connection.isOpen()) {
            connection = client.connect();
        }
        return connection.sync();
    }

    @Override
    public void set(String key, String value) {
        connected().set(key, value);
    }

    @Override
    public String get(String key) {
        return connected().get(key);
    }

    @Override
    public Map<String, String> getHash(String key) {
        return connected().hgetall(key);
    }

    @Override
    public void note(String name) {
        connected().multi();
        queueNote(name);
        connection.sync().exec();
    }

    @Override
    public boolean transfer(String name, String source, String target) {
        var commands = connected();
        commands.watch(source, target);
        long from = Long.parseLong(commands.get(source));
        long to = Long.parseLong(commands.get(target));
        commands.multi();
        commands.set(source, Long.toString(from - 1));
        commands.set(target, Long.toString(to + 1));
        queueNote(name);
        return !commands.exec().wasDiscarded();
    }

    private void queueNote(String name) {
        connection.sync().hincrby(Transactions.NAMES, name, 1);
        connection.sync().incr(Transactions.TOTAL);
    }

    @Override
    public boolean isFailureOfTheServer(RuntimeException error) {
        boolean isConnected = error instanceof RedisCommandExecutionException || error instanceof RedisCommandTimeoutException;
        return error instanceof RedisException && !isConnected || error instanceof CancellationException;
    }

    @Override
    public void close() {
        client.shutdown();
    }
}
