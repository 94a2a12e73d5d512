import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderSelector;
import org.apache.curator.framework.recipes.leader.LeaderSelectorListener;
import org.apache.curator.framework.recipes.leader.LeaderSelectorListenerAdapter;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.data.Stat;

/**
 * Curator's side of the tests in tests/zookeeper/interop.rs.
 *
 * <pre>
 * Contend HOSTS lock PATH COUNT ROUNDS   adds 1 to COUNT, ROUNDS times, under the lock PATH
 * Contend HOSTS elect PATH UNTIL         stands for election, and leads until UNTIL is there
 * Contend HOSTS select PATH UNTIL        the same, with a LeaderSelector
 * Contend HOSTS commands LIMIT           runs the commands that contend.py describes
 * </pre>
 */
final class Contend {
    public static void main(String[] arguments) throws Exception {
        try (CuratorFramework client = CuratorFrameworkFactory.newClient(
                arguments[0], 10_000, 5_000, new RetryNTimes(400, 50))) {
            client.start();
            if (arguments[1].equals("lock")) {
                lock(client, arguments[2], arguments[3], Integer.parseInt(arguments[4]));
            } else if (arguments[1].equals("commands")) {
                runCommands(client, Integer.parseInt(arguments[2]));
            } else if (arguments[1].equals("select")) {
                select(client, arguments[2], arguments[3]);
            } else {
                elect(client, arguments[2], arguments[3]);
            }
        }
    }

    private static void lock(CuratorFramework client, String path, String count, int rounds)
            throws Exception {
        InterProcessMutex lock = new InterProcessMutex(client, path);
        for (int round = 0; round < rounds; round++) {
            lock.acquire();
            Trial.sync(client);
            Stat stat = new Stat();
            byte[] data = client.getData().storingStatIn(stat).forPath(count);
            String next = String.valueOf(Integer.parseInt(new String(data, UTF_8)) + 1);
            client.setData().withVersion(stat.getVersion()).forPath(count, next.getBytes(UTF_8));
            lock.release();
        }
    }

    /**
     * The further claim `Downgraded` is a reader with the number of this client's write lock. Curator
     * creates that in a downgrade since the fix of CURATOR-621, which 5.4 does not have.
     */
    private static void runCommands(CuratorFramework client, int limit) throws Exception {
        Map<String, InterProcessReadWriteLock> locks = new HashMap<>();
        Map<String, Lease> leases = new HashMap<>();
        Map<String, InterProcessMutex> mutexes = new HashMap<>();
        Map<String, InterProcessSemaphoreV2> semaphores = new HashMap<>();
        LeaderLatch latch = null;
        String downgraded = null;
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            boolean acquires = words[0].equals("acquire");
            String path = words[2];
            long milliseconds = acquires ? Long.parseLong(words[3]) : 0;
            boolean result = true;
            if (words[1].equals("Downgraded") && acquires) {
                String writer = locks.get(path).writeLock().getParticipantNodes().iterator().next();
                String reader = path + "/__READ__" + writer.substring(writer.length() - 10);
                downgraded =
                        client.create().withProtection().withMode(CreateMode.EPHEMERAL).forPath(reader);
            } else if (words[1].equals("Downgraded")) {
                client.delete().forPath(downgraded);
            } else if (words[1].equals("Leader") && acquires) {
                latch = new LeaderLatch(client, path);
                latch.start();
                result = latch.await(milliseconds, TimeUnit.MILLISECONDS);
                if (!result) {
                    latch.close();
                }
            } else if (words[1].equals("Leader")) {
                latch.close();
            } else if (!words[1].equals("Permit")) {
                InterProcessReadWriteLock both =
                        locks.computeIfAbsent(path, it -> new InterProcessReadWriteLock(client, it));
                InterProcessMutex lock = words[1].equals("Read") ? both.readLock() : both.writeLock();
                if (words[1].equals("Plain")) {
                    lock = mutexes.computeIfAbsent(path, key -> new InterProcessMutex(client, key));
                }
                if (acquires) {
                    result = lock.acquire(milliseconds, TimeUnit.MILLISECONDS);
                } else {
                    lock.release();
                }
            } else if (acquires) {
                InterProcessSemaphoreV2 semaphore = semaphores.computeIfAbsent(
                        path, key -> new InterProcessSemaphoreV2(client, key, limit));
                leases.put(path, semaphore.acquire(milliseconds, TimeUnit.MILLISECONDS));
                result = leases.get(path) != null;
            } else {
                leases.remove(path).close();
            }
            System.out.println(result);
        }
    }

    private static void select(CuratorFramework client, String path, String until) throws Exception {
        CountDownLatch done = new CountDownLatch(1);
        LeaderSelectorListener listener = new LeaderSelectorListenerAdapter() {
            @Override
            public void takeLeadership(CuratorFramework leader) throws Exception {
                System.out.println("leading");
                Trial.eventually(true, () -> leader.checkExists().forPath(until) != null);
                done.countDown();
            }
        };
        try (LeaderSelector selector = new LeaderSelector(client, path, listener)) {
            selector.start();
            Trial.equal(true, done.await(60, TimeUnit.SECONDS));
        }
    }

    private static void elect(CuratorFramework client, String path, String until) throws Exception {
        try (LeaderLatch latch = new LeaderLatch(client, path, "curator")) {
            latch.start();
            Trial.equal(true, latch.await(30, TimeUnit.SECONDS));
            Trial.eventually(true, () -> client.checkExists().forPath(until) != null);
        }
    }
}
