//! Tests of `BootstrapCheck`, which decides whether an empty founder may start a cluster.
//!
//! The founders are named `a` and `b`. This process (`OWN`) normally answers at `a`, and process 2
//! at `b`. The listening period is 3 s, and times are given in whole seconds.

use super::*;
use crate::base::invariant::assert_detected;

const OWN: ProcessId = ProcessId(1);
const OPTIONS: CheckOptions =
    CheckOptions { period: seconds(3), found_at_once: false, is_restore: false };

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn name(text: &str) -> Name {
    Name::Address(text.to_owned())
}

fn unasked(options: CheckOptions) -> BootstrapCheck {
    BootstrapCheck::new(OWN, [name("a"), name("b")], options)
}

fn check(options: CheckOptions) -> BootstrapCheck {
    let mut check = unasked(options);
    check.ask(REQUEST_LIFETIME, seconds(0));
    check
}

/// Lets both founders answer as empty at that `second`, and decides.
fn decide(check: &mut BootstrapCheck, second: u64) -> Result<BootstrapApproval, BootstrapWait> {
    check.answered(&name("a"), OWN, ReportedState::Empty, seconds(second));
    check.answered(&name("b"), ProcessId(2), ReportedState::Empty, seconds(second));
    check.decide(seconds(second))
}

#[test]
fn the_period_starts_when_the_own_name_leads_here() {
    let mut check = check(OPTIONS);
    check.answered(&name("b"), ProcessId(2), ReportedState::Empty, seconds(0));
    assert_eq!(check.decide(seconds(4)), Err(BootstrapWait::SilentFounders(vec![name("a")])));
    assert_eq!(decide(&mut check, 10), Err(BootstrapWait::Listening(OPTIONS.period)));
    assert_eq!(decide(&mut check, 12), Err(BootstrapWait::Listening(OPTIONS.period)));
    assert_eq!(decide(&mut check, 13).unwrap().founder, name("a"));
    // Answers count for only 5 s.
    assert_eq!(
        check.decide(seconds(19)),
        Err(BootstrapWait::SilentFounders(vec![name("a"), name("b")]))
    );
}

#[test]
fn a_seed_is_waited_for_until_it_has_one_result() {
    let mut check = check(OPTIONS);
    let seed = BTreeSet::from([name("seed")]);
    // The first set has the names without any result yet, and the second those that have not
    // answered.
    check.set_unanswered(seed.clone(), seed.clone());
    decide(&mut check, 0).unwrap_err();
    assert_eq!(decide(&mut check, 60), Err(BootstrapWait::Pending(name("seed"))));
    check.set_unanswered(BTreeSet::new(), seed);
    assert_eq!(decide(&mut check, 60).unwrap().silent, [name("seed")]);
}

#[test]
fn data_forbids_founding_for_good_and_other_objections_for_a_period() {
    let other = name("other");
    // The objector has a cluster's data, waits for an existing cluster, has an unknown state, or
    // lists the founder `c`.
    for (report, wait) in [
        (ReportedState::Data, BootstrapWait::HasMet(Some(other.clone()))),
        (ReportedState::OnlyJoins, BootstrapWait::OnlyJoins(other.clone())),
        (ReportedState::Unknown, BootstrapWait::Contacted(other.clone())),
        (
            ReportedState::OtherFounders(Some("c".into())),
            BootstrapWait::OtherFounders(other.clone(), Some("c".into())),
        ),
    ] {
        for found_at_once in [false, true] {
            let mut check = check(CheckOptions { found_at_once, ..OPTIONS });
            // This starts the listening period, which ends long before the objection.
            drop(decide(&mut check, 0));
            check.contacted(&other, report.clone(), seconds(10));
            assert_eq!(decide(&mut check, 12), Err(wait.clone()));
            assert_eq!(check.has_met_cluster(), report == ReportedState::Data);
            assert_eq!(decide(&mut check, 13).is_err(), report == ReportedState::Data);
        }
    }
}

#[test]
fn a_founder_that_objects_and_stops_has_not_answered() {
    let mut check = check(OPTIONS);
    decide(&mut check, 0).unwrap_err();
    check.answered(
        &name("b"),
        ProcessId(2),
        ReportedState::OtherFounders(Some("c".into())),
        seconds(1),
    );
    assert_eq!(check.decide(seconds(4)), Err(BootstrapWait::SilentFounders(vec![name("b")])));
}

#[test]
fn a_second_objector_is_heard_for_a_whole_period() {
    for found_at_once in [false, true] {
        let mut check = check(CheckOptions { found_at_once, ..OPTIONS });
        assert_eq!(decide(&mut check, 0).is_ok(), found_at_once);
        check.contacted(&name("first"), ReportedState::OnlyJoins, seconds(10));
        check.contacted(&name("second"), ReportedState::OnlyJoins, seconds(11));
        decide(&mut check, 13).unwrap_err();
        decide(&mut check, 14).unwrap();
    }
}

#[test]
fn a_founder_that_restarts_is_not_taken_for_a_shared_name() {
    let mut check = check(OPTIONS);
    check.answered(&name("a"), OWN, ReportedState::Empty, seconds(0));
    // Process 9 holds the name first, and process 2 replaces it. The name is shared only if the
    // earlier process shows up again.
    check.answered(&name("b"), ProcessId(9), ReportedState::Empty, seconds(0));
    // The change of the holder restarts the period.
    assert_eq!(decide(&mut check, 4), Err(BootstrapWait::Listening(OPTIONS.period)));
    decide(&mut check, 7).unwrap();
    check.claimed(&name("b"), ProcessId(9), seconds(8));
    assert_eq!(decide(&mut check, 12), Err(BootstrapWait::Shared(name("b"))));
}

#[test]
fn two_founders_are_two_processes_and_one_of_them_is_this_one() {
    // Returns the decision if these processes answer at `a` and `b`. Process 1 is this one.
    let answer = |processes: [u128; 2]| {
        let mut check = check(CheckOptions { found_at_once: true, ..OPTIONS });
        for (founder, process) in ["a", "b"].into_iter().zip(processes) {
            check.answered(&name(founder), ProcessId(process), ReportedState::Empty, seconds(0));
        }
        check.decide(seconds(0)).map(|approval| approval.founder)
    };
    assert_eq!(answer([2, 1]), Ok(name("b")));
    assert_eq!(answer([1, 1]), Err(BootstrapWait::SameProcess(name("a"), name("b"))));
    assert_eq!(answer([2, 3]), Err(BootstrapWait::NotAFounder));
}

#[test]
fn a_request_is_needed_and_expires_also_if_a_peer_has_reported_it() {
    let mut check = unasked(OPTIONS);
    assert_eq!(decide(&mut check, 0), Err(BootstrapWait::Unasked));
    assert!(check.ask(REQUEST_LIFETIME, seconds(10)));
    decide(&mut check, 610).unwrap();
    assert_eq!(decide(&mut check, 611), Err(BootstrapWait::Unasked));

    check.peer_was_asked(seconds(620));
    decide(&mut check, 625).unwrap();
    assert!(!check.was_asked(seconds(625)), "it would keep the peer's request alive");
    assert_eq!(decide(&mut check, 626), Err(BootstrapWait::Unasked));

    check.contacted(&name("survivor"), ReportedState::Data, seconds(630));
    assert!(!check.ask(REQUEST_LIFETIME, seconds(630)) && decide(&mut check, 640).is_err());
}

#[test]
fn a_request_counts_for_the_rest_of_its_lifetime_and_shortens_no_other() {
    let mut check = unasked(OPTIONS);
    assert!(check.ask(Duration::ZERO, seconds(10)) && !check.was_asked(seconds(10)));
    check.ask(seconds(15), seconds(10));
    check.ask(seconds(1), seconds(11));
    assert!(check.was_asked(seconds(25)) && !check.was_asked(seconds(26)));
}

#[test]
fn a_test_and_a_restore_need_no_request() {
    let options = CheckOptions { found_at_once: true, ..OPTIONS };
    decide(&mut unasked(options), 0).unwrap();
    // A restore is an operator's decision, so the data of a cluster only delays it for a period.
    let mut restore = unasked(CheckOptions { is_restore: true, ..OPTIONS });
    restore.contacted(&name("survivor"), ReportedState::Data, seconds(0));
    assert_eq!(decide(&mut restore, 2), Err(BootstrapWait::Contacted(name("survivor"))));
    decide(&mut restore, 5).unwrap();
}

#[test]
fn an_approval_without_its_evidence_is_detected() {
    const NOW: Duration = Duration::ZERO;
    let valid = || {
        let mut check = check(CheckOptions { found_at_once: true, ..OPTIONS });
        decide(&mut check, 0).expect("both founders are empty");
        check
    };
    // Each corruption comes with a text that the reported violation must contain.
    assert_detected::<BootstrapCheck>(
        valid,
        |check| check.check_approval(NOW),
        &[
            ("HasMet", |check| check.contacted(&name("c"), ReportedState::Data, NOW)),
            ("OnlyJoins", |check| check.contacted(&name("c"), ReportedState::OnlyJoins, NOW)),
            ("c has not answered", |check| {
                drop(check.founders.insert(name("c"), Founder::default()))
            }),
            ("for 2 founders", |check| check.answered(&name("b"), OWN, ReportedState::Empty, NOW)),
            ("several processes", |check| {
                check.claimed(&name("b"), ProcessId(3), NOW);
                check.claimed(&name("b"), ProcessId(2), NOW);
            }),
        ],
    );
}

#[test]
fn an_answer_with_data_forbids_founding() {
    let mut check = check(CheckOptions { found_at_once: true, ..OPTIONS });
    check.answered(&name("seed"), ProcessId(3), ReportedState::Data, seconds(0));
    assert_eq!(decide(&mut check, 60), Err(BootstrapWait::HasMet(Some(name("seed")))));
}

#[test]
fn the_first_answer_of_another_founder_does_not_restart_the_period() {
    let mut check = check(OPTIONS);
    check.answered(&name("a"), OWN, ReportedState::Empty, seconds(0));
    decide(&mut check, 3).unwrap();
}

#[test]
fn a_restart_of_another_founder_does_not_start_the_period() {
    let mut check = check(OPTIONS);
    for process in [9, 2] {
        check.answered(&name("b"), ProcessId(process), ReportedState::Empty, seconds(0));
    }
    assert_eq!(decide(&mut check, 10), Err(BootstrapWait::Listening(OPTIONS.period)));
}

#[test]
fn a_repeated_objection_stands_for_another_period() {
    let mut check = check(CheckOptions { found_at_once: true, ..OPTIONS });
    for second in [10, 11] {
        check.contacted(&name("c"), ReportedState::Unknown, seconds(second));
    }
    assert_eq!(decide(&mut check, 13), Err(BootstrapWait::Contacted(name("c"))));
    decide(&mut check, 14).unwrap();
}

#[test]
fn the_text_of_a_contact_names_its_sender_as_the_source() {
    let text = BootstrapWait::Contacted(name("sender")).to_string();
    assert!(text.contains("connecting to this address from sender"), "{text}");
}

#[test]
fn the_wait_names_a_second_objector_only_if_the_first_has_fallen_silent() {
    let mut check = check(OPTIONS);
    check.contacted(&name("first"), ReportedState::Unknown, seconds(10));
    // The first objector is named for half a period, 1.5 s, so that the message does not alternate.
    for (second, named) in [(11, "first"), (12, "second")] {
        check.contacted(&name("second"), ReportedState::Unknown, seconds(second));
        assert_eq!(decide(&mut check, second), Err(BootstrapWait::Contacted(name(named))));
    }
}

#[test]
fn a_bounded_number_of_the_latest_holders_of_a_name_is_remembered() {
    let mut check = check(OPTIONS);
    for process in 2..1_000 {
        check.claimed(&name("b"), ProcessId(process), seconds(0));
    }
    // No process has returned, so the name was not shared within the last 5 s (`RECENT`).
    assert_eq!(check.shared_names(seconds(0), RECENT).count(), 0);

    // Both are among the latest 256 holders (`HOLDERS_MAX`), so their return is recognized.
    for process in [900, 999, 900, 999] {
        check.claimed(&name("b"), ProcessId(process), seconds(0));
    }
    assert_eq!(check.decide(seconds(0)), Err(BootstrapWait::Shared(name("b"))));
    assert_eq!(check.founders[&name("b")].holders.len(), HOLDERS_MAX);
}
