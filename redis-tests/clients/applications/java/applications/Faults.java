package applications;

import java.io.IOException;
import java.nio.file.Path;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** Runs the rounds of a framework, and counts the effects that only a fault explains. */
final class Faults {
    static final int WORKERS = 4;

    /** A test injects at most four faults, and each can affect the round of each worker. */
    private static final int MOST_AFFECTED = 4 * WORKERS;

    private static final Pattern REPLY = Pattern.compile("^(UNSURE|CLUSTERDOWN|TRYAGAIN|NOREPLICAS)\\b");
    private static final Pattern NO_REPLY = Pattern.compile("Redis\\w*(Connection|Timeout)\\w*Exception");

    private final Map<String, Integer> effects = new ConcurrentHashMap<>();
    private final AtomicInteger rounds = new AtomicInteger();
    private final AtomicInteger errors = new AtomicInteger();

    /** Repeats the round until the test ends. Each attempt gets a unique name. */
    void repeat(String directory, Consumer<String> round) throws InterruptedException, ExecutionException {
        var attempts = new AtomicInteger();
        IntConsumer worker = number -> {
            try {
                untilItSucceeds(() -> {
                    round.accept("round-" + attempts.incrementAndGet());
                    return rounds.incrementAndGet();
                });
            } catch (RuntimeException | AssertionError error) {
                // The other workers and the library's threads would keep the program running.
                error.printStackTrace();
                System.exit(1);
            }
        };
        new Rounds(Path.of(directory)).repeat(Collections.nCopies(WORKERS, worker));
    }

    /** Repeats a step that fails because of a fault. */
    <T> T untilItSucceeds(Supplier<T> step) {
        while (true) {
            try {
                return step.get();
            } catch (RuntimeException error) {
                if (!isFault(error)) {
                    throw error;
                }
                errors.incrementAndGet();
                sleep(50);
            }
        }
    }

    /** Counts an effect, and fails if it is more frequent than the faults can explain. */
    void note(String effect) {
        Steps.require(effects.merge(effect, 1, Integer::sum) <= MOST_AFFECTED, "too often: " + effect);
    }

    /** Prints the result and exits, without waiting for the library's threads. */
    void finish(String name, Class<?> library) {
        var version = library.getPackage().getImplementationVersion();
        System.out.printf("%s %s: %s rounds, %s errors, after faults: %s%n", name, version, rounds, errors, effects);
        System.exit(0);
    }

    /** Returns false if the condition does not hold in time. */
    static boolean eventually(long milliseconds, BooleanSupplier holds) {
        long deadline = System.currentTimeMillis() + milliseconds;
        while (!holds.getAsBoolean()) {
            if (System.currentTimeMillis() > deadline) {
                return false;
            }
            sleep(2);
        }
        return true;
    }

    static void sleep(long milliseconds) {
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static boolean isFault(Throwable error) {
        if (error == null) {
            return false;
        }
        return error instanceof IOException
                || NO_REPLY.matcher(error.getClass().getSimpleName()).matches()
                || REPLY.matcher(String.valueOf(error.getMessage())).find()
                || isFault(error.getCause());
    }
}
