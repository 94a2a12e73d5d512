//! Damaged tails that were cut off the log and may have been acknowledged (docs/design/storage.md,
//! "Rules").
//!
//! The runs of 300 ticks exceed the 100 ticks without a leader after which the member reports
//! `Waiting::CutTail`.

use super::*;

/// Crashes a member, and removes its last entry as the recovery of a damaged log would.
fn cut(cluster: &mut Cluster, member: NodeId) {
    cluster.kill(member);
    let disk = cluster.disks.get_mut(&member).expect("a disk");
    disk.entries.pop();
    let left = disk.entries.last().expect("more than one").index;
    // The commit index must not lie beyond the end of the log.
    if let Some(hard_state) = &mut disk.hard_state {
        hard_state.commit = hard_state.commit.min(left);
    }
    disk.tail_cut = true;
}

fn waiting(cluster: &Cluster, member: NodeId) -> Option<Waiting> {
    cluster.nodes[&member].status().waiting
}

/// Storage rule S5.
#[test]
fn a_single_voter_waits_for_its_operator_to_accept_a_cut_tail() {
    let mut cluster = Cluster::elected(1);
    for n in 0..5 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    let term = cluster.nodes[&id(1)].status().term;
    cut(&mut cluster, id(1));
    cluster.start(id(1));
    cluster.run(300);
    assert_eq!(cluster.leader(), None, "it may have acknowledged what is gone");
    assert_eq!(waiting(&cluster, id(1)), Some(Waiting::CutTail));
    cluster.accept_cut_tail = true;
    cluster.restart(id(1));
    cluster.elect();
    assert_eq!(waiting(&cluster, id(1)), None);
    assert!(cluster.exists(id(1), "/n3") && !cluster.exists(id(1), "/n4"));
    cluster.write(id(1), create("/on")).expect("it goes on");
    // The lost batch may have held a vote, so the member skips terms.
    assert!(cluster.nodes[&id(1)].status().term > term + 1, "whatever it voted is behind it");
    // The option is needed for only one start.
    cluster.accept_cut_tail = false;
    cluster.restart(id(1));
    cluster.elect();
    assert!(cluster.exists(id(1), "/on"));
}

/// Storage rule S5.
#[test]
fn a_majority_of_cut_tails_is_reported_and_a_minority_catches_up() {
    let mut cluster = Cluster::elected(3);
    for n in 0..5 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    cluster.run(2);
    cut(&mut cluster, id(1));
    cluster.start(id(1));
    assert_eq!(waiting(&cluster, id(1)), Some(Waiting::CatchUp));
    cluster.elect();
    cluster.write(id(2), create("/more")).expect("two are enough");
    cluster.run(300);
    assert_eq!(waiting(&cluster, id(1)), None, "the others have it");
    for n in 5..9 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    cluster.run(2);
    // All members crash, and two of them lose their last entry, so no quorum may vote.
    for member in 1..=3 {
        cluster.kill(id(member));
    }
    for member in 1..=2 {
        cut(&mut cluster, id(member));
    }
    for member in 1..=3 {
        cluster.start(id(member));
    }
    cluster.run(300);
    assert_eq!(cluster.leader(), None);
    for member in 1..=2 {
        assert_eq!(waiting(&cluster, id(member)), Some(Waiting::CutTail));
    }
    // With the intact member 3, one accepted tail makes a quorum.
    cluster.accept_cut_tail = true;
    cluster.restart(id(1));
    cluster.elect();
    cluster.accept_cut_tail = false;
    cluster.write(id(1), create("/more-2")).expect("two are enough");
    cluster.run(300);
    assert_eq!(waiting(&cluster, id(2)), None, "there is somebody to catch up with");
    cluster.write(id(2), create("/on")).expect("it goes on");
}

/// The member skips terms when it accepts a cut tail, and a disk may return any term. If the sum
/// wrapped around, the member could vote again in a past term.
///
/// Storage rule S5.
#[test]
fn no_term_is_left_behind_where_there_is_none_after_it() {
    let mut cluster = Cluster::elected(1);
    cut(&mut cluster, id(1));
    cluster.accept_cut_tail = true;
    let disk = cluster.disks.get_mut(&id(1)).expect("a disk");
    disk.hard_state = disk.hard_state.map(|it| HardState::new(u64::MAX - 1, it.vote, it.commit));
    let restored = disk.open();
    let refused = Node::open(cluster.config(id(1)), restored).map(drop);
    assert!(matches!(refused, Err(OpenError::Log { .. })), "{refused:?}");
}

#[test]
fn a_learner_with_a_cut_tail_resumes_once_it_has_caught_up() {
    let mut cluster = Cluster::elected(1);
    cluster.join(2);
    cluster.change(id(1), Request::AddLearner(id(2))).expect("added");
    cluster.run(20);
    for n in 0..3 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    cluster.run(2);
    cut(&mut cluster, id(2));
    cluster.start(id(2));
    assert_eq!(waiting(&cluster, id(2)), Some(Waiting::CatchUp));
    cluster.run(300);
    assert_eq!(waiting(&cluster, id(2)), None);
    assert!(cluster.exists(id(2), "/n2"));
}
