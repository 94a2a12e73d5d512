//! Tests of the effects of faults, and of when they are counted and end.
//!
//! Most use scripted faults, which begin at fixed times after the *grace period*, the first 5 s of
//! a run.

use std::path::Path as FilePath;

use bytes::Bytes;
use testkit::length;

use super::{
    manual_faults::{LONG, Writer, answer, path},
    *,
};
use crate::{
    base::{
        id::NodeId,
        op::{CreateMode, Stat},
    },
    client::Completion,
    core::{node::Divergence, recipes::State, request::Consistency},
    storage::wal::{Fs as _, Keep},
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a fault that begins `at` seconds after the grace period, and lasts `lasts` seconds.
/// `number` tells it from the other faults of its kind. `draw` seeds its random choices.
fn event(kind: FaultKind, number: u32, at: u32, lasts: u32) -> FaultEvent {
    let id = FaultId { kind, number };
    FaultEvent { id, at: at * SECOND, lasts: lasts * SECOND, draw: 1 }
}

/// Returns a cluster of `nodes` members that has run until just before the end of the grace period.
fn cluster(nodes: u64, script: Vec<FaultEvent>) -> Cluster {
    // A drift has a fixed strength, so that `lasts` can detect it.
    let strengths = Strengths { drift_ppm: 1_000..=1_000, ..Strengths::default() };
    let faults = Faults::scripted(script).strengths(strengths);
    let cluster = Cluster::builder().nodes(nodes).faults(faults).grace(5 * SECOND).build();
    let mut cluster = cluster.expect("possible");
    cluster.run_for(5 * SECOND - Duration::from_micros(1)).expect("nothing breaks");
    cluster
}

/// Each kind of fault can occur alone, and is counted when it does.
#[test]
#[ignore = "slow"]
fn each_kind_occurs_when_it_is_requested() {
    let stride = length::pick(7, 1);
    for kind in FaultKind::ALL.into_iter().step_by(stride) {
        // In a ring, each member reaches only its neighbors. With three members, that cuts no link.
        let nodes = if kind == FaultKind::MajorityRing { 5 } else { 3 };
        let faults = Faults::none().every(kind, 3 * SECOND);
        let builder = Cluster::builder().seed(1).nodes(nodes).faults(faults);
        let mut cluster =
            builder.polled_application(|_| Writer::default()).build().expect("possible");
        let happens = |it: &mut Cluster| it.fault_counts().contains_key(&kind).then_some(());
        cluster.run_until(40 * SECOND, happens).unwrap_or_else(|it| panic!("{kind}: {it}"));
        assert_eq!(cluster.fault_counts().len(), 1, "nothing else happens");
    }
}

#[test]
fn a_write_fault_is_not_counted_before_a_write() {
    for kind in [FaultKind::FailedSync, FaultKind::FailedWrite] {
        let mut cluster = cluster(1, vec![event(kind, 0, 0, 60)]);
        cluster.run_for(SECOND).expect("nothing breaks");
        assert_eq!(cluster.faults(), [], "{kind}");
        let client = cluster.client(cluster.nodes()[0]).expect("it runs");
        drop(client.create(&path("/a"), "", CreateMode::Persistent));
        cluster.run_for(SECOND).expect("nothing breaks");
        let happened: Vec<String> = cluster.faults().iter().map(|it| it.id.to_string()).collect();
        assert_eq!(happened, [format!("{kind}:0")]);
        // The fault was scheduled for 5 s, and the write came a second later.
        assert!(cluster.faults()[0].at >= 6 * SECOND, "when it was written");
    }
}

#[test]
fn the_clock_of_a_machine_that_does_not_run_is_left_alone() {
    for dies in [true, false] {
        let kinds = [FaultKind::Drift, FaultKind::ClockJump, FaultKind::WallJump];
        let mut cluster = cluster(1, kinds.map(|kind| event(kind, 0, 1, 1)).into());
        let node = cluster.nodes()[0];
        match dies {
            true => cluster.kill(node),
            false => cluster.crash(node, None, 9 * SECOND),
        }
        cluster.run_for(5 * SECOND).expect("nothing breaks");
        assert_eq!(cluster.faults(), []);
    }
}

/// A leader counts a part of a jump of its monotonic clock against the leases. The simulator pauses
/// the process for that part, or a lease could expire before its deadline. The pause must outlast
/// `heal`, which ends all faults.
#[test]
fn the_part_of_a_clock_jump_that_a_leader_counts_really_passes() {
    let mut cluster = cluster(1, vec![event(FaultKind::ClockJump, 0, 1, 1)]);
    while cluster.faults().is_empty() {
        cluster.run_for(SECOND / 1_000).expect("nothing breaks");
    }
    let paused_until = cluster.machines[0].paused_until;
    assert!(paused_until > cluster.now);
    cluster.heal();
    assert_eq!(cluster.machines[0].paused_until, paused_until, "healing has shortened the pause");
}

/// Returns whether the only member, or its network, currently has this fault.
fn lasts(cluster: &Cluster, kind: FaultKind) -> bool {
    let (weather, member) = (&cluster.network.conditions, &cluster.machines[0]);
    match kind {
        FaultKind::Loss => weather.loss_ppm > 0,
        FaultKind::Duplication => weather.duplication_ppm > 0,
        FaultKind::Reordering => weather.reordering_ppm > 0,
        FaultKind::Delay => !weather.delay.is_zero(),
        FaultKind::Drift => {
            let (now, later) = (cluster.now(), cluster.now() + LONG);
            member.clock.at(later) - member.clock.at(now) != LONG
        }
        FaultKind::SlowDisk => member.disk.is_slow(),
        FaultKind::FullDisk => member.disk.create(FilePath::new("/data/more")).is_err(),
        // The only other kind that the test passes is `Pause`.
        _ => member.paused_until > cluster.now(),
    }
}

#[test]
#[ignore = "slow"]
fn of_two_faults_of_a_kind_the_first_to_end_does_not_end_the_other() {
    let kinds = [
        FaultKind::Loss,
        FaultKind::Duplication,
        FaultKind::Reordering,
        FaultKind::Delay,
        FaultKind::Drift,
        FaultKind::SlowDisk,
        FaultKind::FullDisk,
        FaultKind::Pause,
    ];
    for kind in kinds {
        // Each fault is its start and its duration, in seconds. The first pair is nested, and the
        // second overlaps.
        for [first, second] in [[(0, 20), (5, 5)], [(0, 10), (5, 15)]] {
            let events = [event(kind, 0, first.0, first.1), event(kind, 1, second.0, second.1)];
            let mut cluster = cluster(1, events.into());
            // In both cases, one fault ends at 10 s and the other at 20 s.
            cluster.run_for(15 * SECOND).expect("nothing breaks");
            assert!(lasts(&cluster, kind), "{kind}, {first:?} and {second:?}");
            cluster.run_for(6 * SECOND).expect("nothing breaks");
            assert!(!lasts(&cluster, kind), "{kind}, {first:?} and {second:?}");
        }
    }
}

#[test]
fn a_power_loss_lasts_for_its_stated_duration() {
    for lasts in [1, 20] {
        let mut cluster = cluster(1, vec![event(FaultKind::PowerLoss, 0, 0, lasts)]);
        let (node, mut writes) = (cluster.nodes()[0], Vec::new());
        // The power fails at a write, so this keeps writing for half a second. The closure never
        // yields a result, so the run ends with the timeout that is named `progress`.
        let dark = |cluster: &mut Cluster| {
            let client = cluster.client(node)?;
            writes.push(client.create(&path("/a"), "", CreateMode::Persistent));
            None::<()>
        };
        let stuck = cluster.run_until(SECOND / 2, dark).expect_err("it never gives anything");
        assert_eq!(stuck.check, "progress");
        let at = cluster.faults()[0].at;
        let outage = lasts * SECOND;
        // The member must be down 10 ms before the end of the outage, and up 10 ms after it.
        cluster.run_for(at + outage - cluster.now() - SECOND / 100).expect("nothing breaks");
        assert!(!cluster.is_up(node), "{lasts} s");
        cluster.run_for(SECOND / 50).expect("nothing breaks");
        assert!(cluster.is_up(node), "{lasts} s");
    }
}

/// A lying disk reports syncs without performing them, and loses power when the fault ends. That
/// end must reach the disk even while its member is down, so that later synced writes survive a
/// power loss.
#[test]
fn a_disk_that_lied_keeps_data_synced_after_the_fault() {
    for heals in [true, false] {
        let mut cluster = cluster(3, vec![event(FaultKind::LyingSync, 0, 0, 2)]);
        cluster.run_for(SECOND).expect("nothing breaks");
        let victim = cluster.victims()[0];
        let disk = cluster.machine(victim).expect("it is there").disk.clone();
        let (dir, file) = (FilePath::new("/other"), FilePath::new("/other/file"));
        let write = |bytes: &[u8]| {
            let file = disk.open(file).expect("it is there");
            file.write_at(bytes, 0).and_then(|()| file.sync_data()).expect("so it says");
        };
        let read = || {
            let mut bytes = [0; 4];
            let file = disk.open(file).expect("it is there");
            file.read_at(&mut bytes, 0).expect("it is read");
            bytes
        };
        drop(disk.create(file).expect("there is room"));
        disk.sync_dir(dir).expect("names are no matter of this fault");
        write(b"lies");
        // The member is down when the fault ends.
        cluster.crash(victim, None, LONG);
        if heals {
            cluster.heal();
        } else {
            cluster.run_for(2 * SECOND).expect("nothing breaks");
            assert_eq!(read(), [0; 4], "it went with the power");
        }
        write(b"kept");
        disk.crash(Some(Keep::Nothing));
        assert_eq!(&read(), b"kept", "healed: {heals}");
    }
}

/// Suppose that member A is down, B is rolled back to before its last boot, and C missed that boot
/// during a partition. B and C could elect a leader in a term in which B has already voted for A.
/// Two such faults among three members are undetectable, so the simulator delays a rollback until
/// all members know the boot (docs/design/identity.md, "What can pass unnoticed").
#[test]
fn a_boot_that_not_all_peers_know_is_not_rolled_back() {
    let rollback = |number, at| event(FaultKind::Rollback, number, at, 1);
    let mut cluster = cluster(3, vec![rollback(0, 1), rollback(1, 10), rollback(2, 20)]);
    let victim = cluster.victims()[0];
    let others: Vec<NodeId> = cluster.nodes().into_iter().filter(|id| *id != victim).collect();
    let cut_off = others[0];
    cluster.cut(cut_off, victim);
    cluster.cut(cut_off, others[1]);
    cluster.run_for(15 * SECOND).expect("nothing breaks");
    // The first fault only copies the disk, which is listed but not counted as a rollback. The
    // second is skipped, because of the partition. The third comes after the partition has been
    // mended, and restores the copy.
    assert_eq!((cluster.faults().len(), cluster.fault_counts().len()), (1, 0));
    cluster.mend(cut_off, victim);
    cluster.mend(cut_off, others[1]);
    cluster.run_for(10 * SECOND).expect("nothing breaks");
    assert_eq!(cluster.fault_counts().get(&FaultKind::Rollback), Some(&1));
    // A member counts as destroyed once a destructive fault has affected it.
    assert!(cluster.is_destroyed(victim));
}

/// A corrupt member can deliver wrong events before states are compared, for example if a flipped
/// bit of the replicated clock shifts a session's expiry. That cannot be undone, so the fault
/// `MemoryRot` corrupts only the root's `mtime`, on which no decision depends.
#[test]
fn corrupt_memory_is_detected_before_it_affects_clients() {
    let mut cluster = cluster(3, vec![event(FaultKind::MemoryRot, 0, 10, 1)]);
    let victim = cluster.victims()[0];
    let client = cluster.client(victim).expect("it runs");
    let session = answer(&mut cluster, client.open_session(60 * SECOND)).expect("all is well");
    let rotten = |it: &mut Cluster| (!it.faults().is_empty()).then_some(());
    cluster.run_until(LONG, rotten).expect("it happens");
    let (nodes, mut bad) = (cluster.nodes(), false);
    for _ in 0..100 {
        cluster.run_for(SECOND / 100).expect("nothing breaks");
        let applied = |node: &NodeId| cluster.status(*node).map(|it| it.applied);
        // At the same applied index, the digests that `agree` compares must differ at some point,
        // while all members still show the same leases. `leases(None)` lists them from the first.
        if nodes.iter().all(|node| applied(node) == applied(&victim)) {
            bad |= !cluster.agree(&nodes);
            let leases = |node: &NodeId| cluster.view(*node).expect("it runs").leases(None);
            let told = leases(&victim).expect("the application sees all");
            assert!(told.iter().any(|it| it.session == session.id()));
            assert!(nodes.iter().all(|node| leases(node).as_ref() == Ok(&told)), "{told:?}");
        }
    }
    assert!(bad, "the state is another one");
}

#[test]
fn a_leader_whose_state_is_replaced_postpones_expiries_like_a_new_leader() {
    let mut cluster = cluster(3, vec![event(FaultKind::MemoryRot, 0, 0, 1)]);
    let leader = cluster.leader().expect("there was no fault yet");
    cluster.victims = vec![leader];
    // A session becomes due every 100 ms, until well after the states are compared.
    let client = cluster.client(leader).expect("it runs");
    let ttls = (20..200).map(|tenths| tenths * SECOND / 10);
    for opening in ttls.map(|ttl| client.open_session(ttl)).collect::<Vec<_>>() {
        answer(&mut cluster, opening).expect("all is well").leave();
    }
    let is_rejected = |it: &mut Cluster| it.leader().is_none().then_some(());
    cluster.run_until(LONG, is_rejected).expect("the corruption is detected");

    let mut most_overdue_within = |duration: Duration| {
        let overdue = (0..duration.as_millis() / 10).map(|_| {
            cluster.run_for(SECOND / 100).expect("nothing breaks");
            let view = cluster.most_applied().and_then(|node| cluster.view(node));
            let leases = view.expect("it runs").leases(None).expect("the application sees all");
            leases.iter().filter(|lease| lease.remaining.is_zero()).count()
        });
        overdue.max().expect("there are samples")
    };
    // The sessions of one renewal interval are left for the next.
    assert!(most_overdue_within(3 * SECOND / 2) >= 5);
    // From then on, only a session within the margin of one tick is left.
    assert!(most_overdue_within(2 * SECOND) <= 1);
    let leases = cluster.view(leader).expect("it runs").leases(None).expect("it sees all");
    assert!(!leases.is_empty(), "sessions must still become due");
}

/// One of three members has corrupt memory, and one of the two correct ones dies. The remaining two
/// disagree, and neither state has a majority, so they must report that an operator is needed.
#[test]
#[ignore = "slow"]
fn corruption_and_deaths_that_leave_no_majority_need_an_operator() {
    let faults = Faults::scripted(vec![event(FaultKind::MemoryRot, 0, 0, 1)]);
    let builder = Cluster::builder().faults(faults).polled_application(|_| Writer::default());
    let mut cluster = builder.build().expect("possible");
    let rotten = |it: &mut Cluster| (!it.faults().is_empty()).then_some(());
    cluster.run_until(LONG, rotten).expect("it happens");
    let victim = cluster.victims()[0];
    let right = cluster.nodes().into_iter().filter(|id| *id != victim).collect::<Vec<_>>();
    cluster.kill(right[0]);
    let asks = |cluster: &mut Cluster| {
        let divergence = cluster.status(right[1])?.divergence?;
        matches!(divergence, Divergence::Unresolved { .. }).then_some(())
    };
    cluster.run_until(2 * LONG, asks).expect("it is told");
}

#[test]
fn a_lock_holder_that_is_paused_for_long_loses_the_lock() {
    let mut cluster = cluster(3, Vec::new());
    let nodes = cluster.nodes();
    let lock = |cluster: &mut Cluster, at: NodeId| {
        let client = cluster.client(at).expect("it runs");
        let session = answer(cluster, client.open_session(2 * SECOND)).expect("all is well");
        let mut locking = session.lock(&path("/lock"));
        let guard = cluster.run_until(LONG, |_| locking.try_take()).expect("its turn comes");
        guard.expect("all is well")
    };
    let first = lock(&mut cluster, nodes[0]);
    let began = cluster.now();
    // The second, shorter pause must not end the first.
    cluster.pause(nodes[0], 10 * SECOND);
    cluster.pause(nodes[0], SECOND);
    let second = lock(&mut cluster, nodes[1]);
    // The lock moves when the session of 2 s has expired, well before the pause of 10 s ends.
    assert!((SECOND..8 * SECOND).contains(&(cluster.now() - began)), "{:?}", cluster.now());
    assert!(matches!(second.state(), State::Held { .. }) && second.token() > first.token());
    assert!(!matches!(first.state(), State::Held { .. }));
    assert!(cluster.is_up(nodes[0]), "it does not know");
}

/// Returns a request that gets no response, because the simulation advances only while the test
/// runs it. A blocking wait for it would hang silently.
fn never_answered() -> (Cluster, Completion<(Bytes, Stat)>) {
    let cluster = cluster(1, Vec::new());
    let client = cluster.client(cluster.nodes()[0]).expect("it runs");
    (cluster, client.get(&path("/"), Consistency::Linearizable))
}

#[test]
#[ignore = "slow"]
#[should_panic(expected = "use `try_take`")]
fn to_wait_in_a_simulation_panics() {
    let (_cluster, read) = never_answered();
    let _ = read.wait();
}

#[test]
#[should_panic(expected = "use `try_take`")]
fn to_wait_for_a_while_in_a_simulation_panics() {
    let (_cluster, mut read) = never_answered();
    let _ = read.wait_timeout(LONG);
}

#[test]
#[ignore = "slow"]
#[should_panic(expected = "use `try_take`")]
fn to_wait_for_news_in_a_simulation_panics() {
    let mut cluster = cluster(1, Vec::new());
    let client = cluster.client(cluster.nodes()[0]).expect("it runs");
    let mut watching = client.watch(crate::base::op::Filter::Node(path("/nobody")), None);
    let mut watcher = cluster.run_until(LONG, |_| watching.try_take()).unwrap().unwrap();
    let _ = watcher.blocking().next();
}
