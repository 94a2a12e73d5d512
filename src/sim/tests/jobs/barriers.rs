//! A participant of a barrier returns with the round that has counted it, whatever happens between
//! its requests.
//!
//! Rounds count from 0, and a participant that waits has a znode below `waiting`. The loops over
//! `steps` stop a call after each of its requests in turn, and disturb the barrier there.

use super::{fixtures::*, operating::path, *};
use crate::{
    base::{
        op::{CreateMode, Op, OpError, Rights, Txn},
        path::Path,
    },
    client::Session,
};

/// Passes a barrier of two with two new participants, and returns the round.
fn pass_round(fleet: &mut Fleet, gate: &str) -> u64 {
    let service = fleet.service(0);
    let calls = [(); 2].map(|()| fleet.spawn(service.barrier(gate, 2)));
    fleet.until(|| calls.iter().any(Task::is_finished));
    calls.iter().find(|call| call.is_finished()).unwrap().take().unwrap()
}

/// Checks that `call` waits at a barrier of two, and returns `round` once a second participant
/// arrives.
#[track_caller]
fn expect_round(fleet: &mut Fleet, call: &Task<Result<u64, Error>>, gate: &str, round: u64) {
    fleet.run_for(3 * PROMPT);
    assert!(!call.is_finished(), "at {gate}, it has returned {:?} alone", call.take());
    assert_eq!(fleet.wait(fleet.service(0).barrier(gate, 2)), Ok(round), "{gate}");
    fleet.expect(Duration::ZERO..=PROMPT, || call.is_finished());
    assert_eq!(call.take(), Ok(round), "{gate}");
}

/// Waits for the only participant at `gate`, and returns its znode.
fn await_arrival(fleet: &mut Fleet, gate: &str) -> Path {
    fleet.run_for(2 * PROMPT);
    let names = fleet.wait(fleet.service(0).list(format!("{gate}/waiting"))).unwrap();
    let [name] = &names[..] else { panic!("the participants are {names:?}") };
    path(&format!("{gate}/waiting/{name}"))
}

/// Gives the znode of a participant to a new session, as if an earlier session of that participant
/// had created it, and had not expired yet. `also` joins the same transaction.
fn hand_to_other_session(fleet: &mut Fleet, znode: &Path, also: Option<Op>) -> Session {
    let session = fleet.wait(fleet.client(0).open_session(Service::TTL)).unwrap();
    let delete = Op::Delete { path: znode.clone(), version: None };
    let mode = CreateMode::Ephemeral;
    let create = Op::Create { path: znode.clone().into(), data: "".into(), mode, acl: None };
    fleet.wait(session.txn(Txn::all([delete, create].into_iter().chain(also)))).unwrap();
    session
}

#[test]
fn a_round_that_ends_before_a_first_arrival_does_not_release_it() {
    let mut fleet = sole_member();
    for steps in 0.. {
        let gate = format!("/gate-{steps}");
        let mut call = Polled::new(fleet.service(0).barrier(&gate, 2));
        for _ in 0..steps {
            step(&mut fleet, &mut call);
        }
        // The call has arrived, so every earlier point has been tried.
        if children(&fleet, &format!("{gate}/waiting")) == 1 {
            break;
        }
        assert_eq!(pass_round(&mut fleet, &gate), 0);
        let call = fleet.spawn(call.into_inner());
        expect_round(&mut fleet, &call, &gate, 1);
    }
}

#[test]
fn a_first_arrival_is_repeated_if_the_znodes_of_the_barrier_are_deleted_before_it() {
    let mut fleet = sole_member();
    for steps in 0.. {
        let gate = format!("/gate-{steps}");
        let waiting = format!("{gate}/waiting");
        let mut call = Polled::new(fleet.service(0).barrier(&gate, 2));
        for _ in 0..steps {
            step(&mut fleet, &mut call);
        }
        // The call has arrived, so every earlier point has been tried.
        if children(&fleet, &waiting) == 1 {
            break;
        }
        fleet.wait(fleet.service(0).delete(&waiting)).unwrap();
        step(&mut fleet, &mut call);
        assert_eq!(pass_round(&mut fleet, &gate), 0);
        let call = fleet.spawn(call.into_inner());
        expect_round(&mut fleet, &call, &gate, 1);
    }
}

#[test]
fn a_participant_that_has_lost_its_znode_returns_with_a_round_that_ends_meanwhile() {
    let mut fleet = sole_member();
    for steps in 0.. {
        let gate = format!("/gate-{steps}");
        let waiting = format!("{gate}/waiting");
        let mut call = Polled::new(fleet.service(0).barrier(&gate, 2));
        while children(&fleet, &waiting) == 0 {
            step(&mut fleet, &mut call);
        }
        let znode = await_arrival(&mut fleet, &gate);
        fleet.wait(fleet.service(0).delete(&znode)).unwrap();
        for _ in 0..steps {
            step(&mut fleet, &mut call);
        }
        let has_arrived_again = children(&fleet, &waiting) == 1;
        assert_eq!(pass_round(&mut fleet, &gate), 0);
        assert_eq!(fleet.wait(call.into_inner()), Ok(0), "after {steps} steps");
        if has_arrived_again {
            break;
        }
    }
}

#[test]
fn the_rounds_of_a_barrier_that_was_created_again_release_no_earlier_participant() {
    let mut fleet = sole_member();
    let mut call = Polled::new(fleet.service(0).barrier("/gate", 2));
    // Ten steps are more than the call needs to arrive.
    for _ in 0..10 {
        step(&mut fleet, &mut call);
    }
    await_arrival(&mut fleet, "/gate");
    fleet.wait(fleet.service(0).delete_tree("/gate")).unwrap();
    assert_eq!(pass_round(&mut fleet, "/gate"), 0);
    let call = fleet.spawn(call.into_inner());
    expect_round(&mut fleet, &call, "/gate", 1);
}

#[test]
fn a_participant_replaces_its_znode_of_an_earlier_session_and_then_rests() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    let call = fleet.spawn(service.barrier("/gate", 2));
    let znode = await_arrival(&mut fleet, "/gate");
    let earlier = hand_to_other_session(&mut fleet, &znode, None);
    fleet.run_for(2 * PROMPT);
    // The participant has taken its znode back by now, so the end of the other session must neither
    // remove the znode nor cause a further write.
    fleet.wait(earlier.close()).unwrap();
    let before = writes(&service);
    assert_eq!(await_arrival(&mut fleet, "/gate"), znode);
    assert_eq!(writes(&service), before);
    expect_round(&mut fleet, &call, "/gate", 0);
}

#[test]
fn a_participant_that_may_not_arrive_or_replace_its_znode_fails() {
    for rights in [Rights::READ | Rights::DELETE, Rights::READ | Rights::CREATE] {
        let mut fleet = sole_member();
        let call = fleet.spawn(fleet.service(0).barrier("/gate", 2));
        let znode = await_arrival(&mut fleet, "/gate");
        // Replacing the znode needs both `DELETE` and `CREATE`, and each case lacks one of them.
        let deny = Op::SetAcl { path: path("/gate/waiting"), acl: everyone(rights), version: None };
        let _earlier = hand_to_other_session(&mut fleet, &znode, Some(deny));
        fleet.run_for(2 * PROMPT);
        let error = call.take().unwrap_err();
        assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{error}");
    }
}

#[test]
fn a_persistent_znode_does_not_count_as_a_participant() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    pass_round(&mut fleet, "/gate");
    fleet.wait(service.put("/gate/waiting/notes", "")).unwrap();
    let result = fleet.wait(service.barrier("/gate", 2));
    // The barrier counts the children of `waiting`, so it refuses to run beside such a znode.
    assert!(matches!(result, Err(Error::Conflict { .. })), "{result:?}");
}

#[test]
fn an_arrival_that_was_refused_does_not_return_with_the_round_that_it_has_missed() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    pass_round(&mut fleet, "/gate");
    fleet.wait(service.put("/opens-the-session", "")).unwrap();
    // The member refuses the arrival while its disk counts as full. Ten steps are more than the
    // call needs to try it. The call is then not polled again until round 1 is over.
    pretend_full_disk(&fleet, 0, true);
    fleet.run_for(PROMPT);
    let mut call = Polled::new(service.barrier("/gate", 2));
    for _ in 0..10 {
        step(&mut fleet, &mut call);
    }
    pretend_full_disk(&fleet, 0, false);
    assert_eq!(pass_round(&mut fleet, "/gate"), 1);
    let call = fleet.spawn(call.into_inner());
    expect_round(&mut fleet, &call, "/gate", 2);
}

#[test]
fn an_arrival_whose_response_is_lost_with_its_session_returns_with_its_round() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    let service = Service::with_ttl(fleet.client(remote), 2 * SECOND);
    let [member, machine] = [0, remote].map(|index| fleet.nodes[index]);
    pass_round(&mut fleet, "/gate");
    fleet.wait(service.put("/opens-the-session", "")).unwrap();

    let before = writes(&service);
    let call = fleet.spawn(service.barrier("/gate", 2));
    fleet.until(|| writes(&service) > before);
    // The arrival is applied, but its response is dropped. The session then expires.
    fleet.cluster.cut_one_way(member, machine);
    await_arrival(&mut fleet, "/gate");
    fleet.cluster.cut(member, machine);
    assert_eq!(fleet.wait(fleet.service(0).barrier("/gate", 2)), Ok(1));
    // This is twice the TTL of the remote service.
    fleet.run_for(4 * SECOND);
    fleet.cluster.mend(member, machine);
    fleet.expect(Duration::ZERO..=10 * SECOND, || call.is_finished());
    assert_eq!(call.take(), Ok(1));
}

#[test]
fn a_participant_whose_member_stops_reports_whether_it_may_have_been_counted() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    let counted = fleet.spawn(service.barrier("/gate", 2));
    await_arrival(&mut fleet, "/gate");
    fleet.cluster.kill(fleet.nodes[0]);
    let late = fleet.wait(service.barrier("/gate", 2));
    assert!(matches!(late, Err(Error::Closed { submitted: false, .. })), "{late:?}");
    let counted = counted.take();
    assert!(matches!(counted, Err(Error::Closed { submitted: true, .. })), "{counted:?}");
}
