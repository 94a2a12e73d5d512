//! Cuts the power of three members at once, at arbitrary times. No acknowledged write may be lost
//! or applied twice.
//!
//! The test fails without fsync: `MemoryFs` tracks unsynced data, and a crash keeps either none of
//! it or a random subset with torn sectors.
//!
//! The members are bare `Node`s with a `Wal` each, on virtual time. A *step* is one attempt to
//! drain a node. The power fails after a random number of steps, so it can fail between any two
//! outputs. Each seed goes through five rounds of a start, a check, writes and a power cut.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path as FsPath,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    ClusterId, Config, NodeId, Now, Path,
    internal::{Fault, Fs, Keep, MemoryFs},
    node::{Node, Output, Request, Seq, Ticket, Token, Write},
    options::Limits,
    tree::{CreateMode, Identities, List, Op, Outcome, PathPrefix, Secret, SessionId, Txn},
    wal::{Wal, WalOptions},
};
use testkit::{length, random::XorShift};

/// The number of ticks after its start during which a member writes snapshots at a higher rate
/// (`STARTUP_ELECTIONS` in `src/core/node/snapshot`). Later, a snapshot of this test takes several
/// ticks.
const OPENING_TICKS: u64 = 100;

struct Member {
    fs: MemoryFs,
    running: Option<(Node, Wal)>,
    /// The writes that are not yet durable, oldest first, each with the token that reports it to
    /// the node.
    out: VecDeque<(Write, Token)>,
}

/// The behaviour of fsync.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Disks {
    /// It completes immediately.
    Prompt,
    /// It completes later, for several writes at once.
    Behind,
    /// It does nothing.
    Lying,
}

struct Cluster {
    /// The source of all random choices.
    draw: XorShift,
    members: BTreeMap<NodeId, Member>,
    /// The frames in transit, each with its sender and its recipient.
    network: VecDeque<(NodeId, NodeId, Bytes)>,
    now: Duration,
    outputs: Vec<(NodeId, Output)>,
    /// The number of steps until the power fails. `u64::MAX` keeps it on.
    steps_left: u64,
    /// The number of starts of any member, which gives each boot its own entropy.
    boots: u64,
    disks: Disks,
    /// The number of writes that shared an fsync with the previous write.
    shared: u64,
    /// The number of writes with snapshot data that had further writes queued behind them. It shows
    /// that a run has covered snapshots on a slow disk.
    staged_behind: u64,
}

fn ids() -> [NodeId; 3] {
    [1, 2, 3].map(|id| NodeId::new(id).expect("not 0"))
}

impl Cluster {
    fn new(seed: u64, disks: Disks) -> Self {
        let member = || Member { fs: MemoryFs::new(), running: None, out: VecDeque::new() };
        Self {
            // The multiplier spreads small seeds over all bits, and the state must not be 0.
            draw: XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            members: ids().map(|id| (id, member())).into(),
            network: VecDeque::new(),
            now: Duration::from_secs(1),
            outputs: Vec::new(),
            steps_left: u64::MAX,
            boots: 0,
            disks,
            shared: 0,
            staged_behind: 0,
        }
    }

    fn start_all(&mut self) {
        for id in ids() {
            self.boots += 1;
            let mut entropy = [0; 32];
            entropy[..8].copy_from_slice(&self.boots.to_le_bytes());
            let mut options = WalOptions::default();
            options.entropy = Some(entropy);
            options.segment_bytes = 64 << 10;
            let member = self.members.get_mut(&id).expect("a member");
            let fs: Arc<dyn Fs> = Arc::new(member.fs.clone());
            let cluster = ClusterId::named("power-cut");
            let (wal, restored) =
                quorate::internal::open_wal(fs, FsPath::new("/data"), cluster, id, options)
                    .expect("opens");
            let mut limits = Limits::default();
            // About twenty of the test's writes then make a snapshot due.
            limits.snapshot_log_bytes = 20 << 10;
            // A snapshot then takes several ticks, during which the state changes.
            limits.snapshot_chunk_bytes = 512;
            let config =
                Config::founding(cluster, id, ids()).found_at_once(true).limits(limits).build();
            let node = Node::open(config.expect("valid"), restored).expect("opens");
            member.running = Some((node, wal));
        }
    }

    /// Stops all members. Each disk keeps none, all or a random part of its unsynced data.
    fn cut_power(&mut self) {
        self.network.clear();
        for (n, member) in self.members.values_mut().enumerate() {
            member.running = None;
            member.out.clear();
            let keep = match self.draw.below(3) {
                0 => Keep::Nothing,
                1 => Keep::Everything,
                _ => Keep::Random { seed: self.draw.below(1 << 40) + n as u64 },
            };
            member.fs.crash(keep);
        }
    }

    /// Counts a step, and returns whether the power has failed.
    fn count_step(&mut self) -> bool {
        self.steps_left = self.steps_left.saturating_sub(1);
        self.steps_left == 0
    }

    /// Collects the writes, outputs and frames of a member, until it has no more or the power
    /// fails.
    fn drain(&mut self, id: NodeId) {
        // Now and then the disk skips its turn, so that writes queue up.
        if self.disks == Disks::Behind && self.draw.below(3) > 0 {
            self.write(id);
        }
        loop {
            if self.count_step() {
                return;
            }
            let member = self.members.get_mut(&id).expect("a member");
            let Some((node, _)) = member.running.as_mut() else {
                return;
            };
            let Some(ready) = node.ready() else {
                // A blocked node has further output only once its pending writes are durable.
                if !node.is_blocked() {
                    return;
                }
                self.write(id);
                continue;
            };
            member.out.extend(ready.write);
            self.outputs.extend(ready.outputs.into_iter().map(|output| (id, output)));
            self.network.extend(ready.messages.into_iter().map(|it| (id, it.to, it.bytes)));
            if self.disks != Disks::Behind {
                self.write(id);
            }
        }
    }

    /// Makes the pending writes durable, with one fsync if possible.
    fn write(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("a member");
        let Some((node, wal)) = member.running.as_mut() else {
            return;
        };
        while let Some((mut write, token)) = member.out.pop_front() {
            self.staged_behind += u64::from(!write.snapshot.is_empty() && !member.out.is_empty());
            let mut tokens = vec![token];
            while member.out.front().is_some_and(|(next, _)| write.takes(next)) {
                let (next, token) = member.out.pop_front().expect("there is one");
                write.append(next);
                tokens.push(token);
                self.shared += 1;
            }
            wal.persist(&write).expect("the disk works");
            for token in tokens {
                node.confirm(token).expect("its own token, in order");
            }
        }
        // A chore is a maintenance task of the log, which a host would run in the background.
        while let Some(chore) = wal.chore() {
            wal.chore_done(chore.run()).expect("the disk works");
        }
    }

    /// Delivers messages until none is left or the power fails, without letting time pass.
    fn settle(&mut self) {
        for id in ids() {
            self.drain(id);
        }
        while self.steps_left > 0 {
            let Some((from, to, bytes)) = self.network.pop_front() else {
                break;
            };
            if let Some((node, _)) = self.members.get_mut(&to).and_then(|it| it.running.as_mut()) {
                let _ = node.step(from, bytes);
            }
            self.drain(to);
        }
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.settle();
            self.now += Duration::from_millis(50);
            for id in ids() {
                if self.steps_left == 0 {
                    return;
                }
                let now = Now { mono: self.now, wall_ms: 1 };
                self.node(id).tick(now).expect("drained");
                self.drain(id);
            }
            self.settle();
        }
    }

    /// Runs until a member leads, for at most 20 s, and returns that member.
    fn elect(&mut self) -> NodeId {
        for _ in 0..400 {
            self.run(1);
            if let Some(leader) = ids().into_iter().find(|&id| self.node(id).is_leader()) {
                self.run(2);
                return leader;
            }
        }
        panic!("no leader");
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        &mut self.members.get_mut(&id).expect("a member").running.as_mut().expect("runs").0
    }
}

/// Creates sequential znodes in one session, each exactly once, until the power fails. Returns the
/// acknowledged paths, and the number of submitted writes.
fn write_until_power_loss(
    cluster: &mut Cluster,
    at: NodeId,
    session: SessionId,
    prefix: &PathPrefix,
) -> (BTreeSet<String>, u64) {
    let mut waiting: BTreeMap<Ticket, u64> = BTreeMap::new();
    let (mut acknowledged, mut seq) = (BTreeSet::new(), 0);
    if cluster.disks == Disks::Lying {
        for member in cluster.members.values() {
            // From the next fsync on, all of them report success and persist nothing.
            member.fs.arm(&[Fault::LieSync(1)]);
        }
    }
    cluster.steps_left = 50 + cluster.draw.below(1_500);
    while cluster.steps_left > 0 {
        for _ in 0..cluster.draw.below(6) {
            seq += 1;
            // No two writes have the same value, so `check` can see one that was applied twice. The
            // padding to 1,000 bytes makes the tree, and thus its snapshots, large.
            let value = format!("{:1000}", format!("{}{seq}", prefix.as_str()));
            let create = Op::Create {
                path: prefix.clone(),
                data: value.into(),
                mode: CreateMode::PersistentSequential,
                acl: None,
            };
            // The session's first attachment has epoch 1. With `acked: 0`, this client never tells
            // the cluster that it has received a response.
            let place = Seq { session, epoch: 1, seq, acked: 0 };
            let request = Request::SessionTxn { seq: place, txn: Txn::new(create) };
            let ticket = cluster.node(at).submit(request).expect("taken");
            waiting.insert(ticket, seq);
        }
        // Time passes after one batch in four, so that several batches fall between two ticks.
        if cluster.draw.below(4) == 0 {
            cluster.run(1)
        } else {
            cluster.settle()
        }
        let outputs = std::mem::take(&mut cluster.outputs);
        for (_, output) in outputs.into_iter().filter(|it| it.0 == at) {
            if let Output::Reply { ticket, result, .. } = output {
                assert!(waiting.remove(&ticket).is_some(), "each is answered once");
                match result {
                    Ok(Some(Outcome::Created { path, .. })) => {
                        acknowledged.insert(path.to_string());
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    cluster.outputs.clear();
    (acknowledged, seq)
}

/// Runs the five rounds of one seed. Returns the number of acknowledged writes, and
/// `Cluster::staged_behind`.
fn power_cuts(seed: u64, disks: Disks) -> Result<(usize, u64), String> {
    let mut cluster = Cluster::new(seed, disks);
    let mut acknowledged = BTreeSet::new();
    let mut submitted = 0;
    for round in 0..5 {
        cluster.start_all();
        cluster.steps_left = u64::MAX;
        let leader = cluster.elect();
        check(&mut cluster, &acknowledged, submitted)?;
        if round % 2 == 1 {
            // Every other round waits, so that the power also fails in the middle of a snapshot
            // that is spread over several ticks.
            cluster.run(OPENING_TICKS);
        }
        let at = ids()[cluster.draw.below(3) as usize];
        let secret = Secret::from_bytes([round + 1; 16]);
        let ttl = Duration::from_secs(3_600);
        let open = Request::OpenSession { secret, ttl, identities: Identities::none() };
        let open = cluster.node(at).submit(open).expect("taken");
        cluster.run(3);
        let session = cluster.outputs.drain(..).find_map(|(_, output)| match output {
            Output::Session { ticket, result } if ticket == open => result.ok(),
            _ => None,
        });
        let session = session.unwrap_or_else(|| panic!("a session at {at}, led by {leader}"));
        let prefix = Path::sequential_prefix(&format!("/r{round}-")).expect("valid");
        let (more, count) = write_until_power_loss(&mut cluster, at, session.session, &prefix);
        acknowledged.extend(more);
        submitted += count;
        cluster.cut_power();
    }
    cluster.start_all();
    cluster.steps_left = u64::MAX;
    cluster.elect();
    check(&mut cluster, &acknowledged, submitted)?;
    assert_eq!(cluster.shared > 0, disks == Disks::Behind);
    Ok((acknowledged.len(), cluster.staged_behind))
}

/// Checks that every acknowledged znode is on every member, that the members agree, and that no
/// write was applied twice.
fn check(
    cluster: &mut Cluster,
    acknowledged: &BTreeSet<String>,
    submitted: u64,
) -> Result<(), String> {
    // These ticks let every member catch up and apply the committed log.
    cluster.run(5);
    let mut names = Vec::new();
    for id in ids() {
        let view = cluster.node(id).view();
        let mut list = List::of(Path::root()).with_data();
        let (mut all, mut values) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let page = view.list(&list).expect("the root");
            for child in page.children {
                if !values.insert(child.data.expect("the list asks for values")) {
                    return Err(format!("{} repeats a write on member {id}", child.name));
                }
                all.insert(format!("/{}", child.name));
            }
            let Some(resume) = page.resume else { break };
            list = list.after(resume);
        }
        if let Some(lost) = acknowledged.iter().find(|path| !all.contains(*path)) {
            return Err(format!("{lost} was acknowledged and is not on member {id}"));
        }
        if all.len() as u64 > submitted {
            return Err(format!("{} nodes of {submitted} creations", all.len()));
        }
        names.push(all);
    }
    match names.windows(2).all(|pair| pair[0] == pair[1]) {
        true => Ok(()),
        false => Err("the members disagree".into()),
    }
}

#[test]
fn nothing_acknowledged_is_lost_when_the_power_fails() {
    let seeds = length::pick(2, 30);
    for disks in [Disks::Prompt, Disks::Behind] {
        let (mut acknowledged, mut staged_behind) = (0, 0);
        for seed in 1..=seeds {
            match power_cuts(seed, disks) {
                Ok((count, behind)) => {
                    acknowledged += count;
                    staged_behind += behind;
                }
                Err(why) => panic!("{disks:?}, seed {seed}: {why}"),
            }
        }
        // Only a run of full length is sure to queue writes behind snapshot data.
        if length::is_full() {
            assert_eq!(staged_behind > 10, disks == Disks::Behind, "{staged_behind}");
        }
        let expected = length::pick(20, 2_000);
        assert!(acknowledged > expected, "the power fails in the middle of work: {acknowledged}");
    }
}

/// Tests the harness itself. If fsync does nothing, acknowledged writes must be lost, or the
/// members must refuse to open their stores.
#[test]
fn an_fsync_that_does_nothing_is_detected() {
    let lost = (1..=10).filter(|&seed| {
        let run = std::panic::catch_unwind(|| power_cuts(seed, Disks::Lying));
        !matches!(run, Ok(Ok(_)))
    });
    // One seed may be lucky, because a crash can also keep all unsynced data.
    assert!(lost.count() >= 9);
}
