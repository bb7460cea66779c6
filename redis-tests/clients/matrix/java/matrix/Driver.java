package matrix;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.function.Function;
import java.util.stream.Collectors;

/** The driver for the Java libraries. README.md in the folder of all drivers describes the requests. */
public final class Driver {
    /** A class of the library, whose file name has the version, and the adapter. */
    private record Library(Class<?> member, Function<Client.Wanted, Client> open) {}

    private static final Map<String, Library> LIBRARIES = Map.of(
            "jedis", new Library(redis.clients.jedis.RedisClient.class, JedisAdapter::new),
            "lettuce", new Library(io.lettuce.core.RedisClient.class, LettuceAdapter::new),
            "redisson", new Library(org.redisson.Redisson.class, RedissonAdapter::new),
            "spring-boot", new Library(org.springframework.boot.SpringApplication.class, SpringAdapter::new));

    private static final Map<String, Client> CLIENTS = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        var replies = System.out;
        // The libraries log to System.out.
        System.setOut(System.err);
        trust(Path.of(System.getenv("SSL_CERT_FILE")));
        var library = LIBRARIES.get(arguments[0]);
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> threads.execute(() -> {
            var words = List.of(line.split(" "));
            replies.println(words.get(0) + " " + answer(library, words.get(1), words.subList(2, words.size())));
        }));
        Runtime.getRuntime().halt(0);
    }

    private static String answer(Library library, String verb, List<String> words) {
        try {
            return "ok " + run(library, verb, words);
        } catch (Client.NotOffered error) {
            return "not-offered";
        } catch (RuntimeException error) {
            var cause = error.getCause() == null ? "" : ": " + error.getCause();
            return ("error " + error + cause).replaceAll("\\s+", " ");
        }
    }

    private static String run(Library library, String verb, List<String> words) {
        if (verb.equals("version")) {
            var file = library.member.getProtectionDomain().getCodeSource().getLocation().getPath();
            return file.replaceAll(".*-(\\d+\\.\\d+\\.\\d+)[^/]*", "$1");
        }
        var client = CLIENTS.get(words.get(0));
        switch (verb) {
            case "open" -> {
                var urls = words.stream().skip(3).map(URI::create).toList();
                var wanted = new Client.Wanted(words.get(1).equals("cluster"), words.get(2), urls);
                CLIENTS.put(words.get(0), library.open.apply(wanted));
            }
            case "set" -> client.set(words.get(1), words.get(2));
            case "get" -> {
                return Objects.requireNonNullElse(client.get(words.get(1)), "nil");
            }
            case "transaction" -> {
                var counts = client.transaction(words.get(1), words.get(2));
                return counts.stream().map(String::valueOf).collect(Collectors.joining(" "));
            }
            case "info" -> {
                return client.info();
            }
            case "close" -> CLIENTS.remove(words.get(0)).close();
            default -> throw new IllegalArgumentException("there is no verb " + verb);
        }
        return "";
    }

    /** Makes the authority in a PEM file the only one that the JVM trusts. */
    private static void trust(Path authority) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        var file = Files.createTempFile(authority.getParent(), "trusted", ".jks");
        try (var in = Files.newInputStream(authority); var out = Files.newOutputStream(file)) {
            store.setCertificateEntry("authority", CertificateFactory.getInstance("X.509").generateCertificate(in));
            store.store(out, new char[0]);
        }
        System.setProperty("javax.net.ssl.trustStore", file.toString());
    }
}
