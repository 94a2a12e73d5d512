//! Decisions of the protocol that depend on exact sequences of replies.

use std::{collections::BTreeSet, time::Duration};

use super::{facts::Decision, *};
use crate::{
    id::{Lineage, NodeId},
    member::{
        RescueError,
        introduction::{Anchored, Introduction, LogPosition},
        settings::Settings,
    },
};

const OLD: Lineage = Lineage::from_bytes([1; 16]);
const LOG_END: LogPosition = LogPosition { term: 2, index: 9 };

/// An instance without a node, and its anchor.
struct Outsider {
    protocol: Protocol,
    record: Option<Record>,
    peer: Option<Introduction>,
    fails_reads: bool,
    fails_writes: bool,
    now: Duration,
}

impl Outsider {
    fn new(state: State, wait: u64) -> Self {
        let settings = Settings {
            cluster: "a".to_owned(),
            founders: BTreeSet::new(),
            seeds: BTreeSet::new(),
            found_at_once: false,
            never_found: false,
            is_in_process: false,
            advertise: None,
            listen: ([127, 0, 0, 1], 1).into(),
            session_ttl: Duration::ZERO,
            nonce: 1,
            anchor: None,
        };
        let wait = Some(Duration::from_secs(wait));
        Self {
            protocol: Protocol::new(&settings),
            record: Some(Record { wait, ..Record::new(state, vec![OLD], 7) }),
            peer: None,
            fails_reads: false,
            fails_writes: false,
            now: Duration::ZERO,
        }
    }

    fn hear(&mut self, anchored: Anchored) {
        let anchored = Some(anchored);
        self.peer = Some(Introduction { lineage: Some(OLD), anchored, ..Introduction::default() });
    }

    /// Takes turns for this time, and returns the last step.
    fn run(&mut self, seconds: u32) -> Option<Step> {
        let mut last = None;
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            let Decision { step, call, .. } = self.protocol.turn(&Facts {
                standing: Standing::Outside { former: None },
                address: "own:1".to_owned(),
                peers: self.peer.iter().collect(),
                seed_with_data: None,
                now: self.now,
            });
            last = step.or(last);
            let Some(call) = call else { continue };
            let reply = match call.request {
                Request::Read if !self.fails_reads => {
                    Reply::Read(self.record.as_ref().map(|record| record.to_text("a")))
                }
                Request::Replace { new, .. } if !self.fails_writes => {
                    self.record = Some(Record::parse(&new, "a").unwrap());
                    Reply::Replaced(true)
                }
                _ => Reply::Failed("it is down".to_owned()),
            };
            self.protocol.receive(call.number, reply, self.now);
        }
        last
    }

    fn founds_within(&mut self, seconds: u32) -> bool {
        matches!(self.run(seconds), Some(Step::Found(_)))
    }
}

#[test]
fn a_survivor_lists_itself_and_waits_only_for_better_data() {
    for (index, founds) in [(8, true), (9, true), (10, false)] {
        let mut survivor = Outsider::new(State::Rescuing { allows_empty: false }, 30);
        let kept = KeptData { record: Record::new(State::Running, vec![OLD], 7), log_end: LOG_END };
        survivor.protocol.set_saved(Some(kept), None);
        let data = Some((OLD, LogPosition { index, ..LOG_END }));
        survivor.hear(Anchored { data, ..Anchored::default() });
        assert_eq!(survivor.founds_within(35), founds, "beside a log of {index}");
        assert_eq!(survivor.record.unwrap().members, ["own:1"]);
    }
}

#[test]
fn the_wait_for_leases_counts_from_the_last_sign_of_a_leader() {
    let mut instance = Outsider::new(State::Rescuing { allows_empty: true }, 30);
    instance.hear(Anchored { leader: NodeId::new(1), ..Anchored::default() });
    assert!(!instance.founds_within(60));
    instance.peer = None;
    assert!(!instance.founds_within(31));
    assert!(instance.founds_within(3));
}

#[test]
fn a_blank_record_keeps_the_zxid_and_its_wait_restarts_after_an_outage() {
    let mut instance = Outsider::new(State::Running, 0);
    instance.run(2);
    instance.record = None;
    assert!(!instance.founds_within(14));
    assert_eq!(instance.record.as_ref().map(|it| (it.state, it.zxid)), Some((State::Blank, 7)));
    instance.fails_reads = true;
    instance.run(2);
    instance.fails_reads = false;
    assert!(!instance.founds_within(16));
    assert!(instance.founds_within(4));
}

#[test]
fn an_instance_does_not_stop_while_its_founding_may_take_effect() {
    let mut instance = Outsider::new(State::Closed, 0);
    instance.fails_writes = true;
    assert!(matches!(instance.run(1), Some(Step::SaveIntent(_))));
    instance.protocol.leave(LEAVE_TIMEOUT, instance.now);
    assert_eq!(instance.run(5), None);
    let rival = vec![Lineage::from_bytes([2; 16]), OLD];
    instance.record = Some(Record::new(State::Founding, rival, 1 << 40));
    assert_eq!(instance.run(2), Some(Step::Stop));
}

#[test]
fn only_an_equal_request_shares_the_outcome_of_a_rescue() {
    let mut instance = Outsider::new(State::Running, 0);
    let outcomes = [false, false, true].map(|allows_empty| {
        let (requester, outcome) = crossbeam_channel::bounded(1);
        instance.protocol.request_rescue(allows_empty, requester, Duration::ZERO);
        outcome
    });
    instance.run(20);
    let expected = [RescueError::NoSurvivor, RescueError::NoSurvivor, RescueError::InProgress];
    assert_eq!(outcomes.map(|outcome| outcome.try_recv().unwrap().unwrap_err()), expected);
}
