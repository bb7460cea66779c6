package applications;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/**
 * Moves money between accounts by transactions over keys without hash tags. The sum of the accounts
 * never changes. The arguments are {@code LIBRARY HOST PORT DIRECTORY}.
 */
public final class Transactions {
    static final String NAMES = "transactions";
    static final String TOTAL = "transactions:total";

    /** There are more accounts than workers, so the two accounts of a transfer differ. */
    private static final int ACCOUNTS = 10;

    private static final int BALANCE = 1000;
    private static final int WORKERS = 6;

    private static final Map<String, BiFunction<String, Integer, Client>> LIBRARIES =
            Map.of("jedis", JedisClient::new, "lettuce", LettuceClient::new);

    /** Errors of a cluster without the owner of a key. Their code may follow other words. */
    private static final Pattern CLUSTER_ERROR = Pattern.compile("\\b(CLUSTERDOWN|TRYAGAIN|UNSURE) ");

    private final Steps steps = new Steps();

    public static void main(String[] arguments) throws Exception {
        var library = arguments[0];
        var port = Integer.parseInt(arguments[2]);
        var rounds = new Rounds(Path.of(arguments[3]));
        new Transactions().run(library, () -> LIBRARIES.get(library).apply(arguments[1], port), rounds);
    }

    private void run(String library, Supplier<Client> connect, Rounds rounds) throws Exception {
        List<Client> clients = new ArrayList<>();
        List<IntConsumer> workers = new ArrayList<>();
        for (int worker = 0; worker < WORKERS; worker++) {
            var client = connect.get();
            int own = worker;
            clients.add(client);
            workers.add(number -> round(client, own, number));
        }
        for (int account = 0; account < ACCOUNTS; account++) {
            clients.get(0).set(account(account), Integer.toString(BALANCE));
        }
        rounds.repeat(workers);
        check(clients.get(0));
        clients.forEach(Client::close);
        System.out.println(library + ", transactions: " + steps);
    }

    private void round(Client client, int worker, int number) {
        var name = worker + ":" + number;
        try {
            if (number % 2 == 0) {
                client.note(name);
            } else {
                transfer(client, name, account(number), account(number + 1 + worker));
            }
            steps.succeeded(name);
        } catch (RuntimeException error) {
            if (!client.isFailureOfTheServer(error) && !CLUSTER_ERROR.matcher(error.toString()).find()) {
                throw error;
            }
            steps.failed(name, error);
        }
    }

    private static void transfer(Client client, String name, String source, String target) {
        while (!client.transfer(name, source, target)) {
            // Another client has changed an account meanwhile.
        }
    }

    private void check(Client client) {
        Map<String, Integer> counts = new HashMap<>();
        client.getHash(NAMES).forEach((name, count) -> counts.put(name, Integer.valueOf(count)));
        steps.check(counts);
        int sum = counts.values().stream().mapToInt(Integer::intValue).sum();
        int total = Integer.parseInt(client.get(TOTAL));
        Steps.require(total == sum, total + " and " + sum + " differ, so a transaction was carried out in part");
        int money = 0;
        for (int account = 0; account < ACCOUNTS; account++) {
            money += Integer.parseInt(client.get(account(account)));
        }
        Steps.require(money == ACCOUNTS * BALANCE, "the accounts have " + money);
    }

    private static String account(int number) {
        return "account:" + number % ACCOUNTS;
    }
}
