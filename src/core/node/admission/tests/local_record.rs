//! The contents of the local record, and the changes of it for which a node must wait.

use prost::Message as _;

use super::*;
use crate::{base::proto, core::node::Restored};

/// Returns the identity of a joiner in the boot with that `counter`.
fn reopen(counter: u64, local_record: Option<Bytes>) -> StoreIdentity {
    // A joiner has neither a backup nor founders. `CHECKSUM` is that of the initial state.
    let mut identity = StoreIdentity::new(id(1), boot(1, counter), CHECKSUM, None, None);
    if let Some(local_record) = local_record {
        identity.restore(local_record).expect("the record is usable");
    }
    identity
}

#[test]
fn a_record_of_another_version_is_refused() {
    let local_record = Fixture::joiner().local_record.expect("a record was written");
    let mut local_record = proto::LocalRecord::decode(local_record).expect("the record is valid");
    local_record.version += 1;
    let result = reopen(2, None).restore(local_record.encode_to_vec().into());
    assert_eq!(result, Err(LocalRecordError::Malformed { version: local_record.version }));
}

#[test]
fn a_store_remembers_its_backup_through_a_boot_without_it() {
    let restored = Fixture::restorer();
    let without_backup = Fixture::open(founding(&[1]), restored.local_record);
    let with_backup = Fixture::open(restoring(), without_backup.local_record);
    assert!(with_backup.admission.identity.is_of_backup());
}

#[test]
fn a_store_that_has_abandoned_its_restore_joins_like_an_empty_one() {
    let own = boot(1, 2);
    let mut restored = Restored::new(own.store, own.boot);
    restored.local = Fixture::restorer().local_record;
    restored.abandon_bootstrap();
    // An empty server refuses the frame of a cluster that has not answered its probes, and probes
    // the sender. One that still counted as restoring a backup would accept the frame. The case has
    // a name, the frames, the expected verdict and the expected actions.
    check(
        || numbered(Fixture::open(joining(), restored.local.clone())),
        vec![("a caller", vec![plain(8, 8, 1)], UNREACHED, "probe 8")],
    );
}

#[test]
fn a_joiner_records_the_time_at_which_it_first_becomes_a_member() {
    let mut empty = Fixture::joiner();
    empty.tick();
    empty.persist();
    assert_eq!(empty.admission.member_since_ms(), 0);

    let mut local_record = empty.local_record;
    let mut times = Vec::new();
    // The fixture's wall clock follows the tick, so the second boot sees a later time.
    for start_tick in [100, 200] {
        let mut member = Fixture::open(joining(), local_record);
        member.node.membership = Membership::founding(&ids(&[1, 2]));
        member.node.tick = start_tick;
        member.tick();
        member.persist();
        times.push(member.admission.member_since_ms());
        local_record = member.local_record;
    }
    assert_ne!(times[0], 0);
    assert_eq!(times[0], times[1]);
}

#[test]
fn a_founder_rejects_a_replaced_store_even_after_a_restart() {
    let hello_of = |store| greeting(2, store, 1, founder_hello());
    let mut fixture = Fixture::founder();
    fixture.receive_all(&[hello_of(2)]);
    // Before the bootstrap, a founder can replace a store that has been silent for an election
    // timeout.
    fixture.pass_elections(1);
    fixture.receive_all(&[hello_of(9)]);
    fixture.persist();

    let mut reopened = Fixture::open(founding(&[1, 2, 3]), fixture.local_record);
    assert_eq!(describe(&reopened.receive_all(&[hello_of(2)])), "reject 2 as Wiped");
}

#[test]
fn the_start_and_the_end_of_a_recovery_are_durable_before_the_node_continues() {
    let mut fixture = Fixture::follower();
    for is_recovering in [true, false] {
        fixture.admission.set_recovering(is_recovering);
        assert!(fixture.admission.needs_barrier());
        fixture.persist();
        assert_eq!(reopen(2, fixture.local_record.clone()).is_recovering(), is_recovering);
    }
}

/// Returns whether a member stops when a peer rejects it for a boot that the member has forgotten,
/// because the local record of that boot was lost with the tail of its log. The store had
/// `boots_before` boots before that one, and has since recovered and restarted.
fn stops_for_boot_in_cut_tail(boots_before: u64) -> bool {
    let mut local_record = None;
    for counter in 1..=boots_before {
        local_record = reopen(counter, local_record).take_local_record();
    }
    let lost = boots_before + 1;
    let mut recovering = reopen(lost + 1, local_record);
    recovering.set_tail_cut();
    recovering.set_recovering(false);

    let mut restarted = reopen(lost + 2, recovering.take_local_record());
    // The store has opened with term 1, no vote and last index 1.
    restarted.set_start(1, 0, 1);
    let known = Some(pin(1, boot(1, lost)));
    restarted.check_rejection(Refusal::RolledBack, known, DurablePromise::default()).is_some()
}

#[test]
fn a_boot_whose_record_was_in_a_cut_tail_is_not_taken_for_that_of_a_copy() {
    // The local record lists only the 16 latest boots.
    for boots_before in [1, 20] {
        assert!(!stops_for_boot_in_cut_tail(boots_before), "after {boots_before} boots");
    }
}

#[test]
fn a_pin_counts_as_durable_only_when_the_record_that_contains_it_is() {
    // Only the first local record, with the learner's pin, becomes durable. The new boot of member
    // 2 is in a second local record, which either is being written or has not been taken yet.
    for is_taken_early in [true, false] {
        let mut fixture = Fixture::follower();
        // Member 2 is not the leader, so the pin of its restart needs no barrier.
        fixture.node.leader = Some(id(3));
        fixture.receive_all(&[plain(4, 4, 1)]);
        fixture.admission.take_local_record().expect("the learner is pinned");

        fixture.receive_all(&[greeting(2, 2, 3, answer_after(boot(2, 2)))]);
        if is_taken_early {
            fixture.admission.take_local_record().expect("the new boot is pinned");
        }
        fixture.admission.local_record_persisted();
        assert!(!fixture.admission.has_pinned(id(2), boot(2, 3)), "{is_taken_early}");
        assert!(fixture.admission.is_unrecorded(id(2)), "{is_taken_early}");
    }
}

#[test]
fn only_the_first_pin_of_a_learner_is_written_in_the_background() {
    let mut fixture = leaderless();
    for (name, frame, needs_barrier) in [
        ("a learner", plain(4, 4, 1), false),
        ("its restart", greeting(4, 4, 2, answer_after(boot(4, 1))), true),
        ("a voter", plain(3, 3, 1), true),
    ] {
        fixture.persist();
        fixture.receive(&frame).0.expect("a member is accepted");
        assert_eq!(fixture.admission.needs_barrier(), needs_barrier, "{name}");
        fixture.persist();
        assert!(fixture.admission.has_pinned(frame.from, frame.incarnation), "{name}");
    }
}

#[test]
fn the_restart_of_a_peer_does_not_lift_the_barrier_of_another_change() {
    let mut fixture = Fixture::follower();
    fixture.node.leader = Some(id(3));
    // Recording a divergence, at any index, needs a barrier.
    fixture.admission.set_diverged_at(7);
    fixture.receive(&greeting(2, 2, 3, answer_after(boot(2, 2)))).0.expect("it has answered");
    assert!(fixture.admission.needs_barrier());
}

/// Members come and go for as long as a cluster runs.
#[test]
fn a_removed_member_leaves_nothing_behind() {
    // The id is distinctive, so that the debug output can be searched for it.
    const REMOVED_ID: u64 = 987_654;
    // The leader reports this boot of the member's store, which is store 8.
    let report = |counter| {
        let pins = vec![pin(REMOVED_ID, boot(8, counter))];
        greeting(2, 2, 2, Hello { pins, ..member_hello(1) })
    };
    let mut fixture = Fixture::follower();
    fixture.node.membership.apply(MembershipChange::AddLearner(id(REMOVED_ID)));
    fixture.receive_all(&[report(1), greeting(REMOVED_ID, 8, 1, member_hello(1)), report(2)]);
    fixture.admission.record_promise(id(REMOVED_ID), DurablePromise { term: 5, vote: 0, index: 0 });
    fixture.persist();

    fixture.admission.forget(&ids(&[REMOVED_ID]));
    assert!(fixture.admission.has_pinned(id(2), boot(2, 2)));
    let state = format!("{:?}", fixture.admission);
    assert!(!state.contains(&REMOVED_ID.to_string()), "{state}");

    fixture.persist();
    let reopened = reopen(2, fixture.local_record);
    assert_eq!(reopened.pinned_members().collect::<BTreeSet<_>>(), ids(&[1, 2]));
}
