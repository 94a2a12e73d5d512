//! Tests of a remote client while the member processes are killed, paused and partitioned.
//!
//! The client runs in the test's process. It reaches each member through a `Link`, a proxy that can
//! hold back or cut its traffic. Only one member has a fault at a time, so a quorum always remains.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread,
    time::Duration,
};

#[cfg(target_os = "linux")]
use quorate::tree::{Detail, Filter, Watch};
use quorate::{
    Consistency, Path,
    client::{Client, LeaseState, Session},
    tree::{CreateMode, List},
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::{example::executable, length, ports, random::XorShift, wait};

use crate::{
    member::{Output, Process, Start, seed},
    proxy::{Link, Wire},
};

/// Three members in processes of their own.
struct Cluster {
    /// Declared before the data directory, so that the processes are killed before it is deleted.
    members: Vec<Option<Process>>,
    program: PathBuf,
    data: TempDir,
    listen: Vec<String>,
    /// The addresses at which members and clients reach each member.
    peers: String,
    /// The number of processes that have been started. Each labels its output with its number.
    lives: u64,
    /// The channel for the members' output, which these tests do not read.
    said: (Sender<Output>, Receiver<Output>),
}

impl Cluster {
    /// Starts members that connect to each other through these links.
    fn start(listen: Vec<String>, wires: &[Link]) -> Self {
        let peers = (1..).zip(wires).map(|(id, it)| format!("{id}={}", it.address));
        let peers = peers.collect::<Vec<_>>().join(",");
        let (program, data) = (executable("member"), tempfile::tempdir().expect("a directory"));
        let (lives, members, said) = (0, vec![None, None, None], channel());
        let mut cluster = Self { program, data, listen, peers, lives, members, said };
        (0..3).for_each(|it| cluster.begin(it));
        cluster
    }

    /// Starts or restarts the member with this index.
    fn begin(&mut self, member: usize) {
        self.lives += 1;
        self.members[member] = Some(Process::start(Start {
            executable: &self.program,
            member,
            life: self.lives,
            listen: &self.listen[member],
            peers: &self.peers,
            data: self.data.path(),
            // The members get no options for authentication.
            trust: &[],
            said: self.said.0.clone(),
        }));
    }

    fn pid(&self, member: usize) -> Pid {
        Pid::from_child(&self.members[member].as_ref().expect("it runs").child)
    }
}

#[test]
#[ignore = "slow"]
fn a_remote_client_loses_nothing_while_members_are_killed_stopped_and_partitioned() {
    let mut random = XorShift(seed());
    let listen = ports::addresses::<3>().to_vec();
    let wires: Vec<Link> = listen.iter().map(|it| Link::to(it)).collect();
    let mut cluster = Cluster::start(listen, &wires);

    let client = Client::connect(wires.iter().map(|it| &it.address)).start().unwrap();
    let session = client.open_session(wait::NEVER).wait().unwrap();
    let path = |text: &str| text.parse::<Path>().unwrap();
    session.create(&path("/q"), "", CreateMode::Persistent).wait().unwrap();
    let service = quorate::Service::with_ttl(client.clone(), wait::NEVER);
    let lock = service.lock("/lock").acquire().wait().unwrap();
    // Setting this ends the writer.
    let over = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    let writer = {
        let session = session.clone();
        let over = Arc::clone(&over);
        let written = Arc::clone(&written);
        thread::spawn(move || write(&session, &over, &written))
    };
    let count = || written.load(Ordering::Acquire);
    let wait_for_write = || {
        let before = count();
        wait::until("a write", || count() > before || writer.is_finished());
        assert!(!writer.is_finished(), "a write has failed");
    };
    for round in 0..round_count() {
        let victim = random.index(3);
        let away = Duration::from_millis(500 + random.index(2_500) as u64);
        // The rounds take turns to kill the victim, to pause it, and to hold back or cut its link.
        match round % 3 {
            0 => {
                drop(cluster.members[victim].take());
                thread::sleep(away);
                cluster.begin(victim);
            }
            1 => {
                let pid = cluster.pid(victim);
                kill_process(pid, Signal::STOP).unwrap();
                thread::sleep(away);
                kill_process(pid, Signal::CONT).unwrap();
            }
            _ => {
                wires[victim].set(if away.as_millis().is_multiple_of(2) {
                    Wire::Held
                } else {
                    Wire::Cut
                });
                thread::sleep(away);
                wires[victim].set(Wire::Open);
            }
        }
        // Gives the member time to rejoin, so that most faults hit a whole cluster.
        thread::sleep(Duration::from_millis(1_500));
        wait_for_write();
        assert!(session.state() != LeaseState::Lost, "round {round}: a majority was there");
    }
    while count() <= count_min() {
        wait_for_write();
    }
    over.store(true, Ordering::Release);
    writer.join().unwrap();
    let listed = client.list(List::of(path("/q")), Consistency::Linearizable).wait().unwrap();
    assert_eq!(listed.stat.children, count());
    assert!(lock.term().is_held());
}

/// One client watches large znodes, and then stops reading from its socket. The benchmark `remote`
/// checks that this does not slow down the writes.
#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn a_client_that_never_reads_costs_its_member_little_and_others_nothing() {
    let listen = ports::addresses::<3>().to_vec();
    let wires: Vec<Link> = listen.iter().map(|it| Link::to(it)).collect();
    let stalled = Link::to(&listen[0]);
    let cluster = Cluster::start(listen, &wires);
    // Returns the resident memory of a member in MiB.
    let resident = |member| {
        let status = format!("/proc/{}/status", cluster.pid(member).as_raw_nonzero());
        let status = std::fs::read_to_string(status).unwrap();
        let line = status.lines().find_map(|it| it.strip_prefix("VmRSS:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
    };

    // Both clients know only one address, so that they connect to the same member.
    let others = Client::connect([&wires[0].address]).start().unwrap();
    let session = others.open_session(wait::NEVER).wait().unwrap();
    let path = |text: &str| text.parse::<Path>().unwrap();
    session.create(&path("/big"), "", CreateMode::Persistent).wait().unwrap();
    let reader = Client::connect([&stalled.address]).start().unwrap();
    // Each event has the new data, and the credit of 1,024 covers all writes.
    let watch = Watch { detail: Detail::After, ..Watch::of(Filter::Node(path("/big")), 1024) };
    let watcher = reader.watch_with(watch).wait().unwrap();
    stalled.set(Wire::Held);
    for number in 0..write_count() {
        session.set(&path("/big"), vec![number as u8; BIG], None).wait().unwrap();
    }
    let sizes = [0, 1, 2].map(resident);
    println!("resident, MiB: {sizes:?}");
    // The other members have the same data, so the difference is what the stalled client costs. A
    // member queues at most 32 MiB of events for a client, and the bound is twice that. Only a full
    // run writes more than the bound.
    assert!(sizes[0] < sizes[1].max(sizes[2]) + 64, "MiB: {sizes:?}");
    assert!(matches!(session.state(), LeaseState::Held { .. }));
    stalled.set(Wire::Open);
    drop(watcher);
    assert!(reader.exists(&path("/big"), Consistency::Linearizable).wait().unwrap().is_some());
}

/// Creates znodes one at a time until `over` is set, and counts them. The sequence number in each
/// name would reveal a write that was lost or applied twice. The simulator checks how long each
/// write may take.
fn write(session: &Session, over: &AtomicBool, written: &AtomicU64) {
    let prefix = Path::sequential_prefix("/q/n-").expect("a valid prefix");
    while !over.load(Ordering::Acquire) {
        let count = written.load(Ordering::Acquire);
        let data = count.to_string();
        let made = session.create_sequential(prefix.clone(), data, CreateMode::Persistent);
        let made = made.wait().expect("a session's write is done once, whoever is gone");
        assert_eq!(made.path().expect("it was made").as_str(), format!("/q/n-{count:010}"));
        written.store(count + 1, Ordering::Release);
    }
}

/// Three rounds cover every kind of fault.
fn round_count() -> usize {
    length::pick(3, 9)
}

/// The number of writes that a run must exceed.
fn count_min() -> u64 {
    length::pick(50, 1_000)
}

/// At full length, more data in total than a member may buffer for one client.
#[cfg(target_os = "linux")]
fn write_count() -> usize {
    length::pick(40, 300)
}

/// The size of each write to `/big`, in bytes.
#[cfg(target_os = "linux")]
const BIG: usize = 500_000;
