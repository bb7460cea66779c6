package applications;

import java.util.Map;

/** The steps of the application, which each library carries out in its own way. */
interface Client extends AutoCloseable {
    void set(String key, String value);

    String get(String key);

    Map<String, String> getHash(String key);

    /** Increments a field of one key and the value of another one, in a transaction. */
    void note(String name);

    /**
     * Moves one unit between two accounts by WATCH and a transaction, which also makes the changes
     * of {@link #note}. Returns false if another client has changed an account meanwhile.
     */
    boolean transfer(String name, String source, String target);

    /** False for errors that no failure of a server explains, such as a wrong type. */
    boolean isFailureOfTheServer(RuntimeException error);

    @Override
    void close();
}
