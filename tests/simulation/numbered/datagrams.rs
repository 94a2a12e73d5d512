//! Self-healing hosts on long links that drop messages, in virtual time.
//!
//! Three servers send each other datagrams through links with a limited bandwidth and queue.
//! Several tests count the bytes that are sent, to show that retransmissions stay bounded, or have
//! ended. The later tests cover restores on such links.
//!
//! A test first writes an empty value, so that its session is open before the measurement. A limit
//! of 100,000 bytes in 5 s means that a link is quiet: it allows for heartbeats and a small write,
//! but not for retransmissions of the large values.

use std::{num::NonZeroU64, time::Duration};

use bytes::Bytes;

use super::{Conditions, World, voters};
use crate::{
    base::{
        config::Config,
        id::{ClusterId, NodeId},
    },
    client::Completion,
    core::node::Role,
    driver::Host,
    service::Service,
    sim::{network::Datagrams, packet::Payload, runner::Runner as _},
};

const SECOND: Duration = Duration::from_secs(1);
const NUMBERS: [NodeId; 3] = [number(0), number(1), number(2)];

/// Returns the number of the server at a position.
const fn number(at: usize) -> NodeId {
    NodeId::new(at as u64 + 1).unwrap()
}

/// Three servers. Each link drops what does not fit into its queue.
struct Network(World);

impl Network {
    /// Creates stopped servers on links with this round trip and this bandwidth in Mbit/s. A
    /// datagram may wait for its link for 100 ms.
    fn new(round_trip_ms: u64, megabits: u64) -> Self {
        let conditions = Conditions {
            servers: 3,
            delay: Duration::from_millis(round_trip_ms / 2),
            jitter: Duration::ZERO,
            loss_ppm: 0,
            duplicate_ppm: 0,
            message_bytes_max: usize::MAX,
            commit_latency: Duration::ZERO,
            uses_files: false,
        };
        let mut world = World::new(0, conditions);
        // The tests make their own writes, and count the bytes in a recording of all datagrams.
        world.workload.is_paused = true;
        world.cluster.network.links.bandwidth = NonZeroU64::new(megabits * 1_000_000);
        world.cluster.network.recording = Some(Vec::new());
        Self(world).with_queue(SECOND / 10)
    }

    /// Sets the longest time for which a datagram waits for its link.
    fn with_queue(mut self, queue: Duration) -> Self {
        self.0.cluster.network.links.queue = queue;
        self
    }

    fn datagrams(&mut self) -> &mut Datagrams {
        self.0.cluster.network.datagrams.as_mut().unwrap()
    }

    /// Returns the frames that were sent since the last call, each with its link.
    fn take_sent(&mut self) -> Vec<((NodeId, NodeId), Bytes)> {
        let sent = self.0.cluster.network.recording.replace(Vec::new()).unwrap().into_iter();
        let frames = sent.filter_map(|(link, payload)| match payload {
            Payload::Frame { message, .. } => Some((link, message.bytes)),
            _ => None,
        });
        frames.collect()
    }

    /// Returns the bytes that were sent to each server since the last `take_sent`.
    fn take_bytes(&mut self) -> [usize; 3] {
        let sent = self.take_sent();
        let bytes_to = |to| sent.iter().filter(move |(link, _)| link.1 == to);
        NUMBERS.map(|to| bytes_to(to).map(|(_, bytes)| bytes.len()).sum())
    }

    /// Asserts that each server was sent fewer than `limit` bytes since the last `take_sent`.
    #[track_caller]
    fn expect_bytes_below(&mut self, limit: usize) {
        let bytes_to = self.take_bytes();
        assert!(bytes_to.iter().all(|&bytes| bytes < limit), "{bytes_to:?}");
    }

    fn now(&self) -> Duration {
        self.0.now()
    }

    fn start(&mut self, at: usize, config: Config) -> Result<(), String> {
        self.0.start_with(at, config)
    }

    fn crash(&mut self, at: usize) {
        self.0.servers_mut()[at].crash();
    }

    fn wipe(&mut self, at: usize) {
        self.0.servers_mut()[at].lose_disk();
    }

    /// Cuts one server off from all others. `None` ends that.
    fn isolate(&mut self, at: Option<usize>) {
        self.0.isolate(at.map(number));
    }

    fn host(&self, at: usize) -> &Host {
        self.0.servers()[at].host().unwrap()
    }

    #[track_caller]
    fn run_for(&mut self, time: Duration) {
        self.0.run_for(time).unwrap();
    }

    /// Runs until `find` returns a value, for at most 30 s.
    #[track_caller]
    fn wait<T>(&mut self, mut find: impl FnMut(&Self) -> Option<T>) -> T {
        for _ in 0..600 {
            if let Some(found) = find(self) {
                return found;
            }
            self.run_for(SECOND / 20);
        }
        panic!("timed out {}", self.0.describe());
    }

    #[track_caller]
    fn finish<T>(&mut self, mut call: Completion<T>) -> T {
        self.wait(|_| call.try_take()).unwrap()
    }

    /// Asks for the permission to stop, which one voter at a time holds. Returns whether it was
    /// granted.
    fn may_stop(&mut self, at: usize) -> bool {
        self.0.may_stop(at).unwrap().is_ok()
    }

    fn is_ready_voter(&self, at: usize) -> bool {
        let status = self.host(at).node().status();
        let votes = voters(&status).contains(&status.id);
        votes && status.members.len() == 3 && status.check_ready().is_ok()
    }

    /// Waits until all servers vote, and returns the leader.
    #[track_caller]
    fn settle(&mut self) -> usize {
        self.wait(|network| (0..3).all(|at| network.is_ready_voter(at)).then_some(()));
        (0..3).find(|&at| self.host(at).node().status().role == Role::Leader).unwrap()
    }
}

/// Returns the configuration of the server `at`, as one of three founders.
fn founder(cluster: &str, at: usize) -> Config {
    Config::founding(ClusterId::named(cluster), number(at), NUMBERS).build().unwrap()
}

fn started(mut network: Network) -> Network {
    (0..3).for_each(|at| network.start(at, founder("orders", at)).unwrap());
    network
}

/// Starts the servers with a size limit that fits into one UDP packet on the internet.
fn started_with_small_datagrams(network: Network) -> Network {
    started_with_limit(network, 1_200)
}

fn started_with_limit(mut network: Network, bytes_max: usize) -> Network {
    for at in 0..3 {
        let config = Config::founding(ClusterId::named("orders"), number(at), NUMBERS);
        network.start(at, config.frame_bytes_max(bytes_max).build().unwrap()).unwrap();
    }
    network
}

#[test]
#[ignore = "slow"]
fn a_follower_writes_400_kb_per_second_through_small_datagrams_with_loss() {
    for round_trip_ms in [80, 250] {
        let mut network = started_with_small_datagrams(Network::new(round_trip_ms, 100));
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        network.datagrams().loss_ppm = 10_000;
        network.datagrams().jitter = SECOND / 1_000;
        let mut writes = Vec::new();
        // Twenty writes of 20 kB per second, for 10 s.
        for _ in 0..200 {
            writes.push(service.put("/value", vec![7; 20_000]));
            network.run_for(SECOND / 20);
        }
        // The last writes get time for several retransmissions, each of which takes a round trip.
        network.run_for(SECOND + 12 * Duration::from_millis(round_trip_ms));
        assert!(writes.iter_mut().all(|write| matches!(write.try_take(), Some(Ok(_)))));
        // The values have 4 MB in total, so each may be sent less than three times.
        network.expect_bytes_below(12_000_000);
    }
}

#[test]
#[ignore = "slow"]
fn an_overload_of_small_datagrams_ends_after_the_load() {
    let mut network = started_with_small_datagrams(Network::new(80, 5));
    let follower = (network.settle() + 1) % 3;
    let service = Service::new(network.host(follower).client());
    network.finish(service.put("/value", ""));
    network.datagrams().loss_ppm = 10_000;
    // 3.2 Mbit/s of values, which the link of 5 Mbit/s cannot carry with its retransmissions.
    for _ in 0..200 {
        drop(service.put("/value", vec![7; 20_000]));
        network.run_for(SECOND / 20);
    }
    // The backlog takes 30 s to 110 s, depending on which datagrams are lost.
    network.run_for(150 * SECOND);
    network.take_sent();
    network.finish(service.put("/value", ""));
    network.run_for(5 * SECOND);
    network.expect_bytes_below(100_000);
}

#[test]
#[ignore = "slow"]
fn a_large_write_passes_a_queue_that_is_long_but_shorter_than_the_write() {
    // The queue holds about 840 kB at 3 Mbit/s, and the write has 900 kB.
    let network = Network::new(50, 3).with_queue(2 * SECOND + SECOND / 4);
    let mut network = started_with_small_datagrams(network);
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    network.finish(service.put("/value", vec![7; 900_000]));
    network.finish(service.put("/value", ""));
}

#[test]
#[ignore = "slow"]
fn large_pieces_that_are_slow_on_a_narrow_link_are_not_sent_again() {
    // A queue that never drops a piece, and one that holds about 1 MB, a little more than a value.
    for (megabits, queue) in [(3, 1_000 * SECOND), (4, 2 * SECOND)] {
        let network = Network::new(80, megabits).with_queue(queue);
        let mut network = started_with_limit(network, 64 << 10);
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        (0..5).for_each(|value| drop(service.put("/value", vec![value; 900_000])));
        network.run_for(45 * SECOND);
        // By now the link must be quiet, apart from heartbeats and one small write.
        network.take_sent();
        network.finish(service.put("/value", ""));
        network.run_for(5 * SECOND);
        network.expect_bytes_below(100_000);
    }
}

#[test]
#[ignore = "slow"]
fn large_pieces_that_a_short_queue_drops_are_requested_at_once() {
    // The queue holds 125 kB, which is less than one piece, so it drops the pieces that follow.
    let network = Network::new(340, 100).with_queue(SECOND / 100);
    let mut network = started_with_limit(network, 256 << 10);
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    let begun = network.now();
    network.finish(service.put("/value", vec![7; 600_000]));
    assert!(network.now() - begun < 3 * SECOND, "{:?}", network.now() - begun);
}

/// A *repair* is the retransmission of lost pieces. The large write must get through, so that the
/// link is quiet in the end.
#[test]
#[ignore = "slow"]
fn a_short_tick_does_not_shorten_the_time_for_a_repair() {
    for (round_trip_ms, megabits) in [(300, 100), (20, 5)] {
        let mut network = Network::new(round_trip_ms, megabits).with_queue(SECOND / 100);
        for at in 0..3 {
            let config = Config::founding(ClusterId::named("orders"), number(at), NUMBERS);
            // A tick of 10 ms, with heartbeats every 100 ms and an election timeout of 500 ms.
            let config = config.tick_interval(SECOND / 100).heartbeat_ticks(10).election_ticks(50);
            network.start(at, config.frame_bytes_max(64 << 10).build().unwrap()).unwrap();
        }
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        drop(service.put("/value", vec![7; 1_000_000]));
        network.run_for(30 * SECOND);
        network.take_sent();
        network.finish(service.put("/value", ""));
        network.run_for(5 * SECOND);
        network.expect_bytes_below(100_000);
    }
}

#[test]
#[ignore = "slow"]
fn reordered_messages_are_not_sent_again() {
    // On so fast a link, the messages leave so close together that a jitter of 1 ms reorders them.
    let mut network = started(Network::new(250, 30_000));
    let follower = (network.settle() + 1) % 3;
    let service = Service::new(network.host(follower).client());
    network.finish(service.put("/value", ""));
    network.datagrams().jitter = SECOND / 1_000;
    let writes: Vec<_> = (0..100).map(|_| service.put("/value", vec![7; 20_000])).collect();
    writes.into_iter().for_each(|write| network.finish(write));
    // The values have 2 MB in total, so a second copy of them would exceed this.
    network.expect_bytes_below(3_000_000);
}

#[test]
#[ignore = "slow"]
fn a_member_catches_up_under_load_through_a_short_queue() {
    let mut network = started(Network::new(250, 20));
    let leader = network.settle();
    let away = (leader + 1) % 3;
    let service = Service::new(network.host(leader).client());
    // 300 kB in a second.
    let load = |network: &mut Network, seconds: u32| {
        for _ in 0..10 * seconds {
            drop(service.put("/value", vec![7; 30_000]));
            network.run_for(SECOND / 10);
        }
    };
    network.isolate(Some(away));
    load(&mut network, 15);
    network.isolate(None);
    network.take_sent();
    load(&mut network, 15);
    assert!(network.is_ready_voter(away));
    // The member needs the 9 MB of both loads, so this allows fewer than three copies of them.
    let bytes_to = network.take_bytes();
    assert!(bytes_to[away] < 25_000_000, "{bytes_to:?}");
}

/// A follower *holds* an append that follows a gap, until the earlier one arrives. If it processed
/// such an append long after the leader's death, it would postpone its election.
#[test]
#[ignore = "slow"]
fn the_held_appends_of_a_dead_leader_do_not_restart_the_election_timeout() {
    let mut network = Network::new(250, 100);
    for at in 0..3 {
        let config = Config::founding(ClusterId::named("orders"), number(at), NUMBERS);
        network.start(at, config.frame_bytes_max(1_200).build().unwrap()).unwrap();
    }
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    // With this loss, the followers hold appends that wait for an earlier one when the leader dies.
    network.datagrams().loss_ppm = 100_000;
    for _ in 0..4 {
        drop(service.put("/value", vec![7; 20_000]));
        network.run_for(SECOND / 20);
    }
    network.datagrams().loss_ppm = 0;
    network.crash(leader);
    let stopped_at = network.now();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    network.wait(|network| others.into_iter().find(|&at| network.host(at).node().is_leader()));
    assert!(network.now() - stopped_at < 2 * SECOND, "{:?}", network.now() - stopped_at);
}

#[test]
#[ignore = "slow"]
fn a_release_that_arrives_after_its_timeout_does_not_end_a_later_permission_to_stop() {
    let mut network = started(Network::new(10, 100));
    let leader = network.settle();
    let follower = (leader + 1) % 3;
    assert!(network.may_stop(follower));
    network.crash(follower);
    network.start(follower, founder("orders", follower)).unwrap();
    network.settle();
    network.wait(|network| network.host(follower).probes().health().ready.ok());
    // Now that it is ready, the restarted server releases its old permission. That request is cut
    // off for longer than its timeout of 10 s, and is delivered only after the server has a new
    // permission.
    network.isolate(Some(follower));
    network.take_sent();
    network.run_for(12 * SECOND);
    // These are the frames that the isolation has dropped. The test delivers them below.
    let mut stopped = network.take_sent();
    stopped.retain(|((from, to), _)| [*from, *to].contains(&number(follower)));
    network.isolate(None);
    network.settle();
    assert!(network.may_stop(follower));
    for ((from, to), bytes) in stopped {
        network.host(to.as_u64() as usize - 1).inbox().deliver(from, bytes);
    }
    network.run_for(SECOND);
    // The follower must still hold its new permission.
    assert!(!network.may_stop(leader));
}

/// Returns a network without data, and a configuration with which the first server restores it.
fn after_loss_of_all_disks(round_trip_ms: u64) -> (Network, Config) {
    let mut network = started(Network::new(round_trip_ms, 1_000));
    let leader = network.settle();
    let backup: Vec<Bytes> = network.host(leader).node().image().chunks().collect();
    (0..3).for_each(|at| network.wipe(at));
    let config = Config::restoring(ClusterId::named("restored"), number(0), NUMBERS, backup);
    (network, config.build().unwrap())
}

/// The backup stays in the first server's configuration. Neither an empty disk nor a restart may
/// make it go back to the backup, which lacks `/new`.
#[test]
#[ignore = "slow"]
fn a_server_that_still_has_the_backup_heals_instead_of_restoring_it_again() {
    let (mut network, restoring) = after_loss_of_all_disks(0);
    network.start(0, restoring.clone()).unwrap();
    (1..3).for_each(|at| network.start(at, founder("restored", at)).unwrap());
    network.settle();
    network.finish(Service::new(network.host(1).client()).put("/new", "x"));
    for _ in 0..2 {
        network.wipe(0);
        network.start(0, restoring.clone()).unwrap();
        network.settle();
        network.crash(0);
        network.start(0, restoring.clone()).unwrap();
        network.settle();
        assert!(network.host(0).node().view().stat(&"/new".parse().unwrap()).unwrap().is_some());
    }
}

/// If two servers were enough, the first could lose its disk, restore the backup again, and form a
/// second majority with the server that starts late.
#[test]
#[ignore = "slow"]
fn a_restored_cluster_waits_for_all_servers() {
    let (mut network, restoring) = after_loss_of_all_disks(0);
    network.start(0, restoring).unwrap();
    network.start(1, founder("restored", 1)).unwrap();
    network.run_for(20 * SECOND);
    // The second server has been added, but the cluster does not serve yet.
    assert_eq!(network.host(0).node().status().members.len(), 2);
    assert!(network.host(0).node().status().check_ready().is_err());
    network.start(2, founder("restored", 2)).unwrap();
    network.settle();
}

#[test]
#[ignore = "slow"]
fn a_server_that_loses_its_disk_while_it_is_added_joins_the_restored_cluster() {
    let (mut network, restoring) = after_loss_of_all_disks(250);
    network.start(0, restoring).unwrap();
    (1..3).for_each(|at| network.start(at, founder("restored", at)).unwrap());
    network.wait(|network| network.host(0).node().status().members.get(&number(1)).map(drop));
    network.wipe(1);
    network.start(1, founder("restored", 1)).unwrap();
    network.settle();
}

#[test]
#[ignore = "slow"]
fn an_empty_server_joins_only_one_of_two_restored_clusters() {
    let mut network = started(Network::new(250, 1_000));
    let leader = network.settle();
    let backup: Vec<Bytes> = network.host(leader).node().image().chunks().collect();
    (0..3).for_each(|at| network.wipe(at));
    for at in 0..2 {
        let name = ClusterId::named("restored");
        let config = Config::restoring(name, number(at), NUMBERS, backup.clone());
        network.start(at, config.build().unwrap()).unwrap();
    }
    network.start(2, founder("restored", 2)).unwrap();
    network.run_for(15 * SECOND);
    let statuses = [0, 1, 2].map(|at| network.host(at).node().status());
    assert_eq!(statuses[2].id, number(2), "it has had no reason to take another id");
    // The restored server that the empty one has not joined.
    let other = usize::from(statuses[0].lineage == statuses[2].lineage);
    assert_eq!(statuses[1 - other].lineage, statuses[2].lineage);
    assert_eq!(statuses[other].members.len(), 1);

    network.wipe(other);
    network.start(other, founder("restored", other)).unwrap();
    network.settle();
}

/// After the first loss of its disk, the founder rejoins, because the other voters reach it. After
/// the second loss, it is cut off and founds a second cluster. It must stop as soon as it meets the
/// first cluster, and must refuse to start again.
#[test]
#[ignore = "slow"]
fn a_healed_sole_founder_that_has_founded_a_second_cluster_does_not_start_again() {
    let cluster = ClusterId::named("orders");
    let sole_founder = Config::founding(cluster, number(0), [number(0)]).build().unwrap();
    let mut network = Network::new(0, 1_000);
    network.start(0, sole_founder.clone()).unwrap();
    network.wait(|network| network.host(0).node().status().check_ready().ok());
    for at in 1..3 {
        let config = Config::joining(cluster, number(at)).configured_members(NUMBERS);
        network.start(at, config.build().unwrap()).unwrap();
        let client = network.host(0).client();
        network.finish(client.add_learner(number(at)));
        network.finish(client.promote_when_ready(number(at), 20 * SECOND));
    }
    network.settle();
    network.wipe(0);
    network.start(0, sole_founder.clone()).unwrap();
    network.settle();

    network.wipe(0);
    network.isolate(Some(0));
    network.start(0, sole_founder.clone()).unwrap();
    network.wait(|network| network.host(0).node().status().check_ready().ok());
    network.isolate(None);
    let ended = network.0.run_for(30 * SECOND).unwrap_err();
    // The simulator reports a member that stops as a violation of its check `ending`.
    assert!(ended.starts_with("ending: member 1"), "{ended}");
    let error = network.start(0, sole_founder).unwrap_err();
    assert!(error.contains("second cluster"), "{error}");
}
