//! Decisions of the anchor's protocol that depend on exact sequences of replies
//! (docs/design/anchor.md).
//!
//! A test drives the `Protocol` of one `Instance` in virtual time, where `run(n)` takes `n`
//! seconds. It plays the node, the peers and the other writers of the anchor by changing the
//! instance's fields between turns. The submodules add helpers to `Instance`.
//!
//! The cluster's name is `a`. The instance has the address `own:1`, and as a member the id 1. Its
//! data and the first record both have the zxid 7.

mod activity;
mod calls;
mod invitations;
mod members;
mod outages;
mod outsiders;
mod recoveries;
mod rescues;
mod restarts;
mod stops;
mod ties;

use std::{collections::BTreeSet, time::Duration};

use super::*;
use crate::{
    base::{
        config::Config,
        id::{Boot, ClusterId, Lineage, NodeId, StoreId, Zxid},
    },
    core::node::{MemberEntry, Node, Restored, Status},
    member::{
        RescueError,
        introduction::{Anchored, Introduction, LogPosition},
        settings::Settings,
    },
};

/// The cluster that the record names at first.
const OLD: Lineage = Lineage::from_bytes([1; 16]);
/// The predecessor that the store of a restarting member names.
const OLDEST: Lineage = Lineage::from_bytes([3; 16]);
/// Another cluster. It is the successor of `OLD` if a record lists it before `OLD`.
const OTHER: Lineage = Lineage::from_bytes([2; 16]);
/// The end of the log in the instance's kept data, or in its store while it restarts.
const LOG_END: LogPosition = LogPosition { term: 2, index: 9 };
/// The nonce of the instance's process.
const NONCE: u64 = 1;

/// The protocol of one instance, its inputs and its anchor. Steps are not carried out.
struct Instance {
    protocol: Protocol,
    position: Position,
    /// The content of the anchor. `None` is a deleted record.
    record: Option<Record>,
    /// The result of every read in place of `record`, as from a replica that lags.
    stale_record: Option<Record>,
    /// A peer's description of itself in its latest probe, or `None` if no peer answers.
    peer: Option<Introduction>,
    /// Further peers, for the rules that count them.
    other_peers: Vec<Introduction>,
    /// The lineages of the peers that have restarted with data, and have not started their nodes
    /// yet.
    restarting: Vec<Lineage>,
    /// Whether a peer answers that has not read its data directory yet.
    has_starting_peer: bool,
    fails_reads: bool,
    fails_writes: bool,
    /// The time that passes during each call.
    call_time: Duration,
    now: Duration,
    reads: usize,
    /// The number of writes that have taken effect.
    writes: usize,
    /// The number of permits that the protocol has granted.
    permits: usize,
    /// The reason for waiting that the last turn has given.
    waiting: Option<String>,
    warning: Option<String>,
}

/// The state of the instance's node, as the owned form of a [`InstanceStanding`]. An instance is
/// `Outside` if it runs no node, and `former` is then the last cluster that it has belonged to. It
/// is `Restarting` while it has a member's store whose node has not started.
enum Position {
    Outside { former: Option<Lineage> },
    Restarting,
    Joining,
    Member(Box<Member>),
}

/// The owned form of [`MemberFacts`].
struct Member {
    status: Status,
    addresses: Vec<String>,
    is_isolated: bool,
    is_last_voter: bool,
    successor: Successor,
}

impl Instance {
    /// Returns an instance without a node, whose anchor describes the cluster `OLD` in this
    /// `state`. `wait` is the record's wait in seconds.
    fn new(state: State, wait: u64) -> Self {
        let wait = Some(Duration::from_secs(wait));
        Self {
            protocol: Protocol::new(&settings()),
            position: Position::Outside { former: None },
            record: Some(Record { wait, ..Record::new(state, vec![OLD], 7) }),
            stale_record: None,
            peer: None,
            other_peers: Vec::new(),
            restarting: Vec::new(),
            has_starting_peer: false,
            permits: 0,
            fails_reads: false,
            fails_writes: false,
            call_time: Duration::ZERO,
            now: Duration::ZERO,
            reads: 0,
            writes: 0,
            waiting: None,
            warning: None,
        }
    }

    /// Returns voter 1 of the running cluster `OLD`, which follows `leader`. It leads if that is 1,
    /// and has no leader if that is `None` or 0.
    fn voter_with_leader(leader: Option<u64>) -> Self {
        let id = NodeId::new(1).unwrap();
        let config = Config::joining(ClusterId::named("a"), id).build().unwrap();
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 0 });
        // An empty node only supplies a `Status`, whose relevant fields are then set.
        let mut status = Node::open(config, restored).unwrap().status();
        status.lineage = OLD;
        status.zxid = Zxid::new(7);
        status.leader = leader.and_then(NodeId::new);
        status.members = [(id, MemberEntry::new(true, None))].into();
        let member = Member {
            status,
            addresses: vec!["own:1".to_owned()],
            is_isolated: false,
            is_last_voter: false,
            successor: Successor::Missing,
        };
        Self { position: Position::Member(Box::new(member)), ..Self::new(State::Running, 0) }
    }

    fn member(&mut self) -> &mut Member {
        let Position::Member(member) = &mut self.position else { panic!("it is not a member") };
        member
    }

    fn record(&mut self) -> &mut Record {
        self.record.as_mut().expect("the anchor has a record")
    }

    /// Gives the instance kept data of the cluster `OLD`. `state` is `Closed` if the instance was
    /// its last member, and otherwise `Running`.
    fn keep_data(&mut self, state: State) {
        let kept = KeptData { record: Record::new(state, vec![OLD], 7), log_end: LOG_END };
        self.protocol.set_anchor_files(Some(kept), None);
    }

    /// Lets a peer of the cluster `OLD` report `anchored` in every turn from now on.
    fn hear(&mut self, anchored: Anchored) {
        let anchored = Some(anchored);
        self.peer = Some(Introduction { lineage: Some(OLD), anchored, ..Introduction::default() });
    }

    /// Lets a peer report that member 2 leads the cluster `lineage`.
    fn hear_leader(&mut self, lineage: Lineage) {
        let anchored = Some(Anchored { leader: NodeId::new(2), ..Anchored::default() });
        let lineage = Some(lineage);
        self.peer = Some(Introduction { lineage, anchored, ..Introduction::default() });
    }

    /// Takes turns for this time, and returns the last step that the protocol has asked for.
    fn run(&mut self, seconds: u32) -> Option<Step> {
        let mut last = None;
        for _ in 0..seconds * 10 {
            last = self.turn().or(last);
        }
        last
    }

    /// Takes one turn after 100 ms, and answers its call.
    fn turn(&mut self) -> Option<Step> {
        self.now += Duration::from_millis(100);
        let id = NodeId::new(1).unwrap();
        let store =
            UnstartedStore { id, lineage: OLD, predecessors: vec![OLDEST], log_end: LOG_END };
        let standing = match &self.position {
            Position::Outside { former } => InstanceStanding::Outside { former: *former },
            Position::Restarting => InstanceStanding::Restarting(&store),
            Position::Joining => InstanceStanding::Joining(OLD),
            Position::Member(member) => InstanceStanding::Member(MemberFacts {
                status: &member.status,
                addresses: member.addresses.clone(),
                is_isolated: member.is_isolated,
                is_last_voter: member.is_last_voter,
                successor: member.successor,
            }),
        };
        let decision = self.protocol.turn(&Facts {
            standing,
            address: "own:1".to_owned(),
            peers: self.peer.iter().chain(&self.other_peers).collect(),
            restarting: self.restarting.clone(),
            has_starting_peer: self.has_starting_peer,
            seed_with_data: None,
            now: self.now,
        });
        self.permits += usize::from(decision.granted.is_some());
        self.waiting = decision.waiting;
        self.warning = decision.warning;
        if let Some(call) = decision.call {
            let reply = self.answer(call.request);
            self.now += self.call_time;
            self.protocol.receive(call.number, reply, self.now);
        }
        decision.step
    }

    /// Plays the anchor, in which a write is a compare-and-set.
    fn answer(&mut self, request: AnchorRequest) -> AnchorReply {
        let text = self.record.as_ref().map(|record| record.to_text("a"));
        let failure = AnchorReply::Failed("it is down".to_owned());
        match request {
            AnchorRequest::Read => {
                self.reads += 1;
                let stale = self.stale_record.as_ref().map(|record| record.to_text("a"));
                if self.fails_reads { failure } else { AnchorReply::Read(stale.or(text)) }
            }
            AnchorRequest::Replace { .. } if self.fails_writes => failure,
            AnchorRequest::Replace { old, .. } if old != text => AnchorReply::Replaced(false),
            AnchorRequest::Replace { new, .. } => {
                self.record = Some(Record::parse(&new, "a").unwrap());
                self.writes += 1;
                AnchorReply::Replaced(true)
            }
        }
    }

    fn founds_within(&mut self, seconds: u32) -> bool {
        matches!(self.run(seconds), Some(Step::Found(_)))
    }

    #[track_caller]
    fn assert_waits_for(&self, text: &str) {
        let reason = self.waiting.as_deref().unwrap_or_default();
        assert!(reason.contains(text), "{reason:?} lacks {text:?}");
    }
}

fn settings() -> Settings {
    Settings {
        cluster: "a".to_owned(),
        founders: BTreeSet::new(),
        seeds: BTreeSet::new(),
        found_at_once: false,
        never_found: false,
        is_in_process: false,
        are_founders_temporary: false,
        advertise: None,
        listen: ([127, 0, 0, 1], 1).into(),
        session_ttl: Duration::ZERO,
        nonce: NONCE,
        anchor: None,
    }
}

#[test]
fn a_survivor_lists_itself_and_waits_only_for_better_data() {
    // The peer's log is shorter than the survivor's, as long, or longer. 35 s cover the record's
    // wait of 30 s and the margin.
    for (index, founds) in [(8, true), (9, true), (10, false)] {
        let mut survivor = Instance::new(State::Rescuing { allows_empty: false }, 30);
        survivor.keep_data(State::Running);
        let data = Some((OLD, LogPosition { index, ..LOG_END }));
        survivor.hear(Anchored { data, ..Anchored::default() });
        assert_eq!(survivor.founds_within(35), founds, "beside a log of {index}");
        assert_eq!(survivor.record.unwrap().members, ["own:1"]);
    }
}

#[test]
fn the_wait_for_leases_counts_from_the_last_sign_of_a_leader() {
    let mut instance = Instance::new(State::Rescuing { allows_empty: true }, 30);
    instance.hear(Anchored { leader: NodeId::new(1), ..Anchored::default() });
    assert!(!instance.founds_within(60));
    instance.peer = None;
    // The margin is 2 % and 1 s, so the wait of 30 s takes 31.6 s.
    assert!(!instance.founds_within(31));
    assert!(instance.founds_within(3));
}

/// An instance writes a blank record in place of a deleted one. Its wait is 15 s, or 16.3 s with
/// the margin, in which a running cluster could write its own record again.
#[test]
fn a_blank_record_keeps_the_zxid_and_its_wait_restarts_after_an_outage() {
    let mut instance = Instance::new(State::Running, 0);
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
    let mut instance = Instance::new(State::Closed, 0);
    // The write fails, but the instance cannot know that it will not be applied later.
    instance.fails_writes = true;
    assert!(matches!(instance.run(1), Some(Step::SaveIntent(_))));
    instance.protocol.leave(Patience::DEFAULT, instance.now);
    assert_eq!(instance.run(5), None);
    // A rival's founding, which has raised the zxid, proves that this instance has lost.
    let rival = vec![OTHER, OLD];
    instance.record = Some(Record::new(State::Founding, rival, 1 << 40));
    assert_eq!(instance.run(2), Some(Step::Stop));
}

#[test]
fn only_an_equal_request_shares_the_outcome_of_a_rescue() {
    let mut instance = Instance::new(State::Running, 0);
    // The second request equals the first, and the third differs by allowing an empty tree.
    let outcomes = [false, false, true].map(|allows_empty| {
        let (requester, outcome) = crossbeam_channel::bounded(1);
        instance.protocol.request_rescue(allows_empty, requester, Duration::ZERO);
        outcome
    });
    // A rescue checks for 15 s that the record is not renewed, and then looks for data.
    instance.run(20);
    let expected = [RescueError::NoSurvivor, RescueError::NoSurvivor, RescueError::InProgress];
    assert_eq!(outcomes.map(|outcome| outcome.try_recv().unwrap().unwrap_err()), expected);
}
