//! The decisions of an instance that is not a member: to join a cluster, or to found one.

use super::*;

#[test]
fn a_newcomer_joins_only_a_cluster_that_has_a_leader_and_has_found_it_in_the_anchor() {
    let mut newcomer = Instance::new(State::Running, 0);
    newcomer.hear_leader(OLD);
    assert_eq!(newcomer.run(5), None);
    assert_eq!(newcomer.record().applicants, [NONCE]);
    assert_eq!(newcomer.writes, 1);

    newcomer.protocol.set_proven_cluster(OLD);
    assert_eq!(newcomer.run(1), Some(Step::Join(OLD)));
    newcomer.peer = None;
    assert_eq!(newcomer.run(1), None);
}

#[test]
fn a_former_member_needs_no_proof_but_joins_no_cluster_that_has_ended() {
    let joins = |prepare: fn(&mut Instance)| {
        let mut former = Instance::new(State::Running, 30);
        former.position = Position::Outside { former: Some(OLD) };
        former.hear_leader(OLD);
        prepare(&mut former);
        former.run(3) == Some(Step::Join(OLD))
    };
    assert!(joins(|_| {}));
    assert!(joins(|former| former.fails_reads = true));
    assert!(!joins(|former| former.record().state = State::Closed));
    assert!(!joins(|former| former.keep_data(State::Running)), "it has retired from that cluster");

    let mut former = Instance::new(State::Running, 0);
    former.position = Position::Outside { former: Some(OLD) };
    former.hear_leader(OLD);
    // In its first turn, the instance has not read the record yet.
    assert_eq!(former.turn(), None, "the anchor may name a successor");
}

#[test]
fn a_newcomer_that_is_not_admitted_names_the_likely_cause() {
    let mut newcomer = Instance::new(State::Running, 0);
    newcomer.record().members = vec!["peer:1".to_owned()];
    // Reads return another text than the anchor holds, so every write loses its compare-and-set.
    newcomer.stale_record = Some(Record { nonce: 9, ..newcomer.record().clone() });
    newcomer.run(2);
    newcomer.assert_waits_for("other instances keep writing first");
    newcomer.stale_record = None;
    newcomer.run(7);
    newcomer.assert_waits_for("looking for the cluster at peer:1");
    // Nobody renews the record. After 10 s, two renewal intervals, the cluster thus seems dead.
    newcomer.run(2);
    newcomer.assert_waits_for("quorate rescue");
    newcomer.hear_leader(OLD);
    newcomer.run(1);
    newcomer.assert_waits_for("does not renew this record");
    newcomer.fails_reads = true;
    newcomer.run(2);
    newcomer.assert_waits_for("it is down");
}

#[test]
fn a_joining_node_stops_when_it_leaves_or_its_cluster_has_ended() {
    let joining = |state| Instance { position: Position::Joining, ..Instance::new(state, 0) };
    let mut applicant = joining(State::Running);
    assert_eq!(applicant.run(2), None);
    applicant.assert_waits_for("no leader answers");
    applicant.protocol.leave(Patience::DEFAULT, applicant.now);
    assert_eq!(applicant.run(1), Some(Step::Stop));

    // The record is marked for a rescue, which a renewal by a living leader would cancel.
    let mut applicant = joining(State::Rescuing { allows_empty: true });
    applicant.hear_leader(OLD);
    assert_eq!(applicant.run(2), None, "the leader is going to renew the record");
    applicant.peer = None;
    assert_eq!(applicant.run(1), Some(Step::Retire));
}

#[test]
fn a_founder_starts_its_node_only_after_a_write_of_its_own() {
    for is_stale in [false, true] {
        let mut founder = Instance::new(State::Founding, 0);
        founder.protocol.set_anchor_files(None, Some(OLD));
        if is_stale {
            // Another cluster has replaced the founding since, which only the failed write shows.
            founder.stale_record = founder.record.clone();
            founder.record().lineages.insert(0, OTHER);
        }
        assert_eq!(founder.founds_within(3), !is_stale);
    }
}

#[test]
fn a_lineage_is_never_founded_twice() {
    let mut running = Instance::new(State::Running, 0);
    running.protocol.set_anchor_files(None, Some(OLD));
    assert_eq!(running.run(3), None);

    let mut closed = Instance::new(State::Closed, 0);
    closed.protocol.set_anchor_files(None, Some(OLD));
    assert!(closed.founds_within(1));
    assert_ne!(closed.record().lineages[0], OLD);
    assert_eq!(closed.record().lineages[1..], [OLD]);
}

#[test]
fn the_intent_is_saved_with_the_first_write_and_not_before() {
    let mut founder = Instance::new(State::Closed, 4);
    // The record's wait of 4 s ends between two reads, when no write can be sent. The first step is
    // `SaveIntent`, and must come only in the turn that sends the write.
    while founder.turn().is_none() {
        assert_eq!(founder.writes, 0);
    }
    assert_eq!(founder.writes, 1);
}

/// If the founder stopped while the record names its founding, later instances would need a rescue.
#[test]
fn a_founder_that_leaves_stops_only_if_no_later_instance_would_wait_for_it() {
    for (state, stops) in [(State::Founding, false), (State::Running, true)] {
        let mut founder = Instance::new(state, 0);
        founder.protocol.set_anchor_files(None, Some(OLD));
        founder.protocol.leave(Patience::DEFAULT, founder.now);
        assert_eq!(founder.run(1) == Some(Step::Stop), stops, "{state:?}");
    }
}

/// `generations` counts the lineages in the record whose data a rescue may use. `None` means that
/// the instance founds no cluster.
#[test]
fn only_a_founding_from_data_continues_the_generations() {
    for (has_data, allows_empty, generations) in
        [(true, false, Some(3)), (false, true, Some(1)), (false, false, None)]
    {
        let mut instance = Instance::new(State::Rescuing { allows_empty }, 0);
        instance.record().generations = 2;
        if has_data {
            instance.keep_data(State::Running);
        }
        let founded = match instance.run(2) {
            Some(Step::Found(record)) => Some(record.generations),
            _ => None,
        };
        assert_eq!(founded, generations);
    }
}

#[test]
fn the_options_skip_the_wait_for_a_blank_record_or_forbid_an_empty_tree() {
    for never_found in [false, true] {
        let protocol = Protocol::new(&Settings { found_at_once: true, never_found, ..settings() });
        let mut instance = Instance { protocol, record: None, ..Instance::new(State::Blank, 0) };
        assert_eq!(instance.founds_within(2), !never_found);
    }
}

#[test]
fn a_survivor_restores_a_deleted_record_so_that_no_empty_cluster_is_founded() {
    let mut survivor = Instance::new(State::Running, 0);
    survivor.keep_data(State::Running);
    survivor.record = None;
    assert_eq!(survivor.run(20), None);
    assert_eq!(survivor.record().state, State::Running);
    assert_eq!(survivor.record().lineages, [OLD]);
    assert_eq!(survivor.record().members, ["own:1"]);

    // The very first write must lead a rescue to the data, in case the anchor fails again.
    survivor.record = None;
    while survivor.record.is_none() {
        survivor.turn();
    }
    assert_eq!(survivor.record().members, ["own:1"]);
}

#[test]
fn the_last_member_records_the_closing_before_it_discards_its_data() {
    let mut last = Instance::new(State::Running, 0);
    last.keep_data(State::Closed);
    last.fails_writes = true;
    assert_eq!(last.run(3), None);
    last.fails_writes = false;
    assert_eq!(last.run(2), Some(Step::DiscardData));
    assert_eq!(last.record().state, State::Closed);
}

#[test]
fn kept_data_is_discarded_only_if_its_cluster_or_the_successor_has_closed() {
    // Each case has the state of the kept cluster `OLD`, and that of its successor in the record.
    for (own, successor, step) in [
        (State::Running, State::Running, None),
        (State::Running, State::Closed, Some(Step::DiscardData)),
        (State::Closed, State::Running, Some(Step::DiscardData)),
    ] {
        let mut survivor = Instance::new(successor, 30);
        survivor.record().lineages.insert(0, OTHER);
        survivor.keep_data(own);
        assert_eq!(survivor.run(2), step, "{own:?} before {successor:?}");
    }
}
