//! Tests etcd's watch guarantees (ordered, unique, reliable, atomic, resumable and bookmarkable)
//! under message loss, leader changes and snapshot installation.
//!
//! Each test builds a `FaultRun` with its own seed, and checks one guarantee against the history of
//! a member.
//!
//! The cluster is that of `snapshots`: three members whose log is so short that a partition causes
//! a snapshot. The thresholds at the end of each test only ensure that the run has exercised the
//! guarantee.

use std::{cell::Cell, num::NonZeroU32};

use testkit::random::SplitMix;

use super::*;
use crate::base::{
    id::Zxid,
    op::{Detail, Event, Filter},
};

/// A client that follows a watch from member to member.
struct Reader {
    at: NodeId,
    watch: WatchId,
    filter: Filter,
    /// The number of its member's outputs that it has processed.
    seen: usize,
    /// The received transactions, in order. Progress notifications have no events.
    delivered: Vec<(u64, Vec<Event>)>,
    /// The length of `delivered` at each time that it resumed.
    resumed: Vec<usize>,
}

impl Reader {
    fn new(cluster: &mut Cluster, at: NodeId, filter: Filter) -> Self {
        let watch = Self::arm(cluster, at, &filter, None);
        let (seen, delivered, resumed) = (cluster.outputs[&at].len(), Vec::new(), Vec::new());
        Self { at, watch, filter, seen, delivered, resumed }
    }

    /// Registers a watch with little credit, so that it often lags, and frequent progress
    /// notifications.
    fn arm(cluster: &mut Cluster, at: NodeId, filter: &Filter, from: Option<Zxid>) -> WatchId {
        let progress_ticks = NonZeroU32::new(3);
        let watch = Watch { from, progress_ticks, ..Watch::of(filter.clone(), 10) };
        cluster.node(at).watch(watch).expect("what it has seen is applied and retained").id
    }

    /// Returns the zxid of the last received transaction or progress notification.
    fn last(&self) -> Zxid {
        Zxid::new(self.delivered.last().map_or(0, |delivered| delivered.0))
    }

    /// Processes the new outputs, and returns credit.
    fn take(&mut self, cluster: &mut Cluster) {
        let outputs = cluster.outputs[&self.at][self.seen..].iter();
        let new: Vec<_> = outputs
            .filter_map(|output| match output {
                Output::Events { watch, zxid, events } if *watch == self.watch => {
                    assert!(!events.is_empty());
                    Some((zxid.as_u64(), events.clone()))
                }
                Output::Progress { watch, zxid } if *watch == self.watch => {
                    Some((zxid.as_u64(), Vec::new()))
                }
                Output::WatchEnded { watch, cause } if *watch == self.watch => panic!("{cause:?}"),
                _ => None,
            })
            .collect();
        self.seen = cluster.outputs[&self.at].len();
        // A progress notification uses one credit, like an event.
        let taken = new.iter().map(|(_, events)| events.len().max(1) as u32).sum();
        self.delivered.extend(new);
        if cluster.nodes.contains_key(&self.at) && taken > 0 {
            cluster.node(self.at).credit(self.watch, taken);
        }
    }

    /// Resumes on another member, once that member has applied the last received transaction.
    fn resume(&mut self, cluster: &mut Cluster, at: NodeId) {
        let from = self.last();
        for _ in 0..400 {
            if cluster.nodes[&at].status().zxid >= from {
                break;
            }
            cluster.run(1);
        }
        (self.at, self.seen) = (at, cluster.outputs[&at].len());
        self.watch = Self::arm(cluster, at, &self.filter, Some(from));
        self.resumed.push(self.delivered.len());
    }
}

/// The events that readers received during faults, and the actual history.
struct FaultRun {
    readers: Vec<Reader>,
    /// The events of each transaction, from a member's history.
    truth: Vec<(u64, Vec<Event>)>,
    /// The number of progress notifications that the readers received.
    progress: usize,
}

impl FaultRun {
    /// Runs three cycles of four faults: message loss, a crash of the leader, a partition that ends
    /// with a snapshot, and a reader that leaves and resumes.
    fn new(seed: u64) -> Self {
        let mut cluster = super::snapshots::cluster();
        let mut random = SplitMix(seed);
        let filters = || {
            let path = |text: &str| text.parse().expect("valid");
            [Filter::Subtree(path("/")), Filter::Subtree(path("/a")), Filter::Children(path("/a"))]
        };
        cluster.write(id(1), create("/a")).expect("written");
        cluster.run(2);
        let start = cluster.nodes[&id(1)].status().zxid;
        let arm = |(n, filter): (u64, _)| Reader::new(&mut cluster, id(n % 3 + 1), filter);
        let mut readers: Vec<Reader> = (0..).zip(filters()).map(arm).collect();
        let mut terms = cluster.nodes[&id(1)].status().term;
        // These count the received snapshots, and the crashes that have led to a later term.
        let (mut installs, mut leaders) = (0, 0);
        for round in 0..12 {
            match round % 4 {
                0 => Self::lose_some(&mut cluster, &mut random, &mut readers),
                1 => {
                    let at = cluster.elect();
                    Self::kill(&mut cluster, at, &mut random, &mut readers);
                    let term = cluster.nodes.values().map(|it| it.status().term).max();
                    leaders += u64::from(term.expect("there are nodes") > terms);
                    terms = term.expect("there are nodes");
                }
                2 => installs += Self::cut_off(&mut cluster, &mut random, &mut readers),
                _ => {
                    let at = random.below(3) as usize;
                    let reader = &mut readers[at];
                    cluster.node(reader.at).unwatch(reader.watch);
                    for _ in 0..10 {
                        Self::write(&mut cluster, &mut random, None);
                        cluster.run(1);
                    }
                    reader.resume(&mut cluster, id(random.below(3) + 1));
                }
            }
            Self::calm(&mut cluster, &mut readers);
        }
        assert!(installs > 0 && leaders > 0, "{installs} snapshots, {leaders} other leaders");
        cluster.assert_agreement();
        let changes = cluster.nodes[&id(1)].namespace.history_after(start).expect("retained");
        let mut truth: Vec<(u64, Vec<Event>)> = Vec::new();
        for event in changes.filter_map(|change| change.event(Detail::Path)) {
            match truth.last_mut().filter(|last| last.0 == event.zxid.as_u64()) {
                Some(last) => last.1.push(event),
                None => truth.push((event.zxid.as_u64(), vec![event])),
            }
        }
        let delivered = readers.iter().flat_map(|reader| &reader.delivered);
        let progress = delivered.filter(|delivered| delivered.1.is_empty()).count();
        assert!(truth.len() > 100, "{}", truth.len());
        Self { readers, truth, progress }
    }

    /// Returns the events that a reader should have received.
    fn expected(&self, reader: &Reader) -> Vec<(u64, Vec<Event>)> {
        let matching = |(zxid, events): &(u64, Vec<Event>)| {
            let events = events.iter().filter(|it| reader.filter.matches(it)).cloned();
            (*zxid, events.collect::<Vec<_>>())
        };
        self.truth.iter().map(matching).filter(|it| !it.1.is_empty()).collect()
    }

    /// Loses a quarter of all frames for 20 ticks.
    fn lose_some(cluster: &mut Cluster, random: &mut SplitMix, readers: &mut [Reader]) {
        let draws = Cell::new(random.next_u64());
        cluster.lose = Box::new(move |_| {
            let mut random = SplitMix(draws.get());
            draws.set(random.next_u64());
            random.below(4) == 0
        });
        for _ in 0..20 {
            Self::write(cluster, random, None);
            cluster.run(1);
            readers.iter_mut().for_each(|reader| reader.take(cluster));
        }
    }

    /// Kills the leader. Its readers move to other members before it restarts.
    fn kill(cluster: &mut Cluster, at: NodeId, random: &mut SplitMix, readers: &mut [Reader]) {
        for _ in 0..5 {
            Self::write(cluster, random, None);
        }
        cluster.settle();
        readers.iter_mut().for_each(|reader| reader.take(cluster));
        cluster.kill(at);
        let other = cluster.elect();
        for _ in 0..10 {
            Self::write(cluster, random, Some(at));
            cluster.run(1);
        }
        // The missed events are delivered from the history.
        for reader in readers.iter_mut().filter(|reader| reader.at == at) {
            reader.resume(cluster, other);
        }
        cluster.start(at);
    }

    /// Partitions a member for longer than the log retains entries. Its watches stay active.
    /// Returns the number of snapshots that it has begun to receive.
    fn cut_off(cluster: &mut Cluster, random: &mut SplitMix, readers: &mut [Reader]) -> usize {
        let leader = cluster.elect();
        let cut = readers.iter().map(|reader| reader.at).find(|at| *at != leader);
        let Some(cut) = cut else {
            return 0;
        };
        cluster.lose = Box::new(move |frame| frame.to == cut || frame.from == cut);
        for _ in 0..80 {
            Self::write(cluster, random, Some(cut));
            cluster.settle();
        }
        readers.iter_mut().for_each(|reader| reader.take(cluster));
        let begun = cluster.disks[&cut].begun;
        Self::calm(cluster, readers);
        cluster.disks[&cut].begun - begun
    }

    /// Ends the faults, and lets the members and the readers catch up.
    fn calm(cluster: &mut Cluster, readers: &mut [Reader]) {
        cluster.lose = Box::new(|_| false);
        for _ in 0..30 {
            cluster.run(1);
            readers.iter_mut().for_each(|reader| reader.take(cluster));
        }
    }

    /// Submits a random transaction to a random member other than `but`, without waiting. It may
    /// fail.
    fn write(cluster: &mut Cluster, random: &mut SplitMix, but: Option<NodeId>) {
        let at = loop {
            let at = id(random.below(3) + 1);
            if Some(at) != but && cluster.nodes.contains_key(&at) {
                break at;
            }
        };
        let n = random.below(6);
        let path = |text: String| text.parse::<crate::Path>().expect("valid");
        let made = |prefix: &str| create_as(prefix, CreateMode::PersistentSequential);
        let set = |text: &str| Op::Set {
            path: path(text.into()),
            data: Bytes::from_static(b"y"),
            version: None,
        };
        let make = |text: String| Op::Create {
            path: path(text).into(),
            data: Bytes::new(),
            mode: CreateMode::Persistent,
            acl: None,
        };
        // The transactions have one or several events, inside and outside `/a`, so that the three
        // filters select different events.
        let txn = match random.below(5) {
            0 => made("/a/s-"),
            1 => made("/other-"),
            2 => Txn::all([set("/a"), make(format!("/a/n{n}")), set("/")]),
            3 => Txn::all([set("/a"), Op::DeleteTree { path: path(format!("/a/n{n}")) }]),
            _ => make(format!("/a/n{n}/x{}", random.next_u64())).into(),
        };
        let _ = cluster.node(at).submit(plain(txn));
    }
}

/// Transactions are delivered in order, and so are the events within each.
#[test]
fn ordered() {
    let storm = FaultRun::new(1);
    for reader in &storm.readers {
        for pair in reader.delivered.windows(2) {
            // Only a progress notification may share its zxid with a neighbor.
            let marks = pair[0].1.is_empty() || pair[1].1.is_empty();
            assert!(pair[0].0 < pair[1].0 || (marks && pair[0].0 == pair[1].0), "{pair:?}");
        }
        for (zxid, events) in &reader.delivered {
            let truth = storm.truth.iter().find(|it| it.0 == *zxid);
            let mut truth = truth.into_iter().flat_map(|it| &it.1);
            assert!(events.iter().all(|event| truth.any(|it| it == event)), "{zxid}: {events:?}");
        }
    }
}

/// No event is delivered twice, even when the reader moves.
#[test]
fn unique() {
    let storm = FaultRun::new(2);
    for reader in &storm.readers {
        let all: Vec<_> = reader.delivered.iter().flat_map(|it| &it.1).collect();
        let key = |event: &Event| (event.zxid, event.path.to_string(), format!("{:?}", event.kind));
        let once: std::collections::BTreeSet<_> = all.iter().map(|event| key(event)).collect();
        assert_eq!(all.len(), once.len());
    }
}

/// No event between the first and the last is skipped.
#[test]
fn reliable() {
    let storm = FaultRun::new(3);
    for reader in &storm.readers {
        let delivered = reader.delivered.iter().flat_map(|it| &it.1);
        let expected = storm.expected(reader);
        let expected = expected.iter().flat_map(|it| &it.1);
        assert!(delivered.eq(expected), "{:?}", reader.filter);
    }
}

/// The events of a transaction are delivered together, or not at all.
#[test]
fn atomic() {
    let storm = FaultRun::new(4);
    let mut several = 0;
    for reader in &storm.readers {
        let expected: BTreeMap<u64, Vec<Event>> = storm.expected(reader).into_iter().collect();
        for (zxid, events) in reader.delivered.iter().filter(|it| !it.1.is_empty()) {
            assert_eq!(Some(events), expected.get(zxid));
            several += usize::from(events.len() > 1);
        }
    }
    assert!(several > 20, "{several}");
}

/// A watch that resumes on another member from its last zxid continues with the next transaction.
#[test]
fn resumable() {
    let storm = FaultRun::new(5);
    let mut resumed = 0;
    for reader in &storm.readers {
        let expected = storm.expected(reader);
        for &at in &reader.resumed {
            let last = reader.delivered[..at].last().map_or(0, |delivered| delivered.0);
            let next = reader.delivered[at..].iter().find(|delivered| !delivered.1.is_empty());
            assert_eq!(next, expected.iter().find(|it| it.0 > last), "after {last}");
            resumed += 1;
        }
    }
    assert!(resumed > 3, "{resumed}");
}

/// A progress notification follows all events up to its zxid, and precedes all later ones.
#[test]
fn bookmarkable() {
    let storm = FaultRun::new(6);
    assert!(storm.progress > 10, "{}", storm.progress);
    for reader in &storm.readers {
        let expected = storm.expected(reader);
        for (at, (zxid, _)) in reader.delivered.iter().enumerate().filter(|it| it.1.1.is_empty()) {
            let before: usize = reader.delivered[..at].iter().map(|it| it.1.len()).sum();
            let up_to = expected.iter().take_while(|it| it.0 <= *zxid);
            assert_eq!(before, up_to.map(|it| it.1.len()).sum::<usize>(), "at {zxid}");
            let later = reader.delivered[at + 1..].iter().filter(|it| !it.1.is_empty());
            assert!(later.into_iter().all(|it| it.0 > *zxid));
        }
    }
}
