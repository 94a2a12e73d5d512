//! Tests of write tokens, the order of the run loop, and the messages that may be sent before a
//! write is durable (docs/design/run-loop.md).
//!
//! A write is *out* until its token is returned. Most tests drive one node by hand, so that they
//! can leave writes out.

use super::*;
use crate::core::wire::Body;

/// Returns the only founder of a cluster, before its first drain.
fn single() -> (Node, Disk) {
    let mut disk = Disk::new(1);
    let config = Config::founding(ClusterId::named("test"), id(1), [id(1)]);
    let config = config.found_at_once(true).build();
    let node = Node::open(config.expect("valid"), disk.open()).expect("opens");
    (node, disk)
}

fn drain(node: &mut Node, disk: &mut Disk) -> Vec<Output> {
    let mut outputs = Vec::new();
    while let Some(ready) = node.ready() {
        if let Some((write, token)) = ready.write {
            disk.persist(&write);
            node.confirm_and_take(token).expect("its own token");
        }
        outputs.extend(ready.outputs);
    }
    outputs
}

/// Persists writes until `stop` matches one, which stays pending.
fn drain_until(
    node: &mut Node,
    disk: &mut Disk,
    stop: impl Fn(&Write) -> bool,
) -> Option<(Write, Token)> {
    while let Some(ready) = node.ready() {
        if let Some((write, token)) = ready.write {
            if stop(&write) {
                return Some((write, token));
            }
            disk.persist(&write);
            node.confirm_and_take(token).expect("its own token");
        }
    }
    None
}

/// Ticks the node until it has long been the leader. The next tick is at `100 * TICK`.
fn lead(node: &mut Node, disk: &mut Disk) {
    drain(node, disk);
    for n in 1..100 {
        node.tick(Now { mono: TICK * n, wall_ms: 0 }).expect("drained");
        drain(node, disk);
    }
    assert!(node.is_leader());
}

/// Returns a pending write and its token.
fn write_out(node: &mut Node) -> (Write, Token) {
    node.submit(plain(create("/a"))).expect("taken");
    loop {
        if let Some(write) = node.ready().expect("something to write").write {
            return write;
        }
    }
}

/// Starts a leader's next term, and returns the pending barrier write.
fn barrier_out(node: &mut Node, disk: &mut Disk) -> (Write, Token) {
    for n in 1.. {
        // The bootstrap snapshot has term 1, so a higher term is that of the first election.
        let votes = |write: &Write| write.hard_state.is_some_and(|it| it.term > 1);
        if let Some(barrier) = drain_until(node, disk, votes) {
            return barrier;
        }
        node.tick(Now { mono: TICK * n, wall_ms: 0 }).expect("drained");
    }
    unreachable!("it campaigns")
}

#[test]
fn inputs_are_refused_while_a_barrier_is_out() {
    let (mut node, mut disk) = single();
    let (write, token) = barrier_out(&mut node, &mut disk);
    assert!(node.is_blocked());
    let now = Now { mono: Duration::from_secs(60), wall_ms: 0 };
    let ticks = node.clock.tick;
    node.tick(now).unwrap();
    assert_eq!(node.clock.tick, ticks);
    assert!(matches!(node.step(id(2), Bytes::new()), Err(StepError::Misuse(Misuse::WriteOut))));
    let request = plain(create("/b"));
    assert_eq!(node.submit(request.clone()), Err(SubmitError::Misuse(Misuse::WriteOut)));
    assert!(node.ready().is_none(), "nothing comes out before the token is back");
    disk.persist(&write);
    node.confirm_and_take(token).expect("its own token");
    drain(&mut node, &mut disk);
    node.submit(request).expect("taken");
    let outputs = drain(&mut node, &mut disk);
    assert!(matches!(outputs[..], [Output::Reply { result: Ok(Some(_)), .. }]));
}

#[test]
fn with_plain_entries_pending_the_node_continues_and_answers_in_order() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let mut out = VecDeque::new();
    for path in ["/a", "/b", "/c"] {
        node.submit(plain(create(path))).expect("taken");
        while let Some(ready) = node.ready() {
            assert!(ready.outputs.is_empty(), "answered before it is durable");
            out.extend(ready.write);
        }
    }
    // A leader proposes only while fewer than two writes are out.
    assert_eq!(out.len(), 2, "the third waits for room, to share an entry with what comes");
    node.tick(Now { mono: TICK * 100, wall_ms: 0 }).expect("drained");
    let mut replies = 0;
    while let Some((write, token)) = out.pop_front() {
        disk.persist(&write);
        node.confirm_and_take(token).expect("the oldest");
        while let Some(ready) = node.ready() {
            replies += ready.outputs.len();
            out.extend(ready.write);
        }
    }
    assert_eq!(replies, 3);
    let restored = disk.entries.len();
    // Index 1 is the bootstrap snapshot, which is not an entry.
    assert_eq!(restored as u64, node.status().applied - 1, "all that was answered is on the disk");
}

/// Neither requests nor ticks wait while a node writes a snapshot of its own state.
#[test]
fn bytes_of_its_own_snapshot_delay_nothing() {
    // The chunks of 512 bytes make a snapshot take several ticks.
    let limits = Limits { snapshot_log_bytes: 20_000, ..snapshots::small() };
    let mut disk = Disk::new(1);
    let config = Config::founding(ClusterId::named("test"), id(1), [id(1)])
        .limits(limits)
        .found_at_once(true);
    let mut node = Node::open(config.build().expect("valid"), disk.open()).expect("opens");
    lead(&mut node, &mut disk);
    // Write more than `snapshot_log_bytes` without a tick, so that the next tick begins a snapshot.
    for n in 0..400 {
        node.submit(plain(create(&format!("/n{n:0>50}")))).expect("taken");
        drain(&mut node, &mut disk);
    }
    let mut mono = TICK * 100;
    let mut tick = |node: &mut Node| {
        mono += TICK;
        node.tick(Now { mono, wall_ms: 0 }).expect("not blocked");
    };
    tick(&mut node);
    let stages = |write: &Write| !write.snapshot.is_empty();
    let staged = drain_until(&mut node, &mut disk, stages).expect("it is due");
    let finish = |step: &SnapshotWrite| matches!(step, SnapshotWrite::Finish { .. });
    assert!(!staged.0.snapshot.iter().any(finish), "it takes more than a tick");
    let mut out = VecDeque::from([staged]);
    node.submit(plain(create("/meanwhile"))).expect("taken");
    for _ in 0..5 {
        while let Some(ready) = node.ready() {
            assert!(ready.outputs.is_empty(), "answered before it is durable");
            out.extend(ready.write);
        }
        tick(&mut node);
    }
    // `bytes` counts the writes with parts of the snapshot. The other write has the entry.
    let bytes = out.iter().filter(|(write, _)| stages(write)).count();
    assert_eq!((bytes, out.len()), (1, 2), "the entry goes out behind it, and no more of it");
    for (write, token) in out {
        disk.persist(&write);
        node.confirm_and_take(token).expect("in order");
    }
    assert_eq!(drain(&mut node, &mut disk).len(), 1, "/meanwhile is answered");
    let ends = |write: &Write| write.snapshot.iter().any(finish);
    let (write, token) = loop {
        tick(&mut node);
        if let Some(last) = drain_until(&mut node, &mut disk, ends) {
            break last;
        }
    };
    assert!(write.compact_to.is_some(), "the log is cut for it");
    assert!(!node.is_blocked(), "heartbeats continue during its several fsyncs");
    disk.persist(&write);
    node.confirm_and_take(token).expect("its own token");
    assert!(disk.snapshot.is_some());
}

/// The member never runs long enough to write a snapshot at the usual rate. It can compact its log
/// only because snapshots are written faster shortly after a start.
#[test]
fn a_member_that_is_restarted_again_and_again_shortens_its_log() {
    let mut disk = Disk::new(1);
    let open = |disk: &mut Disk| {
        let limits = Limits { snapshot_log_bytes: 20_000, ..snapshots::small() };
        let config = Config::founding(ClusterId::named("test"), id(1), [id(1)])
            .limits(limits)
            .found_at_once(true);
        Node::open(config.build().expect("valid"), disk.open()).expect("opens")
    };
    let mut node = open(&mut disk);
    lead(&mut node, &mut disk);
    for n in 0..400 {
        node.submit(plain(create(&format!("/n{n:0>50}")))).expect("taken");
        drain(&mut node, &mut disk);
    }
    // No tick has passed since these writes, so no snapshot has begun.
    let before = disk.entries.len();
    for _ in 0..3 {
        node = open(&mut disk);
        drain(&mut node, &mut disk);
        // Each boot ends after four ticks as the leader.
        let mut led = 0;
        for n in 1.. {
            node.tick(Now { mono: TICK * n, wall_ms: 0 }).expect("drained");
            drain(&mut node, &mut disk);
            led += u32::from(node.is_leader());
            if led == 4 {
                break;
            }
        }
    }
    assert!(disk.entries.len() < before / 2, "{} of {before} are left", disk.entries.len());
}

#[test]
fn a_token_out_of_order_ends_the_node() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let (_, first) = write_out(&mut node);
    let (_, second) = write_out(&mut node);
    assert_eq!(node.confirm_and_take(second).err(), Some(Misuse::ForeignToken));
    // The misuse has spent the second token without confirming its write, which counts as dropping
    // it.
    assert_eq!(node.confirm_and_take(first).err(), None);
    assert!(node.ready().is_some_and(|ready| ready.messages.is_empty() && ready.write.is_none()));
    assert_eq!(node.ended(), Some(&Ended::TokenDropped));
}

/// Heartbeats from a leader whose disk hangs would prevent the election of a healthy one.
#[test]
fn a_node_waits_for_a_disk_that_takes_an_election_timeout() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let hung = write_out(cluster.node(leader));
    for n in 1..=10 {
        while let Some(ready) = cluster.node(leader).ready() {
            assert!(ready.write.is_none());
        }
        let now = Now { mono: cluster.now + TICK * n, wall_ms: 0 };
        cluster.node(leader).tick(now).expect("not blocked yet");
    }
    assert!(cluster.nodes[&leader].is_blocked());
    let now = Now { mono: cluster.now + TICK * 11, wall_ms: 0 };
    let ticks = cluster.node(leader).clock.tick;
    cluster.node(leader).tick(now).unwrap();
    assert_eq!(cluster.node(leader).clock.tick, ticks);
    assert!(cluster.node(leader).ready().is_none());
    cluster.disks.get_mut(&leader).expect("a disk").persist(&hung.0);
    cluster.node(leader).confirm_and_take(hung.1).expect("its own token");
    assert!(!cluster.nodes[&leader].is_blocked());
    // The loop above has discarded the first append. The followers hold the next one for a whole
    // tick, in case the first was only overtaken, so the repair takes several ticks.
    cluster.now += TICK * 10;
    cluster.run(3);
    assert!(cluster.exists(leader, "/a"));
}

#[test]
fn a_dropped_token_ends_the_node() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let (_, token) = write_out(&mut node);
    drop(token);
    let request = plain(create("/b"));
    assert_eq!(node.submit(request), Err(SubmitError::Misuse(Misuse::TokenDropped)));
    assert_eq!(node.tick(Now { mono: TICK, wall_ms: 0 }), Err(Misuse::TokenDropped));
    let ready = node.ready().expect("the pending request is answered");
    assert!(ready.messages.is_empty() && ready.write.is_none());
    assert!(matches!(
        ready.outputs[..],
        [Output::Reply { result: Err(RequestError::Unknown(Unknown::NodeEnded)), .. }]
    ));
    assert_eq!(node.ended(), Some(&Ended::TokenDropped));
}

#[test]
fn the_token_of_another_member_is_refused() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let mut other_disk = Disk::new(2);
    let config = Config::founding(ClusterId::named("other"), id(2), [id(2)]).found_at_once(true);
    let mut other = Node::open(config.build().expect("valid"), other_disk.open()).expect("opens");
    lead(&mut other, &mut other_disk);
    // Both nodes have taken the same steps, so their pending writes have the same number.
    let (_, _own_token) = write_out(&mut node);
    let (_, foreign_token) = write_out(&mut other);
    assert_eq!(node.confirm_and_take(foreign_token).err(), Some(Misuse::ForeignToken));
}

#[test]
fn the_token_of_an_earlier_boot_is_refused() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let (write, token) = write_out(&mut node);
    disk.persist(&write);
    // The same node, in a later boot.
    let config = Config::founding(ClusterId::named("test"), id(1), [id(1)]).build();
    let mut reopened = Node::open(config.expect("valid"), disk.open()).expect("opens");
    assert_eq!(reopened.confirm_and_take(token).err(), Some(Misuse::ForeignToken));
}

#[test]
fn a_failed_write_ends_the_node_and_leaves_requests_unknown() {
    let (mut node, mut disk) = single();
    lead(&mut node, &mut disk);
    let (_, token) = write_out(&mut node);
    node.failed(token, "fsync: input/output error");
    let ready = node.ready().expect("the pending request is answered");
    let Output::Reply { result: Err(error), .. } = &ready.outputs[0] else { panic!("a reply") };
    assert!(error.outcome_unknown());
    assert!(ready.messages.is_empty() && ready.write.is_none());
    let ended = node.ended().expect("ended").to_string();
    assert!(ended.contains("input/output error"), "{ended}");
    let refused = node.submit(plain(create("/b")));
    assert!(matches!(refused, Err(SubmitError::Ended(_))));
}

/// A single voter wins a term within one turn. It must send nothing from that term before it is
/// durable, or a learner could keep an entry that the voter loses.
#[test]
fn a_new_term_releases_nothing_before_it_is_durable() {
    let mut cluster = Cluster::elected(1);
    cluster.join(2);
    cluster.submit(id(1), Request::AddLearner(id(2)));
    cluster.run(5);
    assert_eq!(cluster.nodes[&id(2)].status().role, Role::Learner);
    cluster.restart(id(1));
    let mut term = cluster.nodes[&id(1)].status().term;
    let mut elections = 0;
    for _ in 0..60 {
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 0 };
        cluster.node(id(1)).tick(now).expect("drained");
        while let Some(ready) = cluster.node(id(1)).ready() {
            let hard_state = ready.write.as_ref().and_then(|(write, _)| write.hard_state);
            if hard_state.is_some_and(|it| it.term > term) {
                elections += 1;
                for message in &ready.messages {
                    let frame = Frame::decode(&message.bytes, usize::MAX).expect("ours");
                    assert!(!matches!(frame.body, Body::Raft(_)), "left too early: {frame:?}");
                }
            }
            if let Some((write, token)) = ready.write {
                cluster.disks.get_mut(&id(1)).expect("a disk").persist(&write);
                cluster.node(id(1)).confirm_and_take(token).expect("its own token");
            }
        }
        term = cluster.nodes[&id(1)].status().term;
    }
    assert_eq!(elections, 1);
}

/// `Write::takes` decides whether a later write can be merged into this one, which needs
/// consecutive indexes. The index after `u64::MAX` must not wrap around to 0.
#[test]
fn a_write_that_is_not_handed_out_is_not_joined_to_another() {
    let write = |index| {
        let entry = LogEntry::new(index, 1, crate::core::wire::EntryKind::Normal, Bytes::new());
        Write { entries: vec![entry], ..Write::default() }
    };
    assert!(write(1).takes(&write(2)));
    assert!(!write(u64::MAX).takes(&write(0)));
}

/// Returns a single member with an entry to apply and a command to propose.
fn between_two_entries(cluster: &mut Cluster) -> &mut Node {
    let node = cluster.node(id(1));
    node.submit(plain(create("/a"))).expect("taken");
    let (_, token) = node.ready().and_then(|it| it.write).expect("its entry");
    node.confirm_and_take(token).expect("its own");
    node.submit(plain(create("/b"))).expect("taken");
    node
}

#[test]
fn the_next_entry_goes_to_the_disk_before_the_last_one_is_applied() {
    let mut cluster = Cluster::elected(1);
    // `ready_ahead` may pass a write to its callback before it applies the committed entries.
    let (node, mut early) = (between_two_entries(&mut cluster), None);
    let ready = node.ready_ahead(Some(&mut |it| early = it.write)).expect("an answer");
    let (write, token) = early.expect("it went ahead");
    assert_eq!((write.entries.len(), ready.outputs.len()), (1, 1));
    assert!(node.ready().is_none(), "the second answer waits for its write");
    node.confirm_and_take(token).expect("its own");
    assert_eq!(node.ready().expect("an answer").outputs.len(), 1);
}

/// A caller may submit a new request as soon as it has a response, and a node refuses requests
/// behind a barrier.
#[test]
fn a_barrier_never_precedes_a_response() {
    let mut cluster = Cluster::elected(1);
    let (node, mut early) = (between_two_entries(&mut cluster), None);
    // Discarding a snapshot makes the next write a barrier.
    node.disk.next.snapshot.push(SnapshotWrite::Discard);
    let ready = node.ready_ahead(Some(&mut |it| early = it.write)).expect("an answer");
    assert!(early.is_none() && ready.outputs.len() == 1 && !node.is_blocked());
}
