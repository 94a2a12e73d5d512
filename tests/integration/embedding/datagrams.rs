//! Self-healing hosts on long links that drop messages, in virtual time.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate::{
    Bytes, ClusterId, Config, Host, NodeId, Service,
    client::{Clock, Completion},
    driver::HostError,
    node::{Ended, Role},
    store::MemoryStore,
};

const STEP: Duration = Duration::from_millis(5);
const SECOND: Duration = Duration::from_secs(1);
const NUMBERS: [NodeId; 3] = [number(0), number(1), number(2)];

const fn number(at: usize) -> NodeId {
    NodeId::new(at as u64 + 1).unwrap()
}

/// Three servers. Each link drops what does not fit into its queue.
#[derive(Default)]
struct Network {
    one_way: Duration,
    bytes_per_second: u32,
    queue: Duration,
    loses_one_in: Option<u64>,
    jitter: Duration,
    isolated: Option<usize>,
    /// The messages that the isolation has stopped.
    stopped: Vec<(usize, usize, Bytes)>,
    millis: Arc<AtomicU64>,
    draws: Arc<AtomicU64>,
    hosts: [Option<Host>; 3],
    stores: [MemoryStore; 3],
    ended: Option<Ended>,
    busy_until: [[Duration; 3]; 3],
    flying: BTreeMap<(Duration, u64), (usize, usize, Bytes)>,
    sent: u64,
    bytes_to: [usize; 3],
}

impl Network {
    fn new(round_trip_ms: u64, megabits: u32) -> Self {
        let one_way = Duration::from_millis(round_trip_ms / 2);
        Self {
            one_way,
            bytes_per_second: megabits * 125_000,
            queue: SECOND / 10,
            ..Self::default()
        }
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.millis.load(Relaxed))
    }

    fn start(&mut self, at: usize, config: Config) -> Result<(), HostError> {
        let millis = Arc::clone(&self.millis);
        let clock = Clock::new(move || Duration::from_millis(1 << 40 | millis.load(Relaxed)));
        let draws = Arc::clone(&self.draws);
        // Only the last bytes of these draws differ.
        let entropy = move || u128::from(draws.fetch_add(1, Relaxed)).to_be_bytes();
        let builder = Host::builder(config).self_healing().simulated(clock, entropy);
        self.hosts[at] = Some(builder.open(self.stores[at].clone())?);
        Ok(())
    }

    fn wipe(&mut self, at: usize) {
        self.hosts[at] = None;
        self.stores[at] = MemoryStore::new();
    }

    fn host(&self, at: usize) -> &Host {
        self.hosts[at].as_ref().unwrap()
    }

    fn step(&mut self) {
        self.millis.fetch_add(STEP.as_millis() as u64, Relaxed);
        let now = self.now();
        while let Some(entry) = self.flying.first_entry().filter(|entry| entry.key().0 <= now) {
            let (from, to, bytes) = entry.remove();
            self.hosts[to].iter().for_each(|host| host.step(number(from), bytes.clone()));
        }
        for from in 0..3 {
            let Some(host) = &mut self.hosts[from] else { continue };
            let turn = host.turn(host.now());
            for message in turn.messages {
                self.send(from, message.to.as_u64() as usize - 1, message.bytes);
            }
            if turn.ended.is_some() {
                self.ended = turn.ended;
                self.hosts[from] = None;
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, bytes: Bytes) {
        self.sent += 1;
        self.bytes_to[to] += bytes.len();
        let random = self.sent.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes();
        let is_lost = self.loses_one_in.is_some_and(|count| random % count == 0);
        let is_cut = self.isolated.is_some_and(|at| at == from || at == to);
        let start = self.busy_until[from][to].max(self.now());
        if is_cut {
            self.stopped.push((from, to, bytes));
        } else if !(is_lost || start - self.now() > self.queue) {
            self.busy_until[from][to] = start + SECOND * bytes.len() as u32 / self.bytes_per_second;
            let jitter = self.jitter * (random % 1_000) as u32 / 1_000;
            let arrival = self.busy_until[from][to] + self.one_way + jitter;
            self.flying.insert((arrival, self.sent), (from, to, bytes));
        }
    }

    fn run_for(&mut self, time: Duration) {
        (0..time.div_duration_f64(STEP) as u32).for_each(|_| self.step());
    }

    #[track_caller]
    fn wait<T>(&mut self, mut find: impl FnMut(&Self) -> Option<T>) -> T {
        for _ in 0..600 {
            if let Some(found) = find(self) {
                return found;
            }
            self.run_for(SECOND / 20);
        }
        panic!("timed out; ended: {:?}", self.ended);
    }

    #[track_caller]
    fn finish<T>(&mut self, mut call: Completion<T>) -> T {
        self.wait(|_| call.try_take()).unwrap()
    }

    fn may_stop(&mut self, at: usize) -> bool {
        let probes = self.host(at).probes();
        let mut request = pin!(probes.may_stop_async());
        self.wait(|_| match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(decision) => Some(decision.is_ok()),
            Poll::Pending => None,
        })
    }

    fn is_ready_voter(&self, at: usize) -> bool {
        let status = self.host(at).node().status();
        let votes = status.members.get(&status.id).is_some_and(|member| member.voter);
        votes && status.members.len() == 3 && status.check_ready().is_ok()
    }

    /// Waits until all servers vote, and returns the leader.
    #[track_caller]
    fn settle(&mut self) -> usize {
        self.wait(|network| (0..3).all(|at| network.is_ready_voter(at)).then_some(()));
        (0..3).find(|&at| self.host(at).node().status().role == Role::Leader).unwrap()
    }
}

fn founder(cluster: &str, at: usize) -> Config {
    Config::founding(ClusterId::named(cluster), number(at), NUMBERS).build().unwrap()
}

fn started(mut network: Network) -> Network {
    (0..3).for_each(|at| network.start(at, founder("orders", at)).unwrap());
    network
}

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
fn a_follower_writes_400_kb_per_second_through_small_datagrams_with_loss() {
    for round_trip_ms in [80, 250] {
        let mut network = started_with_small_datagrams(Network::new(round_trip_ms, 100));
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        network.loses_one_in = Some(100);
        network.jitter = SECOND / 1_000;
        let mut writes = Vec::new();
        for _ in 0..200 {
            writes.push(service.put("/value", vec![7; 20_000]));
            network.run_for(SECOND / 20);
        }
        network.run_for(SECOND + 24 * network.one_way);
        assert!(writes.iter_mut().all(|write| matches!(write.try_take(), Some(Ok(_)))));
        assert!(network.bytes_to.iter().all(|&bytes| bytes < 12_000_000), "{:?}", network.bytes_to);
    }
}

#[test]
fn an_overload_of_small_datagrams_ends_after_the_load() {
    let mut network = started_with_small_datagrams(Network::new(80, 5));
    let follower = (network.settle() + 1) % 3;
    let service = Service::new(network.host(follower).client());
    network.finish(service.put("/value", ""));
    network.loses_one_in = Some(100);
    for _ in 0..200 {
        drop(service.put("/value", vec![7; 20_000]));
        network.run_for(SECOND / 20);
    }
    // The backlog takes 30 s to 110 s, depending on which datagrams are lost.
    network.run_for(150 * SECOND);
    network.bytes_to = [0; 3];
    network.finish(service.put("/value", ""));
    network.run_for(5 * SECOND);
    assert!(network.bytes_to.iter().all(|&bytes| bytes < 100_000), "{:?}", network.bytes_to);
}

#[test]
fn a_large_write_passes_a_queue_that_is_long_but_shorter_than_the_write() {
    let network = Network { queue: 2 * SECOND + SECOND / 4, ..Network::new(50, 3) };
    let mut network = started_with_small_datagrams(network);
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    network.finish(service.put("/value", vec![7; 900_000]));
    network.finish(service.put("/value", ""));
}

#[test]
fn large_pieces_that_are_slow_on_a_narrow_link_are_not_sent_again() {
    for (megabits, queue) in [(3, 1_000 * SECOND), (4, 2 * SECOND)] {
        let network = Network { queue, ..Network::new(80, megabits) };
        let mut network = started_with_limit(network, 64 << 10);
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        (0..5).for_each(|value| drop(service.put("/value", vec![value; 900_000])));
        network.run_for(45 * SECOND);
        network.bytes_to = [0; 3];
        network.finish(service.put("/value", ""));
        network.run_for(5 * SECOND);
        assert!(network.bytes_to.iter().all(|&bytes| bytes < 100_000), "{:?}", network.bytes_to);
    }
}

#[test]
fn large_pieces_that_a_short_queue_drops_are_requested_at_once() {
    let network = Network { queue: SECOND / 100, ..Network::new(340, 100) };
    let mut network = started_with_limit(network, 256 << 10);
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    let begun = network.now();
    network.finish(service.put("/value", vec![7; 600_000]));
    assert!(network.now() - begun < 3 * SECOND, "{:?}", network.now() - begun);
}

#[test]
fn a_short_tick_does_not_shorten_the_time_for_a_repair() {
    for (round_trip_ms, megabits) in [(300, 100), (20, 5)] {
        let mut network = Network { queue: SECOND / 100, ..Network::new(round_trip_ms, megabits) };
        for at in 0..3 {
            let config = Config::founding(ClusterId::named("orders"), number(at), NUMBERS);
            let config = config.tick_interval(SECOND / 100).heartbeat_ticks(10).election_ticks(50);
            network.start(at, config.frame_bytes_max(64 << 10).build().unwrap()).unwrap();
        }
        let follower = (network.settle() + 1) % 3;
        let service = Service::new(network.host(follower).client());
        network.finish(service.put("/value", ""));
        drop(service.put("/value", vec![7; 1_000_000]));
        network.run_for(30 * SECOND);
        network.bytes_to = [0; 3];
        network.finish(service.put("/value", ""));
        network.run_for(5 * SECOND);
        assert!(network.bytes_to.iter().all(|&bytes| bytes < 100_000), "{:?}", network.bytes_to);
    }
}

#[test]
fn reordered_messages_are_not_sent_again() {
    let mut network = started(Network::new(250, 30_000));
    let follower = (network.settle() + 1) % 3;
    let service = Service::new(network.host(follower).client());
    network.finish(service.put("/value", ""));
    network.jitter = SECOND / 1_000;
    let writes: Vec<_> = (0..100).map(|_| service.put("/value", vec![7; 20_000])).collect();
    writes.into_iter().for_each(|write| network.finish(write));
    assert!(network.bytes_to.iter().all(|&bytes| bytes < 3_000_000), "{:?}", network.bytes_to);
}

#[test]
fn a_member_catches_up_under_load_through_a_short_queue() {
    let mut network = started(Network::new(250, 20));
    let leader = network.settle();
    let away = (leader + 1) % 3;
    let service = Service::new(network.host(leader).client());
    let load = |network: &mut Network, seconds: u32| {
        for _ in 0..10 * seconds {
            drop(service.put("/value", vec![7; 30_000]));
            network.run_for(SECOND / 10);
        }
    };
    network.isolated = Some(away);
    load(&mut network, 15);
    network.isolated = None;
    network.bytes_to = [0; 3];
    load(&mut network, 15);
    assert!(network.is_ready_voter(away));
    // It needs 9 MB.
    assert!(network.bytes_to[away] < 25_000_000, "{:?}", network.bytes_to);
}

#[test]
fn the_held_appends_of_a_dead_leader_do_not_restart_the_election_timeout() {
    let mut network = Network::new(250, 100);
    for at in 0..3 {
        let config = Config::founding(ClusterId::named("orders"), number(at), NUMBERS);
        network.start(at, config.frame_bytes_max(1_200).build().unwrap()).unwrap();
    }
    let leader = network.settle();
    let service = Service::new(network.host(leader).client());
    network.finish(service.put("/value", ""));
    network.loses_one_in = Some(10);
    for _ in 0..4 {
        drop(service.put("/value", vec![7; 20_000]));
        network.run_for(SECOND / 20);
    }
    network.loses_one_in = None;
    network.hosts[leader] = None;
    let stopped_at = network.now();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    network.wait(|network| others.into_iter().find(|&at| network.host(at).node().is_leader()));
    assert!(network.now() - stopped_at < 2 * SECOND, "{:?}", network.now() - stopped_at);
}

#[test]
fn a_release_that_arrives_after_its_timeout_does_not_end_a_later_permission_to_stop() {
    let mut network = started(Network::new(10, 100));
    let leader = network.settle();
    let follower = (leader + 1) % 3;
    assert!(network.may_stop(follower));
    network.hosts[follower] = None;
    network.start(follower, founder("orders", follower)).unwrap();
    network.settle();
    network.wait(|network| network.host(follower).probes().health().ready.ok());
    network.isolated = Some(follower);
    network.run_for(12 * SECOND);
    network.isolated = None;
    network.settle();
    assert!(network.may_stop(follower));
    for (from, to, bytes) in std::mem::take(&mut network.stopped) {
        network.host(to).step(number(from), bytes);
    }
    network.run_for(SECOND);
    assert!(!network.may_stop(leader));
}

/// Returns a network without data, and a configuration with which the first server restores it.
fn after_loss_of_all_disks() -> (Network, Config) {
    let mut network = started(Network::new(0, 1_000));
    let leader = network.settle();
    let backup: Vec<Bytes> = network.host(leader).node().image().chunks().collect();
    (0..3).for_each(|at| network.wipe(at));
    let config = Config::restoring(ClusterId::named("restored"), number(0), NUMBERS, backup);
    (network, config.build().unwrap())
}

#[test]
fn a_server_that_still_has_the_backup_heals_instead_of_restoring_it_again() {
    let (mut network, restoring) = after_loss_of_all_disks();
    network.start(0, restoring.clone()).unwrap();
    (1..3).for_each(|at| network.start(at, founder("restored", at)).unwrap());
    network.settle();
    network.finish(Service::new(network.host(1).client()).put("/new", "x"));
    for _ in 0..2 {
        network.wipe(0);
        network.start(0, restoring.clone()).unwrap();
        network.settle();
        network.hosts[0] = None;
        network.start(0, restoring.clone()).unwrap();
        network.settle();
        assert!(network.host(0).node().view().stat(&"/new".parse().unwrap()).unwrap().is_some());
    }
}

/// Otherwise the first server could lose its disk, and serve the backup again with the late one.
#[test]
fn a_restored_cluster_waits_for_all_servers() {
    let (mut network, restoring) = after_loss_of_all_disks();
    network.start(0, restoring).unwrap();
    network.start(1, founder("restored", 1)).unwrap();
    network.run_for(20 * SECOND);
    assert_eq!(network.host(0).node().status().members.len(), 2);
    assert!(network.host(0).node().status().check_ready().is_err());
    network.start(2, founder("restored", 2)).unwrap();
    network.settle();
}

#[test]
fn a_server_that_loses_its_disk_while_it_is_added_joins_the_restored_cluster() {
    let (mut network, restoring) = after_loss_of_all_disks();
    network.one_way = SECOND / 8;
    network.start(0, restoring).unwrap();
    (1..3).for_each(|at| network.start(at, founder("restored", at)).unwrap());
    network.wait(|network| network.host(0).node().status().members.get(&number(1)).map(drop));
    network.wipe(1);
    network.start(1, founder("restored", 1)).unwrap();
    network.settle();
}

#[test]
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
    network.isolated = Some(0);
    network.start(0, sole_founder.clone()).unwrap();
    network.wait(|network| network.host(0).node().status().check_ready().ok());
    network.isolated = None;
    network.wait(|network| network.ended.clone());
    let error = network.start(0, sole_founder).unwrap_err();
    assert!(error.to_string().contains("second cluster"), "{error}");
}
