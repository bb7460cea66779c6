package matrix;

import java.net.URI;
import java.util.List;

/** The common interface of all libraries. */
interface Client {
    void set(String key, String value);

    /** Returns null if there is no such key. */
    String get(String key);

    /** Increments both keys within MULTI and EXEC, and returns their counts. */
    List<?> transaction(String first, String second);

    /** Returns the field redis_version of INFO. */
    String info();

    void close();

    /** Reads the text of INFO, for libraries that have no parser for it. */
    static String serverVersion(String info) {
        return info.lines().filter(line -> line.startsWith("redis_version:")).findAny().orElseThrow().split(":")[1];
    }

    /** The arguments of the request "open". */
    record Wanted(boolean isCluster, String feature, List<URI> urls) {
        URI url() {
            return urls.get(0);
        }

        boolean has(String name) {
            return feature.equals(name);
        }

        /** Returns null if the URL has no password. */
        String password() {
            return url().getUserInfo() == null ? null : url().getUserInfo().split(":")[1];
        }
    }

    /** The library does not have the feature. */
    final class NotOffered extends RuntimeException {}
}
