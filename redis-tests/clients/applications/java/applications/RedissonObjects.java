package applications;

import static applications.Steps.require;

import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Redisson's RLock, RMapCache, RRateLimiter and RTopic, on two clients.
 *
 * <p>The lock never has two holders within a lease, entries expire, the limiter never admits more
 * than its limit, and messages arrive. Pub/sub stores nothing, so a fault can lose a message.
 *
 * <p>Not the default: lockWatchdogTimeout is 10 s instead of 30 s.
 */
final class RedissonObjects {
    private static final long LEASE_MS = 10_000;
    private static final long MESSAGE_MS = 10_000;
    private static final long SHORT_TTL_MS = 20;
    private static final int LIMIT = 3;

    private final Faults faults = new Faults();
    private final Set<String> received = ConcurrentHashMap.newKeySet();
    /** For each round that holds the lock, the earliest time at which its lease can end. */
    private final Map<String, Long> holders = new ConcurrentHashMap<>();
    private final RedissonClient[] clients;

    private RedissonObjects(String address) {
        clients = new RedissonClient[] {connect(address), connect(address)};
        clients[1].getTopic("news").addListener(String.class, (channel, message) -> received.add(message));
    }

    public static void main(String[] arguments) throws Exception {
        var program = new RedissonObjects("redis://" + arguments[0] + ":" + arguments[1]);
        program.faults.repeat(arguments[2], program::round);
        program.faults.finish("Redisson", Redisson.class);
    }

    private static RedissonClient connect(String address) {
        var config = new Config().setLockWatchdogTimeout(LEASE_MS);
        config.useSingleServer().setAddress(address);
        return Redisson.create(config);
    }

    private void round(String name) {
        lock(clients[name.hashCode() & 1], name);
        cache(name);
        limit(name);
        clients[0].getTopic("news").publish(name);
        if (!Faults.eventually(MESSAGE_MS, () -> received.remove(name))) {
            faults.note("lost messages");
        }
    }

    private void lock(RedissonClient client, String name) {
        var lock = client.getLock("account");
        long leaseEnd = System.currentTimeMillis() + LEASE_MS;
        lock.lock();
        synchronized (holders) {
            long now = System.currentTimeMillis();
            require(holders.values().stream().allMatch(end -> end < now), "the lock has two holders");
            holders.put(name, leaseEnd);
        }
        boolean isHeld = faults.untilItSucceeds(lock::isHeldByCurrentThread);
        require(isHeld || System.currentTimeMillis() > leaseEnd, "the lock was lost within its lease");
        holders.remove(name);
        // The lock is reentrant, so a script that Redisson sends again takes it twice.
        try {
            do {
                lock.unlock();
            } while (lock.isHeldByCurrentThread());
        } catch (IllegalMonitorStateException error) {
            faults.note("failed unlocks");
        }
    }

    private void cache(String name) {
        RMapCache<String, String> writer = clients[0].getMapCache("cache");
        RMapCache<String, String> reader = clients[1].getMapCache("cache");
        writer.put(name, "lasting", 10, TimeUnit.MINUTES);
        require("lasting".equals(reader.get(name)), name + " is not in the cache");
        writer.put(name, "brief", SHORT_TTL_MS, TimeUnit.MILLISECONDS);
        Faults.sleep(2 * SHORT_TTL_MS);
        require(reader.get(name) == null, name + " has not expired");
    }

    private void limit(String name) {
        var key = "limiter:" + name;
        clients[0].getRateLimiter(key).trySetRate(RateType.OVERALL, LIMIT, Duration.ofHours(1));
        long admitted = IntStream.range(0, 2 * LIMIT)
                .mapToObj(request -> clients[request % 2].getRateLimiter(key).tryAcquireAsync().toCompletableFuture())
                .toList().stream()
                .filter(reply -> reply.join())
                .count();
        require(admitted <= LIMIT, key + " has admitted " + admitted + " requests");
        if (admitted < LIMIT) {
            faults.note("limiters under their limit");
        }
    }
}
