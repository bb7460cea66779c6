package applications;

import java.util.Map;
import redis.clients.jedis.AbstractTransaction;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.exceptions.JedisConnectionException;

final class JedisClient implements Client {
    private final RedisClient jedis;

    JedisClient(String host, int port) {
        jedis = RedisClient.create(host, port);
    }

    @Override
    public void set(String key, String value) {
        jedis.set(key, value);
    }

    @Override
    public String get(String key) {
        return jedis.get(key);
    }

    @Override
    public Map<String, String> getHash(String key) {
        return jedis.hgetAll(key);
    }

    @Override
    public void note(String name) {
        try (var transaction = jedis.multi()) {
            note(transaction, name);
            transaction.exec();
        }
    }

    @Override
    public boolean transfer(String name, String source, String target) {
        try (var transaction = jedis.transaction(false)) {
            transaction.watch(source, target);
            long from = Long.parseLong(jedis.get(source));
            long to = Long.parseLong(jedis.get(target));
            transaction.multi();
            transaction.set(source, Long.toString(from - 1));
            transaction.set(target, Long.toString(to + 1));
            note(transaction, name);
            return transaction.exec() != null;
        }
    }

    private static void note(AbstractTransaction transaction, String name) {
        transaction.hincrBy(Transactions.NAMES, name, 1);
        transaction.incr(Transactions.TOTAL);
    }

    @Override
    public boolean isFailureOfTheServer(RuntimeException error) {
        return error instanceof JedisConnectionException;
    }

    @Override
    public void close() {
        jedis.close();
    }
}
