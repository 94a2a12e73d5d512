import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.api.BackgroundCallback;
import org.apache.curator.framework.api.CreateBuilderMain;
import org.apache.curator.framework.api.CuratorEvent;
import org.apache.curator.framework.api.CuratorEventType;
import org.apache.curator.framework.api.transaction.CuratorOp;
import org.apache.curator.framework.api.transaction.CuratorTransactionResult;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.OpResult.ErrorResult;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.data.Stat;

/** Nodes, transactions, rights, and calls that do not wait. */
final class Nodes {
    private static final byte[] DATA = "data".getBytes(UTF_8);

    static void kinds(Trial it) throws Exception {
        List<String> mine = new ArrayList<>();
        for (CreateMode mode : CreateMode.values()) {
            CreateBuilderMain create = it.one.create();
            if (mode.isTTL()) {
                create = it.one.create().withTtl(600_000);
            }
            // Its parent is a container, if the server has such.
            String path = create.creatingParentContainersIfNeeded().withMode(mode)
                    .forPath(it.at + "/" + mode + "/n-", DATA);
            String number = mode.isSequential() ? "0000000000" : "";
            Trial.equal(it.at + "/" + mode + "/n-" + number, path);
            if (mode.isEphemeral()) {
                mine.add(path);
            }
        }
        it.outage();
        for (String path : mine) {
            long owner = it.two.checkExists().forPath(path).getEphemeralOwner();
            Trial.equal(it.one.getZookeeperClient().getZooKeeper().getSessionId(), owner);
        }
        it.outage();
        String second = it.two.create().withMode(CreateMode.PERSISTENT_SEQUENTIAL)
                .forPath(it.at + "/" + CreateMode.PERSISTENT_SEQUENTIAL + "/n-");
        Trial.equal("0000000001", second.substring(second.length() - 10));
        it.two.delete().guaranteed().deletingChildrenIfNeeded().forPath(it.at);
        Trial.sync(it.one);
        Trial.equal(null, it.one.checkExists().forPath(it.at));
    }

    static void versions(Trial it) throws Exception {
        Stat made = new Stat();
        it.one.create().storingStatIn(made).forPath(it.at + "/a", DATA);
        it.one.create().orSetData().forPath(it.at + "/a", DATA);
        it.outage();
        Stat stat = it.two.setData().withVersion(1).forPath(it.at + "/a", new byte[0]);
        Trial.equal(List.of(2, made.getCzxid()), List.of(stat.getVersion(), stat.getCzxid()));
        Trial.fails(KeeperException.BadVersionException.class,
                () -> it.two.setData().withVersion(1).forPath(it.at + "/a"));
        Trial.fails(KeeperException.BadVersionException.class,
                () -> it.two.delete().withVersion(1).forPath(it.at + "/a"));
        it.two.setData().compressed().forPath(it.at + "/a", DATA);
        it.outage();
        byte[] read = it.one.getData().decompressed().storingStatIn(stat).forPath(it.at + "/a");
        Trial.equal("data 3", new String(read, UTF_8) + " " + stat.getVersion());
        it.one.delete().idempotent().withVersion(3).forPath(it.at + "/a");
        it.one.delete().quietly().forPath(it.at + "/a");
        Trial.equal(List.of(), it.one.getChildren().forPath(it.at));
    }

    /** Curator finds a node by its name if the answer was lost that told of it. */
    static void protection(Trial it) throws Exception {
        List<String> made = new ArrayList<>();
        for (int round = 0; round < 3; round++) {
            if (round > 0) {
                it.outage();
            }
            for (int number = 0; number < 20; number++) {
                made.add(it.one.create().withProtection().withMode(CreateMode.EPHEMERAL_SEQUENTIAL)
                        .forPath(it.at + "/n-").substring(it.at.length() + 1));
            }
        }
        Trial.sync(it.two);
        List<String> there = it.two.getChildren().forPath(it.at);
        Trial.equal(made.stream().sorted().toList(), there.stream().sorted().toList());
    }

    @SuppressWarnings("deprecation") // much software has the older form yet
    static void transactions(Trial it) throws Exception {
        String a = it.at + "/a";
        it.outage();
        CuratorOp create = it.one.transactionOp().create().forPath(a, DATA);
        CuratorOp set = it.one.transactionOp().setData().withVersion(0).forPath(a, DATA);
        CuratorOp check = it.one.transactionOp().check().withVersion(1).forPath(a);
        List<CuratorTransactionResult> did = it.one.transaction().forOperations(create, set, check);
        Trial.equal(a, did.get(0).getResultPath());
        Trial.equal(1, did.get(1).getResultStat().getVersion());
        it.outage();
        CuratorOp delete = it.one.transactionOp().delete().forPath(a);
        KeeperException error = Trial.fails(KeeperException.NodeExistsException.class,
                () -> it.one.transaction().forOperations(check, create, delete));
        List<Integer> codes = error.getResults().stream()
                .map(result -> ((ErrorResult) result).getErr()).toList();
        Trial.equal(List.of(0, KeeperException.Code.NODEEXISTS.intValue(),
                KeeperException.Code.RUNTIMEINCONSISTENCY.intValue()), codes);
        it.one.inTransaction().check().forPath(a)
                .and().delete().withVersion(1).forPath(a).and().commit();
        Trial.sync(it.two);
        Trial.equal(null, it.two.checkExists().forPath(a));
    }

    static void rights(Trial it) throws Exception {
        String hers = it.at + "/hers";
        byte[] proof = "ann:secret".getBytes(UTF_8);
        CuratorFramework ann = it.client(options -> options.authorization("digest", proof));
        ann.create().withACL(ZooDefs.Ids.CREATOR_ALL_ACL).forPath(hers, DATA);
        // Over TLS, the creator also has the certificate that all clients share.
        var entries = ann.getACL().forPath(hers);
        entries.removeIf(entry -> entry.getId().getScheme().equals("x509"));
        ann.setACL().withACL(entries).forPath(hers);
        it.outage();
        Trial.fails(KeeperException.NoAuthException.class, () -> it.two.getData().forPath(hers));
        Trial.fails(KeeperException.NoAuthException.class,
                () -> it.two.setACL().withACL(ZooDefs.Ids.OPEN_ACL_UNSAFE).forPath(hers));
        it.outage();
        // An identity is proved again on each connection.
        Trial.equal("data", new String(ann.getData().forPath(hers), UTF_8));
        Trial.equal("digest", ann.getACL().forPath(hers).get(0).getId().getScheme());
        ann.setACL().withACL(ZooDefs.Ids.OPEN_ACL_UNSAFE).forPath(hers);
        Trial.sync(it.two);
        Trial.equal("data", new String(it.two.getData().forPath(hers), UTF_8));
    }

    static void background(Trial it) throws Exception {
        String a = it.at + "/a";
        LinkedBlockingQueue<CuratorEvent> events = new LinkedBlockingQueue<>();
        BackgroundCallback noted = (client, event) -> events.add(event);
        for (int round = 0; round < 3; round++) {
            if (round > 0) {
                it.outage();
            }
            it.one.create().inBackground(noted).forPath(a, DATA);
            it.one.setData().inBackground(noted).forPath(a, DATA);
            it.one.getData().inBackground(noted).forPath(a);
            it.one.getACL().inBackground(noted).forPath(a);
            it.one.getChildren().inBackground(noted).forPath(it.at);
            it.one.checkExists().inBackground(noted).forPath(a);
            it.one.delete().inBackground(noted).forPath(a);
            it.one.checkExists().inBackground(noted).forPath(a);
            for (CuratorEventType type : List.of(CuratorEventType.CREATE, CuratorEventType.SET_DATA,
                    CuratorEventType.GET_DATA, CuratorEventType.GET_ACL, CuratorEventType.CHILDREN,
                    CuratorEventType.EXISTS, CuratorEventType.DELETE, CuratorEventType.EXISTS)) {
                CuratorEvent event = events.poll(20, TimeUnit.SECONDS);
                Trial.equal(type, event == null ? null : event.getType());
                int code = event.getStat() == null && type == CuratorEventType.EXISTS
                        ? KeeperException.Code.NONODE.intValue() : 0;
                Trial.equal(code, event.getResultCode());
            }
        }
    }
}
