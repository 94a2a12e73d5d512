import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryNTimes;

/**
 * The measurements of load.rs for Curator's mutex. Prints three lines: the nanoseconds of each lock
 * with a used name, those with a new name, and the handovers per second.
 *
 * <p>With HANDLERS, it makes the measurement of handlers.rs instead. It prints a line at the start
 * and at the end, and then the nanoseconds of each lock.
 *
 * <pre>Locks ADDRESS,.. WINDOW_MS [HANDLERS]</pre>
 */
final class Locks {
    private static final String USED = "/locks/used";

    public static void main(String[] arguments) throws Exception {
        long windowNs = TimeUnit.MILLISECONDS.toNanos(Long.parseLong(arguments[1]));
        List<CuratorFramework> clients = new ArrayList<>();
        for (String address : arguments[0].split(",")) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(address, new RetryNTimes(10, 100));
            client.start();
            if (!client.blockUntilConnected(60, TimeUnit.SECONDS)) {
                throw new IllegalStateException("no server at " + address);
            }
            clients.add(client);
        }
        if (arguments.length > 2) {
            int count = Integer.parseInt(arguments[2]);
            // The compilers of four virtual machines share the cores with the load.
            handlers(clients, count, "/warm-up/", 2 * windowNs);
            System.out.println("start");
            List<String> samples = handlers(clients, count, "/locks/", windowNs);
            System.out.println("end");
            System.out.println(String.join(" ", samples));
            System.exit(0);
        }
        // This lets both sides compile their code.
        handovers(clients, 3 * windowNs);
        latencies(clients, "/locks/warm-up-", 3 * windowNs);

        System.out.println(latencies(clients, "/locks/", 2 * windowNs));
        System.out.println(handovers(clients, windowNs));
        System.exit(0);
    }

    private static String latencies(List<CuratorFramework> clients, String prefix, long windowNs)
            throws Exception {
        List<String> used = new ArrayList<>();
        List<String> fresh = new ArrayList<>();
        long start = System.nanoTime();
        while (System.nanoTime() - start < windowNs) {
            for (CuratorFramework client : clients) {
                used.add(Long.toString(lock(client, USED)));
                fresh.add(Long.toString(lock(client, prefix + fresh.size())));
            }
        }
        return String.join(" ", used) + "\n" + String.join(" ", fresh);
    }

    private static List<String> handlers(
            List<CuratorFramework> clients, int count, String parent, long windowNs)
            throws Exception {
        long start = System.nanoTime();
        List<FutureTask<List<String>>> handlers = new ArrayList<>();
        for (int number = 0; number < count; number++) {
            CuratorFramework client = clients.get(number % clients.size());
            String prefix = parent + number + "-";
            FutureTask<List<String>> handler = new FutureTask<>(() -> {
                List<String> samples = new ArrayList<>();
                while (System.nanoTime() - start < windowNs) {
                    samples.add(Long.toString(lock(client, prefix + samples.size())));
                }
                return samples;
            });
            new Thread(handler).start();
            handlers.add(handler);
        }
        List<String> samples = new ArrayList<>();
        for (FutureTask<List<String>> handler : handlers) {
            samples.addAll(handler.get());
        }
        return samples;
    }

    private static double handovers(List<CuratorFramework> clients, long windowNs)
            throws Exception {
        long start = System.nanoTime();
        List<FutureTask<Integer>> contenders = new ArrayList<>();
        for (CuratorFramework client : clients) {
            FutureTask<Integer> contender = new FutureTask<>(() -> {
                int turns = 0;
                while (System.nanoTime() - start < windowNs) {
                    lock(client, USED);
                    turns++;
                }
                return turns;
            });
            new Thread(contender).start();
            contenders.add(contender);
        }
        int total = 0;
        for (FutureTask<Integer> contender : contenders) {
            total += contender.get();
        }
        return total * 1e9 / (System.nanoTime() - start);
    }

    /** Acquires and releases a lock, and returns the nanoseconds that this took. */
    private static long lock(CuratorFramework client, String name) throws Exception {
        long start = System.nanoTime();
        InterProcessMutex mutex = new InterProcessMutex(client, name);
        mutex.acquire();
        mutex.release();
        return System.nanoTime() - start;
    }
}
