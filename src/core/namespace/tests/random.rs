//! Random commands against the naive model, and against other replicas.
//!
//! The `tight` limits make the commands reach every limit often.

use std::collections::BTreeSet;

use testkit::length;

use super::{
    model::compare::{apply_to_both, compare, compare_past},
    *,
};
use crate::base::op::{Lifetime, LimitName, OpError};

/// Replies, changes, tree, sessions and history must match the model, also after a snapshot is
/// restored. At full length, a million commands are split over four tests, which run in parallel.
#[test]
fn random_commands_match_the_model_1() {
    check_against_model(1);
}

#[test]
fn random_commands_match_the_model_2() {
    check_against_model(2);
}

#[test]
#[ignore = "slow"]
fn random_commands_match_the_model_3() {
    check_against_model(3);
}

#[test]
#[ignore = "slow"]
fn random_commands_match_the_model_4() {
    check_against_model(4);
}

fn step_count() -> u64 {
    length::pick(5_000, 250_000)
}

/// Runs under the rules of the first release for an odd `seed`. For an even one, the first half
/// runs under the rules of 0.8, and the second under the newest.
fn check_against_model(seed: u64) {
    let parameters = tight();
    let mut model = Model::new(parameters);
    let mut ns = Namespace::new(parameters);
    let (mut random, mut reached) = (Random::new(seed), BTreeSet::new());
    let mut puts = BTreeSet::new();
    for step in 0..step_count() {
        if seed.is_multiple_of(2) && step % (step_count() / 2) == 0 {
            let release = if step == 0 { Release::V0_8 } else { Release::NEWEST_RULES };
            apply_to_both(&mut ns, &mut model, Command::RaiseRelease { origin: None, release });
        }
        if random.below(4) == 0 {
            // An advance of 120 exceeds the `advance_us_max` of `tight`, and must be cut to 100.
            // The wall clock drifts up, but also jumps back.
            let (advance_us, wall_ms) = (random.below(4) * 40, random.below(1000) + step / 100);
            model.begin_entry(advance_us, wall_ms);
            ns.begin_entry(advance_us, wall_ms);
        }
        let command = random.command(&model);
        let cases = put_cases(&command, &model);
        let applied = apply_to_both(&mut ns, &mut model, command);
        reached.extend(of_leases(&applied));
        if let Applied::Plain { reply, .. } = &applied {
            puts.extend(cases.into_iter().map(|case| (case, reply.result.is_ok())));
        }
        // Comparing the whole state and restoring a snapshot are slow, and so are done only rarely.
        if step % 1024 == 0 {
            compare(&ns, &model, &mut random);
        }
        if random.below(500) == 0 {
            ns = restored(&ns, 1 + random.below(200) as usize);
            check_indexes(&ns);
            compare_past(&ns, &model, &mut random);
        }
    }
    // Only a run of full length is sure to reach every case.
    if !length::is_full() {
        return;
    }
    // These checks show that the generator still reaches the eight classes of `of_leases` and the
    // three `PutCase`s, and that enough commands succeed, open sessions and trim the history.
    // `floor` is the latest zxid whose changes have left the history.
    assert_eq!(reached.len(), 8, "{reached:?}");
    assert_eq!(puts.len(), 6, "each case must be both applied and refused: {puts:?}");
    assert!(model.zxid > step_count() / 8, "{}", model.zxid);
    assert!(model.next_session > step_count() / 250, "{}", model.next_session);
    assert!(model.floor.as_u64() > step_count() / 9, "{:?}", model.floor);
}

/// A replica that starts from another's snapshot halfway ends with the same bytes.
#[test]
fn replicas_end_with_the_same_bytes() {
    let seeds = length::pick(1, 10);
    for seed in 100..100 + seeds {
        let parameters = tight();
        // The model only supplies the state for which commands are generated.
        let mut model = Model::new(parameters);
        let mut first = Namespace::new(parameters);
        let mut second = None::<Namespace>;
        let mut random = Random::new(seed);
        for step in 0..4_000 {
            let (advance_us, wall_ms) = (random.below(50), random.below(1000));
            let command = random.command(&model);
            model.begin_entry(advance_us, wall_ms);
            model.apply(command.clone());
            first.begin_entry(advance_us, wall_ms);
            let applied = first.apply(command.clone());
            if let Some(second) = &mut second {
                second.begin_entry(advance_us, wall_ms);
                assert_eq!(second.apply(command), applied);
            }
            if step == 2_000 {
                second = Some(restored(&first, 100));
            }
        }
        let second = second.expect("it was made halfway");
        assert_eq!(snapshot(&first), snapshot(&second));
    }
}

/// A snapshot is a point in time, however long it takes to write (docs/design/snapshots.md,
/// "Writing").
#[test]
fn a_snapshot_is_written_while_the_tree_changes() {
    let snapshots = length::pick(3, 20);
    let parameters = tight();
    let mut model = Model::new(parameters);
    let mut ns = Namespace::new(parameters);
    let mut random = Random::new(7);
    for _ in 0..snapshots {
        let at_once = snapshot(&ns);
        let mut encoder = encoder(&ns);
        let mut pieces = Vec::new();
        while let Some(chunk) = encoder.next_chunk(50) {
            assert!(chunk.len() == 50 || pieces.len() + chunk.len() == at_once.len());
            pieces.extend_from_slice(&chunk);
            for _ in 0..20 {
                let command = random.command(&model);
                model.apply(command.clone());
                ns.apply(command);
            }
        }
        assert!(pieces == at_once, "the snapshot changed while it was written");
        assert!(encoder.into_state().zxid() < ns.zxid());
        assert_ne!(snapshot(&ns), at_once);
    }
}

/// The state that a `Put` or a `DeleteIfPresent` finds at its path.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum PutCase {
    Container,
    MissingParent,
    NothingToDelete,
}

/// Returns the cases that a transaction outside a session covers, before it is applied.
fn put_cases(command: &Command, model: &Model) -> Vec<PutCase> {
    let Command::PlainTxn { txn, .. } = command else {
        return Vec::new();
    };
    let case = |op: &Op| match op {
        Op::Put { path, .. } => match model.stat(path.as_str()) {
            Some(stat) => (stat.lifetime == Lifetime::Container).then_some(PutCase::Container),
            None => model.stat(path.parent_str()?).is_none().then_some(PutCase::MissingParent),
        },
        Op::DeleteIfPresent { path } => {
            model.stat(path.as_str()).is_none().then_some(PutCase::NothingToDelete)
        }
        _ => None,
    };
    txn.ops().filter_map(case).collect()
}

/// Classifies the effect of a command on leases, including any limit that it reached.
fn of_leases(applied: &Applied) -> Option<&'static str> {
    let reply = match applied {
        Applied::LeaseExpired { .. } => return Some("expired"),
        Applied::KeepAlives { accepted, .. } => {
            return accepted.iter().any(|it| it.lease.is_some()).then_some("renewed");
        }
        Applied::Sequenced { reply, .. } => reply,
        _ => return None,
    };
    match &reply.result {
        Ok(Outcome::Granted { .. }) => Some("granted"),
        Ok(Outcome::Revoked { nodes: 1.., .. }) => Some("revoked with nodes"),
        Ok(Outcome::Txn { results, .. }) => {
            let revoked = |it: &Outcome| matches!(it, Outcome::Revoked { nodes: 1.., .. });
            results.iter().any(revoked).then_some("revoked with nodes")
        }
        Err(OpError::Limit { limit, .. }) => match limit {
            LimitName::SessionLeases => Some("leases of a session"),
            LimitName::Leases => Some("leases"),
            LimitName::Ephemerals => Some("ephemeral nodes"),
            LimitName::Nodes => Some("nodes"),
            _ => None,
        },
        _ => None,
    }
}
