//! A fleet of UDP relays, each with one thread, one socket and one event loop of its own.
//!
//! The relays elect a leader, which publishes a route with fenced writes. They take turns under a
//! lock, mirror the routes and each other's presence, and announce themselves under a lease. All of
//! that is written twice behind one trait: on the sans-IO `Node`, and on a `Host`.

mod on_host;
mod on_node;
mod scenario;

use std::{
    collections::BTreeMap,
    hash::BuildHasher,
    net::{SocketAddr, UdpSocket},
    path::{Path as Directory, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::{Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use quorate::{Bytes, ClusterId, Config, NodeId};

#[test]
fn relays_on_bare_nodes_survive_crashes_pauses_and_partitions() -> Result {
    scenario::run_scenario(run_relay::<on_node::OnNode>)
}

#[test]
#[ignore = "slow"]
fn relays_on_hosts_survive_crashes_pauses_and_partitions() -> Result {
    scenario::run_scenario(run_relay::<on_host::OnHost>)
}

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TTL: Duration = Duration::from_secs(3);
const LEASE_TTL: Duration = Duration::from_secs(2);
const DATAGRAM_BYTES: usize = 1_200;

/// What a relay needs from coordination. No method blocks, except on the disk.
trait Coordination: Sized {
    fn open(config: Config, directory: &Directory, waker: Waker) -> Result<Self>;
    fn receive(&mut self, from: NodeId, bytes: Bytes) -> Result;
    /// Does all pending work, and returns how long the loop may sleep.
    fn drive(&mut self, send: &mut dyn FnMut(NodeId, Bytes)) -> Result<Duration>;
    /// The copy of `/fleet`.
    fn value(&self, path: &str) -> Option<Bytes>;
    fn leader_token(&self) -> Option<u64>;
    fn put_as_leader(&mut self, path: &str, value: String) -> Result;
    /// Joins the queue of the lock, unless this relay is in it.
    fn request_lock(&mut self);
    fn lock_token(&self) -> Option<u64>;
    /// Writes under the lock, and releases it.
    fn put_and_unlock(&mut self, path: &str, value: String) -> Result;
}

fn random() -> u64 {
    std::hash::RandomState::new().hash_one(0)
}

/// Wakes a relay with an empty datagram.
struct Bell(UdpSocket);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(&[]);
    }
}

/// The scenario's controls of one relay, and what the relay shows of itself.
#[derive(Default)]
struct Panel {
    crash: AtomicBool,
    freeze: AtomicBool,
    cut_off: AtomicBool,
    seen: Mutex<Seen>,
}

#[derive(Clone, Debug, Default)]
struct Seen {
    leader_token: Option<u64>,
    route: Option<u64>,
    turns_under_lock: u64,
    own_turns: u64,
    relays: Vec<u64>,
}

/// An external system, which panics at a token that is older than one that it has seen.
#[derive(Default)]
struct Fenced(AtomicU64);

impl Fenced {
    fn check(&self, token: impl Fn() -> Option<u64>) -> Option<u64> {
        let highest = self.0.load(SeqCst);
        let token = token()?;
        assert!(token >= highest, "{token} is held after {highest}");
        self.0.fetch_max(token, SeqCst);
        Some(token)
    }
}

struct Fleet {
    root: PathBuf,
    sockets: BTreeMap<NodeId, UdpSocket>,
    leadership: Fenced,
    lock: Fenced,
}

fn run_relay<C: Coordination>(id: NodeId, fleet: &Fleet, panel: &Panel) -> Result {
    let socket = &fleet.sockets[&id];
    let addresses: BTreeMap<NodeId, SocketAddr> =
        fleet.sockets.iter().map(|(&id, socket)| (id, socket.local_addr().unwrap())).collect();
    let config = Config::founding(ClusterId::named("relays"), id, addresses.keys().copied());
    let config = config.found_at_once(true).frame_bytes_max(DATAGRAM_BYTES).build()?;
    let bell = UdpSocket::bind("127.0.0.1:0")?;
    bell.connect(addresses[&id])?;
    let mut cluster =
        C::open(config, &fleet.root.join(id.to_string()), Arc::new(Bell(bell)).into())?;
    let mut send = |to: NodeId, bytes: Bytes| {
        if !panel.cut_off.load(SeqCst) && !random().is_multiple_of(50) {
            let _ = socket.send_to(&bytes, addresses[&to]);
        }
    };
    let (mut buffer, mut own_turns) = ([0; DATAGRAM_BYTES], 0);
    let (mut publish_at, mut lock_at) = (Instant::now(), Instant::now());
    while !panel.crash.load(SeqCst) {
        while panel.freeze.load(SeqCst) {
            thread::sleep(Duration::from_millis(10));
        }
        let number =
            |cluster: &C, path| str::from_utf8(&cluster.value(path)?).ok()?.parse::<u64>().ok();
        let leader_token = fleet.leadership.check(|| cluster.leader_token());
        if let Some(token) = leader_token.filter(|_| publish_at <= Instant::now()) {
            cluster.put_as_leader("/fleet/route", token.to_string())?;
            publish_at = Instant::now() + Duration::from_millis(100);
        }
        let turns_under_lock = number(&cluster, "/fleet/turns").unwrap_or(0);
        if fleet.lock.check(|| cluster.lock_token()).is_some() {
            cluster.put_and_unlock("/fleet/turns", (turns_under_lock + 1).to_string())?;
            own_turns += 1;
            lock_at = Instant::now() + Duration::from_millis(100);
        } else if lock_at <= Instant::now() && cluster.value("/fleet/route").is_some() {
            cluster.request_lock();
        }
        let relays =
            (1..=3).filter(|it| cluster.value(&format!("/fleet/relays/{it}")).is_some()).collect();
        let route = number(&cluster, "/fleet/route");
        let before = std::mem::replace(
            &mut *panel.seen.lock().unwrap(),
            Seen { leader_token, route, turns_under_lock, own_turns, relays },
        );
        assert!(route >= before.route, "a former leader has written the route");
        assert!(
            turns_under_lock >= before.turns_under_lock,
            "a former holder has written the count"
        );

        let timeout = cluster.drive(&mut send)?;
        socket.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        socket.set_nonblocking(timeout.is_zero())?;
        while let Ok((length, source)) = socket.recv_from(&mut buffer) {
            let from = addresses.iter().find(|(_, address)| **address == source);
            if let Some((&from, _)) = from.filter(|_| !panel.cut_off.load(SeqCst)) {
                cluster.receive(from, Bytes::copy_from_slice(&buffer[..length]))?;
            }
            socket.set_nonblocking(true)?;
        }
    }
    Ok(())
}
