package applications;

import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;

/** How often the server must have carried out each step. */
final class Steps {
    enum Outcome {
        ONCE,
        UNKNOWN
    }

    private final Map<String, Outcome> outcomes = new ConcurrentHashMap<>();
    private final Map<String, Integer> errors = new ConcurrentHashMap<>();

    void succeeded(String name) {
        outcomes.put(name, Outcome.ONCE);
    }

    void failed(String name, Exception error) {
        outcomes.put(name, Outcome.UNKNOWN);
        errors.merge(error.toString(), 1, Integer::sum);
    }

    /** Compares the outcomes with the number of times that the server has carried out each step. */
    void check(Map<String, Integer> counts) {
        outcomes.forEach((name, outcome) -> {
            int count = counts.getOrDefault(name, 0);
            require(count >= 1 || outcome == Outcome.UNKNOWN, name + " is lost");
            require(count <= 1 || outcome != Outcome.ONCE, name + " was carried out " + count + " times");
        });
        counts.keySet().forEach(name -> require(outcomes.containsKey(name), "unexpected: " + name));
    }

    static void require(boolean holds, String otherwise) {
        if (!holds) {
            throw new AssertionError(otherwise);
        }
    }

    @Override
    public String toString() {
        var counts = new TreeMap<>(outcomes.values().stream()
                .collect(Collectors.groupingBy(outcome -> outcome, Collectors.counting())));
        var text = "%d once, %d with an error".formatted(
                counts.getOrDefault(Outcome.ONCE, 0L),
                counts.getOrDefault(Outcome.UNKNOWN, 0L));
        return text + errors.entrySet().stream()
                .map(error -> "\n    %d × %s".formatted(error.getValue(), error.getKey()))
                .collect(Collectors.joining());
    }
}
