//! The checks and the outcomes of an operator's rescue (docs/design/anchor.md, "Rescue").

use crossbeam_channel::Receiver;

use super::*;

const RESCUING: State = State::Rescuing { allows_empty: false };
const RESCUING_OR_EMPTY: State = State::Rescuing { allows_empty: true };

impl Instance {
    /// Starts a rescue, and returns the channel of its outcome. `allows_empty` is whether the new
    /// cluster may start with an empty tree.
    pub(super) fn request_rescue(
        &mut self,
        allows_empty: bool,
    ) -> Receiver<Result<(), RescueError>> {
        let (requester, outcome) = crossbeam_channel::bounded(1);
        self.protocol.request_rescue(allows_empty, requester, self.now);
        outcome
    }

    /// Lets a peer report that it has the data of the cluster `OLD`.
    fn hear_survivor(&mut self) {
        self.hear(Anchored { data: Some((OLD, LOG_END)), ..Anchored::default() });
    }
}

/// Asserts that the rescue has timed out, with a reason that contains `cause`.
#[track_caller]
fn assert_unfinished(outcome: &Receiver<Result<(), RescueError>>, cause: &str) {
    match outcome.try_recv() {
        Ok(Err(RescueError::Unfinished { why })) => assert!(why.contains(cause), "{why}"),
        other => panic!("it has not timed out: {other:?}"),
    }
}

#[test]
fn a_rescue_marks_an_abandoned_record_and_ends_when_the_next_cluster_runs() {
    let mut survivor = Instance::new(State::Running, 0);
    survivor.keep_data(State::Running);
    let outcome = survivor.request_rescue(false);
    survivor.run(14);
    assert_eq!(survivor.record().state, State::Running);
    survivor.assert_waits_for("checking that the cluster is dead");
    survivor.run(3);
    assert_eq!(survivor.record().state, RESCUING);
    survivor.assert_waits_for("for the leases");

    // The wait of 30 s takes 31.6 s with the margin for clock drift.
    assert!(!survivor.founds_within(29));
    assert!(survivor.founds_within(4));
    assert!(outcome.is_empty());
    // The founder's node has started, and has renewed the record.
    survivor.record().state = State::Running;
    survivor.run(2);
    assert_eq!(outcome.try_recv(), Ok(Ok(())));
}

#[test]
fn a_rescue_can_be_withdrawn_until_it_has_marked_the_record() {
    for (seconds, state) in [(14, State::Running), (18, RESCUING)] {
        let mut survivor = Instance::new(State::Running, 0);
        survivor.keep_data(State::Running);
        let (requester, _outcome) = crossbeam_channel::bounded(1);
        survivor.protocol.request_rescue(false, requester.clone(), survivor.now);
        survivor.run(seconds);
        assert_eq!(survivor.protocol.withdraw_rescue(&requester), state == State::Running);
        survivor.run(5);
        assert_eq!(survivor.record().state, state);
    }
}

#[test]
fn a_leader_refuses_a_rescue_unless_it_disappears_in_the_first_seconds() {
    for (seconds, is_refused) in [(9, false), (11, true)] {
        let mut instance = Instance::new(State::Running, 0);
        instance.hear_leader(OLD);
        let outcome = instance.request_rescue(true);
        instance.run(seconds);
        instance.peer = None;
        instance.run(10);
        let refusal = Err(RescueError::HasLeader { leader: NodeId::new(2).unwrap() });
        assert_eq!(outcome.try_recv().ok(), is_refused.then_some(refusal));
        assert_eq!(instance.record().is_vacant(), !is_refused);
    }
}

#[test]
fn a_renewal_refuses_a_rescue_unless_it_comes_in_the_first_seconds() {
    for (seconds, is_refused) in [(3, false), (6, true)] {
        let mut instance = Instance::new(State::Running, 0);
        let outcome = instance.request_rescue(true);
        instance.run(seconds);
        instance.record().renewal += 1;
        // A renewal that is ignored still restarts the 15 s.
        instance.run(14);
        assert_eq!(instance.record().state, State::Running);
        instance.run(4);
        assert_eq!(outcome.try_recv().ok(), is_refused.then_some(Err(RescueError::Renewed)));
        assert_eq!(instance.record().is_vacant(), !is_refused);
    }
}

#[test]
fn survivors_have_some_seconds_to_answer_and_a_mark_is_only_ever_widened() {
    // Each case has the existing mark, whether a survivor answers after 4 s, whether the request
    // allows an empty tree, and the resulting mark or error. To *widen* a mark is to make it allow
    // an empty tree.
    for (mark, has_survivor, allows_empty, expected) in [
        (RESCUING, true, false, Ok(RESCUING)),
        (RESCUING, true, true, Ok(RESCUING_OR_EMPTY)),
        (RESCUING, false, true, Ok(RESCUING_OR_EMPTY)),
        (RESCUING, false, false, Err(RescueError::NoSurvivor)),
        (RESCUING_OR_EMPTY, true, false, Ok(RESCUING_OR_EMPTY)),
        (RESCUING_OR_EMPTY, false, false, Ok(RESCUING_OR_EMPTY)),
    ] {
        let mut instance = Instance::new(mark, 30);
        let outcome = instance.request_rescue(allows_empty);
        instance.run(4);
        if has_survivor {
            instance.hear_survivor();
        }
        instance.run(6);
        let state = instance.record().state;
        let result = outcome.try_recv().unwrap_or(Ok(())).map(|()| state);
        assert_eq!(result, expected, "{mark:?}, {has_survivor}, {allows_empty}");
        // Any other write would restart the wait for the leases.
        assert_eq!(instance.writes, usize::from(state != mark));
    }
}

/// A closed record is one whose last member has stopped in an orderly way. Instances found an empty
/// cluster in its place by themselves, unless the option `never_found` forbids that.
#[test]
fn a_closed_cluster_needs_a_rescue_only_under_never_found() {
    let mut instance = Instance::new(State::Closed, 30);
    let outcome = instance.request_rescue(true);
    instance.run(6);
    assert_eq!(outcome.try_recv(), Ok(Err(RescueError::NoCluster)));

    let protocol = Protocol::new(&Settings { never_found: true, ..settings() });
    let mut instance = Instance { protocol, ..Instance::new(State::Closed, 30) };
    let _outcome = instance.request_rescue(true);
    assert!(instance.founds_within(40));
}

#[test]
fn an_unrelated_cluster_is_not_the_result_of_a_rescue() {
    let mut instance = Instance::new(State::Running, 0);
    let outcome = instance.request_rescue(true);
    instance.run(6);
    instance.record = Some(Record { renewal: 1, ..Record::new(State::Running, vec![OTHER], 7) });
    instance.run(2);
    assert_eq!(outcome.try_recv(), Ok(Err(RescueError::Renewed)));
}

#[test]
fn a_rescue_times_out_if_the_anchor_does_not_work() {
    let mut instance = Instance::new(State::Running, 0);
    instance.fails_reads = true;
    let outcome = instance.request_rescue(true);
    instance.run(39);
    assert!(outcome.is_empty());
    instance.run(2);
    // This text is the error of the test's anchor.
    assert_unfinished(&outcome, "it is down");

    let outcome = instance.request_rescue(true);
    // The anchor returns after 30 s, too late for 15 s without a renewal before the timeout.
    instance.run(30);
    instance.fails_reads = false;
    instance.run(11);
    assert_unfinished(&outcome, "has not answered steadily");
}

#[test]
fn a_rescue_that_has_begun_waits_two_minutes_for_the_new_cluster() {
    let founding = Record::new(State::Founding, vec![OTHER, OLD], 7);
    for record in [Record::new(RESCUING, vec![OLD], 7), founding] {
        let mut instance = Instance::new(State::Running, 0);
        instance.hear_survivor();
        let outcome = instance.request_rescue(false);
        instance.run(1);
        // Another instance has marked the record, or has begun a founding that never completes.
        instance.record = Some(record);
        instance.run(118);
        assert!(outcome.is_empty());
        instance.run(2);
        assert_unfinished(&outcome, "no new cluster has started");
    }
}

#[test]
fn a_rescue_is_not_refused_because_its_survivor_has_just_founded() {
    for has_founded in [true, false] {
        let mut instance = Instance::new(State::Rescuing { allows_empty: false }, 30);
        instance.hear(Anchored { data: Some((OLD, LOG_END)), ..Anchored::default() });
        let outcome = instance.request_rescue(false);
        instance.run(10);
        // A survivor that has founded stops offering its data, possibly before the record shows the
        // new cluster. Its data therefore counts for another 5 s.
        instance.peer = None;
        instance.run(1);
        if has_founded {
            instance.record = Some(Record::new(State::Running, vec![OTHER, OLD], 1 << 40));
        }
        instance.run(6);
        let expected = if has_founded { Ok(()) } else { Err(RescueError::NoSurvivor) };
        assert_eq!(outcome.try_recv(), Ok(expected));
    }
}
