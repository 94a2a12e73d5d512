import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;

/** Where a client connects to, and what becomes of it when its session ends. */
final class Sessions {
    /** Curator asks /zookeeper/config for the members, and for news of them. */
    static void membersAreLearnt(Trial it) throws Exception {
        String[] hosts = it.hosts.split(",");
        CuratorFramework client = it.client(options -> options.connectString(hosts[0]));
        Trial.eventually(List.of(hosts), () -> {
            String known = client.getZookeeperClient().getCurrentConnectionString();
            return Arrays.stream(known.split(",")).sorted().toList();
        });
        for (int round = 0; round < 3; round++) {
            if (round > 0) {
                it.outage();
            }
            client.setData().forPath(it.at, new byte[0]);
        }
    }

    static void lost(Trial it) throws Exception {
        ConcurrentLinkedQueue<ConnectionState> states = new ConcurrentLinkedQueue<>();
        it.one.getConnectionStateListenable().addListener((client, state) -> states.add(state));
        PersistentNode node = it.keep(new PersistentNode(it.one, CreateMode.EPHEMERAL, false,
                it.at + "/here", new byte[0]));
        node.start();
        Trial.equal(true, node.waitForInitialCreate(20, TimeUnit.SECONDS));
        LeaderLatch latch = it.keep(new LeaderLatch(it.one, it.at + "/latch", "one"));
        latch.start();
        CuratorCache cache = it.keep(CuratorCache.build(it.one, it.at));
        cache.start();
        for (int round = 0; round < 3; round++) {
            if (round > 0) {
                it.outage();
            }
            Trial.equal(true, latch.await(20, TimeUnit.SECONDS));
            states.clear();
            long ended = end(it.one, it.hosts);
            it.two.create().forPath(it.at + "/meanwhile-" + round);
            Trial.eventually(true, () -> states.stream()
                    .dropWhile(state -> state != ConnectionState.LOST)
                    .anyMatch(state -> state == ConnectionState.RECONNECTED));
            Trial.eventually(true, () -> {
                var stat = it.two.checkExists().forPath(it.at + "/here");
                return stat != null && stat.getEphemeralOwner() != ended;
            });
            String told = it.at + "/meanwhile-" + round;
            Trial.eventually(true, () -> cache.get(told).isPresent());
        }
    }

    /**
     * Closes the client's session from another connection, and returns its id. The client can take
     * the session back before it is closed, so this repeats until a server reports it as expired.
     */
    private static long end(CuratorFramework client, String hosts) throws Exception {
        ZooKeeper theirs = client.getZookeeperClient().getZooKeeper();
        long session = theirs.getSessionId();
        byte[] password = theirs.getSessionPasswd();
        Trial.eventually(KeeperState.Expired, () -> resumeAndClose(hosts, session, password));
        return session;
    }

    /** Returns the state in which the session was found. */
    private static KeeperState resumeAndClose(String hosts, long session, byte[] password)
            throws Exception {
        CompletableFuture<KeeperState> found = new CompletableFuture<>();
        Watcher watcher = event -> {
            KeeperState state = event.getState();
            if (state == KeeperState.SyncConnected || state == KeeperState.Expired) {
                found.complete(state);
            }
        };
        try (ZooKeeper own = new ZooKeeper(hosts, 10_000, watcher, session, password)) {
            return found.get(20, TimeUnit.SECONDS);
        }
    }
}
