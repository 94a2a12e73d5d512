import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.retry.RetryNTimes;

/**
 * Measures callers that each take a permit, run a job and repeat. There is one client per server.
 *
 * <pre>Permits ADDRESS,.. MEASURE_MS LIMIT:CALLERS:JOB_MS..</pre>
 */
final class Permits {
    public static void main(String[] arguments) throws Exception {
        long measureMs = Long.parseLong(arguments[1]);
        // This lets both sides compile their code.
        measure(arguments[0], "/warm-up", 96, 24, 0, measureMs);
        for (int index = 2; index < arguments.length; index++) {
            String[] sizes = arguments[index].split(":");
            int limit = Integer.parseInt(sizes[0]);
            int callers = Integer.parseInt(sizes[1]);
            long jobMs = Long.parseLong(sizes[2]);
            String row = measure(arguments[0], "/" + limit, limit, callers, jobMs, measureMs);
            System.out.printf("  limit %-5d %4d ms %s%n", limit, jobMs, row);
        }
        System.exit(0);
    }

    private static String measure(
            String addresses, String path, int limit, int callers, long jobMs, long measureMs)
            throws Exception {
        List<CuratorFramework> clients = new ArrayList<>();
        for (String address : addresses.split(",")) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(address, new RetryNTimes(10, 100));
            client.start();
            if (!client.blockUntilConnected(60, TimeUnit.SECONDS)) {
                throw new IllegalStateException("no server at " + address);
            }
            clients.add(client);
        }
        LongAdder jobs = new LongAdder();
        LongAdder heldNs = new LongAdder();
        AtomicBoolean isOver = new AtomicBoolean();
        for (int caller = 0; caller < callers; caller++) {
            CuratorFramework client = clients.get(caller % clients.size());
            InterProcessSemaphoreV2 semaphore = new InterProcessSemaphoreV2(client, path, limit);
            Thread thread = new Thread(() -> {
                try {
                    while (!isOver.get()) {
                        Lease lease = semaphore.acquire();
                        long start = System.nanoTime();
                        Thread.sleep(jobMs);
                        heldNs.add(System.nanoTime() - start);
                        jobs.increment();
                        lease.close();
                    }
                } catch (Exception error) {
                    // Closing the clients ends the callers that still wait.
                    if (!isOver.get()) {
                        error.printStackTrace();
                        System.exit(1);
                    }
                }
            });
            thread.setDaemon(true);
            thread.start();
        }
        Thread.sleep(measureMs);
        jobs.reset();
        heldNs.reset();
        long start = System.nanoTime();
        Thread.sleep(measureMs);
        double elapsedNs = System.nanoTime() - start;
        String row = String.format("%8.0f calls/s %5.1f %% in use",
                jobs.sum() * 1e9 / elapsedNs, 100 * heldNs.sum() / elapsedNs / limit);
        isOver.set(true);
        clients.forEach(CuratorFramework::close);
        return row;
    }
}
