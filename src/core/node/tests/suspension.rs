//! Tests of the only voter while its anchor's record says that it is idle (docs/design/anchor.md,
//! "Idling"). The test plays the `Member`.

use super::*;
use crate::core::consensus::OfferId;

#[test]
fn only_a_sole_voter_that_has_applied_its_log_confirms_a_suspension() {
    let mut pair = Cluster::elected(2);
    let leader = pair.leader().unwrap();
    assert!(pair.node(leader).suspend().is_none());
    pair.write(leader, create("/served")).unwrap();

    let mut cluster = Cluster::elected(1);
    cluster.submit(id(1), plain(create("/last")));
    // The entry is in the log, but is not applied until its write to the disk is confirmed. The
    // test takes that write from the node, and confirms it by its `token` only after `suspend`.
    let (write, token) = cluster.node(id(1)).ready().unwrap().write.unwrap();
    assert!(cluster.node(id(1)).suspend().is_none());
    cluster.disks.get_mut(&id(1)).unwrap().persist(&write);
    cluster.node(id(1)).confirm_and_take(token).unwrap();
    cluster.settle();
    // `is_complete` means that the state has every committed entry.
    assert!(cluster.node(id(1)).suspend().is_some_and(|state| state.is_complete));
    assert!(cluster.exists(id(1), "/last"));
}

#[test]
fn a_suspended_node_serves_nothing_and_allows_no_quorum_without_itself() {
    let mut cluster = Cluster::elected(1);
    // The *offer* is a number in the record, here arbitrary, that one of two voters can claim in a
    // tie-break. It lets the partner go on alone later.
    let offer = RecordedOffer::Open(OfferId::new(7).unwrap());
    cluster.node(id(1)).set_recorded(Recorded { offer, ..Recorded::default() });
    cluster.run(2);
    assert!(cluster.node(id(1)).suspend().is_some());
    let write = cluster.submit(id(1), plain(create("/late")));
    for learner in [2, 3] {
        cluster.change(id(1), Request::AddLearner(id(learner))).unwrap();
        cluster.join(learner);
        cluster.run(10);
    }

    let second = cluster.submit(id(1), Request::Promote(id(2)));
    cluster.run(10);
    // `None` means that the promotion has no response yet.
    assert_eq!(cluster.changed(id(1), second), None);
    cluster.node(id(1)).allow_partner();
    cluster.run(10);
    assert_eq!(cluster.changed(id(1), second), Some(Ok(())));
    assert!(cluster.node(id(1)).status().partner_can_claim);

    // With a third voter, the other two would be a quorum, so this promotion waits.
    let third = cluster.submit(id(1), Request::Promote(id(3)));
    cluster.node(id(1)).transfer_leader(id(2)).unwrap_err();
    cluster.run(10);
    assert_eq!(cluster.changed(id(1), third), None);
    assert!(cluster.answer(id(1), write).is_none());
    assert_eq!(cluster.node(id(1)).status().waiting, Some(Waiting::Anchor));

    cluster.node(id(1)).unsuspend();
    cluster.run(10);
    assert_eq!(cluster.changed(id(1), third), Some(Ok(())));
    cluster.reply(id(1), write).unwrap();
}

#[test]
fn a_suspended_node_serves_until_its_permit_ends_or_it_is_suspended_again() {
    let mut cluster = Cluster::elected(1);
    assert!(cluster.node(id(1)).suspend().is_some());
    for is_suspended_again in [false, true] {
        let until = cluster.node(id(1)).clock.now.mono + Duration::from_secs(1);
        cluster.node(id(1)).serve_until(until);
        cluster.write(id(1), create(&format!("/served-{is_suspended_again}"))).unwrap();
        if is_suspended_again {
            assert!(cluster.node(id(1)).suspend().is_some());
        } else {
            cluster.run(20);
        }
        let late = cluster.submit(id(1), plain(create(&format!("/late-{is_suspended_again}"))));
        cluster.run(5);
        assert!(cluster.answer(id(1), late).is_none());
    }
}

#[test]
fn a_leader_that_has_seen_a_mark_serves_nothing_and_names_the_anchor() {
    let mut cluster = Cluster::elected(1);
    cluster.node(id(1)).set_recorded(Recorded { is_marked: true, ..Recorded::default() });
    let write = cluster.submit(id(1), plain(create("/late")));
    cluster.run(30);
    assert!(cluster.answer(id(1), write).is_none());
    assert_eq!(cluster.node(id(1)).status().waiting, Some(Waiting::Anchor));

    cluster.node(id(1)).set_recorded(Recorded::default());
    cluster.run(2);
    cluster.reply(id(1), write).unwrap();
    assert_eq!(cluster.node(id(1)).status().waiting, None);
}
