//! Directed scenarios for the rules of remote clients (docs/design/remote.md) whose situations
//! random faults rarely produce.
//!
//! They must choose the client's member and delay particular messages, which a `sim::Cluster` does
//! not offer. They therefore turn three [`Host`]s and a [`ClientHost`] by hand, in virtual time.
//! The network only loses, delays, reorders and duplicates messages, as any transport may.
//!
//! A scenario also fails if it cannot arrange its situation.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use quorate::{
    Bytes, Client, ClusterId, Config, Consistency, Host, NodeId, Path, Service,
    client::{Clock, Completion},
    driver::ClientHost,
    sim::Rng,
    store::MemoryStore,
    tree::{CreateMode, Filter, Identities},
};

/// Checks that watch events precede responses across a failover: once a read shows a change, the
/// watcher has the event of that change.
pub(super) fn read_after_missed_event(seed: u64) -> Result<(), String> {
    let mut world = World::start(seed)?;
    let [leader, first, second] = world.roles()?;
    let client = world.client.client();
    let path = znode();

    // The watch belongs to a session, so the next member resumes it only after the session is
    // attached. That takes a commit, which a local read does not need.
    world.reachable = Some(first);
    let session = world.finish("open a session", client.open_session(TTL))?;
    let mut watcher = world.finish("watch", session.watch(Filter::Node(path.clone()), None))?;

    world.reachable = None;
    let create = world.member_client(leader).create(&path, "", CreateMode::Persistent);
    world.finish("create the znode", create)?;
    // The next member must have applied the change, or the read would not show it.
    world.run_for(SETTLING_TIME);
    if watcher.next_timeout(Duration::ZERO).is_some() {
        return Err("not arranged: the watcher was notified before the failover".into());
    }

    world.reachable = Some(second);
    let read = client.exists(&path, Consistency::Local);
    if world.finish("read after the failover", read)?.is_none() {
        return Err("not arranged: the read does not show the new znode".into());
    }
    match watcher.next_timeout(Duration::ZERO) {
        Some(Ok(changes)) if changes.events.iter().any(|event| event.path == path) => Ok(()),
        Some(other) => Err(format!("the watch of {path} has {other:?} instead of its event")),
        None => Err(format!("after a failover, a read shows {path} before its watch event")),
    }
}

/// Checks that a follower loads although the history is replaced meanwhile, and that it says so
/// while a reload keeps it behind its own writes ("Loading a follower").
pub(super) fn load_beside_writes(seed: u64) -> Result<(), String> {
    let mut world = World::start(seed)?;
    let [leader, member, _] = world.roles()?;
    let writer = Service::new(world.member_client(leader));
    for number in 0..40 {
        world.finish("write", writer.put(format!("/tree/{number}"), vec![1; 250_000]))?;
    }
    // Each step replaces the whole history.
    let write_and_step = |world: &mut World| {
        drop(writer.put("/tree/counter", ""));
        for _ in 0..5 {
            drop(writer.put("/elsewhere", vec![2; 1_000_000]));
        }
        world.run_for(4 * LATENCY_MAX);
    };

    world.reachable = Some(member);
    let service = Service::new(world.client.client());
    let mut loading = service.follow_tree("/tree");
    for _ in 0..30 {
        if !loading.is_done() {
            write_and_step(&mut world);
        }
    }
    let followed = loading.try_take().ok_or("a follower is not loaded beside other writes")?;
    let followed = followed.map_err(|error| format!("a load has failed: {error}"))?;
    world.finish("open a session", service.put("/tree/own", "old"))?;

    world.reachable = None;
    for _ in 0..4 {
        write_and_step(&mut world);
    }
    world.reachable = Some(leader);
    world.finish("write after the failover", service.put("/tree/own", "new"))?;
    if followed.error().is_none() && followed.latest()["/tree/own"] != "new" {
        return Err("a follower without an error lacks an acknowledged write".into());
    }
    Ok(())
}

/// Checks that a client keeps its session if an earlier attempt to open it, through another member,
/// commits late (rule 1).
pub(super) fn delay_first_open(seed: u64) -> Result<(), String> {
    let mut world = World::start(seed)?;
    let [leader, first, second] = world.roles()?;
    let client = world.client.client();
    let path = znode();

    world.reachable = Some(first);
    world.finish("connect", client.exists(&path, Consistency::Linearizable))?;

    // The follower forwards the first attempt, which then stays in the network. The follower still
    // hears from the leader, so there is no election that would make the attempt obsolete.
    world.stalled_sender = Some(first);
    let opening = client.open_session(TTL);
    world.run_for(SETTLING_TIME);
    world.reachable = Some(second);
    let session = world.finish("open a session", opening)?;
    if world.session_count(leader) != 1 {
        return Err("not arranged: the first attempt was not delayed".into());
    }

    world.stalled_sender = None;
    world.run_for(SETTLING_TIME);
    let write = session.create(&path, "", CreateMode::Ephemeral);
    world.finish("use the session after the first attempt to open it has arrived", write)?;
    // The first attempt leaves an unused session, which has not expired yet.
    if world.session_count(leader) != 2 {
        return Err("not arranged: the first attempt was not committed".into());
    }
    Ok(())
}

/// Checks that a write is applied once, even if copies of the client's messages reach its member
/// after that has restarted ("Over a message transport").
pub(super) fn repeat_messages_after_restart(seed: u64) -> Result<(), String> {
    let mut world = World::start(seed)?;
    let [leader, member, _] = world.roles()?;
    let client = world.client.client();
    let path = znode();
    let create = world.member_client(leader).create(&path, "", CreateMode::Persistent);
    world.finish("create the znode", create)?;

    // The write has no session, so there is no sequence number that would expose a copy.
    world.reachable = Some(member);
    world.finish("write", client.set(&path, "", None))?;
    let copies = mem::take(&mut world.client_messages);

    // The client stays away, so that the copies are the first connection of the new process, as
    // the originals were of the old one.
    world.reachable = None;
    world.run_for(SETTLING_TIME);
    world.start_member(member)?;
    world.await_ready()?;

    // The copies keep their intervals, so that none acknowledges a response before it is sent.
    let responses = world.responses;
    let first_sent_at = copies.first().ok_or("not arranged: the client has sent nothing")?.due;
    for copy in copies {
        let due = world.now() + (copy.due - first_sent_at);
        world.in_flight.push(Packet { due, ..copy });
    }
    world.run_for(REPLAY_TIME);
    if world.responses == responses {
        return Err("not arranged: the member has not answered the copies".into());
    }

    world.reachable = Some(member);
    let stat = world.finish("read", client.exists(&path, Consistency::Linearizable))?;
    match stat.ok_or("the znode is gone")?.version {
        1 => Ok(()),
        count => Err(format!("one write was applied {count} times, around a restart of {member}")),
    }
}

/// Three members, a remote client, and the network between them.
struct World {
    micros: Arc<AtomicU64>,
    rng: Rng,
    members: BTreeMap<NodeId, Host>,
    /// The disks, which outlive a restart.
    stores: BTreeMap<NodeId, MemoryStore>,
    client: ClientHost,
    in_flight: Vec<Packet>,
    /// The only member that the client can exchange messages with. Other messages are lost.
    reachable: Option<NodeId>,
    /// The member whose messages stay in the network for as long as this is set.
    stalled_sender: Option<NodeId>,
    /// Copies of the client's messages that were not lost.
    client_messages: Vec<Packet>,
    /// The number of messages that members have sent to the client, including lost ones.
    responses: u64,
    /// The replies of the present turns to the client, each with its sender.
    replies: (mpsc::Sender<Reply>, mpsc::Receiver<Reply>),
}

type Reply = (NodeId, Bytes);

#[derive(Clone)]
struct Packet {
    due: Duration,
    from: NodeId,
    to: NodeId,
    bytes: Bytes,
}

impl World {
    /// Starts a cluster, and waits until it serves. The client cannot reach it yet.
    fn start(seed: u64) -> Result<Self, String> {
        let micros = Arc::default();
        let mut rng = Rng::new(seed);
        let mut entropy = Rng::new(rng.next());
        let client = ClientHost::new(cluster_id(), member_ids(), usize::MAX)
            .expect("there are members, and no size limit")
            .simulated(clock(&micros), move || entropy.bytes());
        let mut world = Self {
            micros,
            rng,
            members: BTreeMap::new(),
            stores: BTreeMap::new(),
            client,
            in_flight: Vec::new(),
            reachable: None,
            stalled_sender: None,
            client_messages: Vec::new(),
            responses: 0,
            replies: mpsc::channel(),
        };
        for id in member_ids() {
            world.start_member(id)?;
        }
        world.await_ready()?;
        Ok(world)
    }

    /// Starts a member. If it is running, it crashes first.
    fn start_member(&mut self, id: NodeId) -> Result<(), String> {
        self.members.remove(&id);
        let config = Config::founding(cluster_id(), id, member_ids())
            .found_at_once(true)
            .seed(self.rng.next());
        let mut entropy = Rng::new(self.rng.next());
        let host = Host::builder(config.build().expect("the defaults are valid"))
            .simulated(clock(&self.micros), move || entropy.bytes())
            .open(self.stores.entry(id).or_default().clone())
            .map_err(|error| format!("{id} cannot start: {error}"))?;
        self.members.insert(id, host);
        Ok(())
    }

    fn await_ready(&mut self) -> Result<(), String> {
        let is_ready = |host: &Host| host.node().status().check_ready().is_ok();
        self.run_until(|world| world.members.values().all(is_ready).then_some(()))
            .ok_or_else(|| "not arranged: the members do not become ready".into())
    }

    /// Returns the leader, and then the followers.
    fn roles(&self) -> Result<[NodeId; 3], String> {
        let is_leader = |id: &NodeId| self.members[id].node().is_leader();
        let mut ids = member_ids();
        let position = ids.iter().position(is_leader).ok_or("not arranged: there is no leader")?;
        ids.rotate_left(position);
        Ok(ids)
    }

    fn member_client(&self, id: NodeId) -> Client {
        self.members[&id].client()
    }

    fn session_count(&self, id: NodeId) -> usize {
        self.members[&id].node().status().sessions
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }

    /// Runs until a call has succeeded. `action` names the call in the error.
    fn finish<T>(&mut self, action: &str, mut call: Completion<T>) -> Result<T, String> {
        match self.run_until(|_| call.try_take()) {
            Some(result) => result.map_err(|error| format!("cannot {action}: {error}")),
            None => Err(format!("cannot {action}: no response within {WAIT_MAX:?}")),
        }
    }

    /// Runs until `check` returns a value, for at most [`WAIT_MAX`].
    fn run_until<T>(&mut self, mut check: impl FnMut(&Self) -> Option<T>) -> Option<T> {
        let end = self.now() + WAIT_MAX;
        while self.now() < end {
            if let Some(value) = check(self) {
                return Some(value);
            }
            self.step();
        }
        None
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step();
        }
    }

    /// Advances the clock, delivers the messages that are due, and gives each host a turn.
    fn step(&mut self) {
        self.micros.fetch_add(STEP_MICROS, Ordering::Relaxed);
        for packet in mem::take(&mut self.in_flight) {
            if packet.due > self.now() || self.stalled_sender == Some(packet.from) {
                self.in_flight.push(packet);
            } else {
                self.deliver(packet);
            }
        }

        let mut turns = vec![(client_id(), self.client.turn(self.client.now()))];
        for (&id, host) in &mut self.members {
            turns.push((id, host.turn(host.now())));
        }
        for (from, turn) in turns {
            for message in turn.messages {
                self.send(from, message.to, message.bytes);
            }
        }
        while let Ok((from, bytes)) = self.replies.1.try_recv() {
            self.send(from, client_id(), bytes);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, bytes: Bytes) {
        let due = self.now() + self.rng.between(Duration::ZERO, LATENCY_MAX);
        let packet = Packet { due, from, to, bytes };
        if from == client_id() {
            if self.reachable != Some(to) {
                return;
            }
            self.client_messages.push(packet.clone());
        }
        if to == client_id() {
            self.responses += 1;
            if self.reachable != Some(from) {
                return;
            }
        }
        self.in_flight.push(packet);
    }

    fn deliver(&self, Packet { from, to, bytes, .. }: Packet) {
        if to == client_id() {
            self.client.inbox().deliver(from, bytes);
        } else if from == client_id() {
            let replies = self.replies.0.clone();
            let reply = move |reply| drop(replies.send((to, reply)));
            self.members[&to].inbox().deliver_from_worker(from, Identities::none(), bytes, reply);
        } else {
            self.members[&to].inbox().deliver(from, bytes);
        }
    }
}

fn clock(micros: &Arc<AtomicU64>) -> Clock {
    let micros = Arc::clone(micros);
    Clock::new(move || Duration::from_micros(micros.load(Ordering::Relaxed)))
}

fn cluster_id() -> ClusterId {
    ClusterId::named("remote-scenarios")
}

fn member_ids() -> [NodeId; 3] {
    [1, 2, 3].map(|number| NodeId::new(number).expect("it is not 0"))
}

/// Returns the client's address in the network, which no member has.
fn client_id() -> NodeId {
    NodeId::new(100).expect("it is not 0")
}

fn znode() -> Path {
    "/znode".parse().expect("it is valid")
}

const STEP_MICROS: u64 = 2_000;
const LATENCY_MAX: Duration = Duration::from_millis(5);
/// Long enough for a request to be forwarded, committed and applied on all members.
const SETTLING_TIME: Duration = Duration::from_millis(200);
/// Long enough for the copies of a short connection to arrive, and for their write to commit.
const REPLAY_TIME: Duration = Duration::from_secs(2);
/// Longer than the request timeout, so that a call reports its own error.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Long enough that no session expires during a scenario.
const TTL: Duration = Duration::from_secs(60);
