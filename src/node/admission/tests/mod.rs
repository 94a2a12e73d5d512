//! Tests of [`Admission`] alone, without a node, a log or a network.

mod bootstrap;
mod verdicts;

use std::{collections::BTreeMap, num::NonZeroU64};

use super::*;
use crate::{
    config::ConfigBuilder,
    consensus::MembershipChange,
    id::{Boot, ClusterId, Lineage, StoreId},
    namespace::Ancestry,
    node::{
        Peer, StepError,
        cluster::{heard::PeerActivity, membership::Membership, numbered::Addressing},
    },
    wire::{Frame, Hello, Opening, Openings, PeerProbe, Pin, Refusal},
};

const OWN_LINEAGE: Lineage = Lineage::from_bytes([1; 16]);
const OTHER_LINEAGE: Lineage = Lineage::from_bytes([2; 16]);
/// The checksum of the founders' bootstrap snapshot.
const CHECKSUM: u32 = 7;

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("ids are not 0")
}

fn cluster() -> ClusterId {
    ClusterId::named("test")
}

/// Returns a boot of a store. The original store of each member has that member's number.
fn boot(store: u8, counter: u64) -> Incarnation {
    let nonce = 1_000 * u64::from(store) + counter;
    Incarnation { store: StoreId::from_bytes([store; 16]), boot: Boot { counter, nonce } }
}

fn pin(member: u64, incarnation: Incarnation) -> Pin {
    Pin { node: id(member), incarnation }
}

/// Returns a frame for member 1.
fn frame(from: u64, incarnation: Incarnation, body: Body) -> Frame {
    Frame { cluster: cluster(), from: id(from), to: id(1), incarnation, body }
}

/// Returns a body that means nothing to the admission.
fn traffic() -> Body {
    Body::DigestAsk { index: 1 }
}

/// Returns the `Hello` of a founder that has not bootstrapped, and has no pins.
fn founder_hello() -> Hello {
    Hello {
        bootstrap: CHECKSUM,
        founder: true,
        founded: false,
        pins: Vec::new(),
        reply: false,
        opening: Opening::default(),
        receiver: None,
        release: Release::OWN,
        disk_full: false,
        member_since_ms: 0,
        agrees: false,
        answers: None,
    }
}

/// Returns the `Hello` of a member whose log records `store` for member 1.
fn member_hello(store: u8) -> Hello {
    Hello { founded: true, receiver: Some(boot(store, 1).store), ..founder_hello() }
}

/// Returns the response of a member whose cluster has a leader.
fn probe(lineage: Lineage) -> PeerProbe {
    PeerProbe {
        lineage,
        is_response: true,
        is_restored: false,
        is_joining: false,
        only_joins: false,
        lacks_leader: false,
        keeps_learner: false,
    }
}

fn founding(founders: &[u64]) -> ConfigBuilder {
    Config::founding(cluster(), id(1), founders.iter().copied().map(id))
}

/// The admission of member 1, with the parts of a node that it reads.
struct Fixture {
    admission: Admission,
    node: NodeState,
    /// The last record that was persisted.
    record: Option<Bytes>,
}

struct NodeState {
    config: Config,
    membership: Membership,
    peers: BTreeMap<NodeId, Peer>,
    activity: PeerActivity,
    ancestry: Ancestry,
    lineage: Lineage,
    leader: Option<NodeId>,
    tick: u64,
}

impl NodeState {
    fn context(&self) -> Context<'_> {
        Context {
            config: &self.config,
            addressing: Addressing::new(&self.config),
            membership: &self.membership,
            peers: &self.peers,
            activity: &self.activity,
            tick: self.tick,
            wall_ms: 5_000 + self.tick,
            lineage: self.lineage,
            ancestry: &self.ancestry,
            rules: Release::NEWEST_RULES,
            leader: self.leader,
            followed_leader: self.leader,
            leader_known_tick: if self.leader.is_some() { self.tick } else { 0 },
            is_leader: self.leader == Some(self.config.id),
            is_disk_full: false,
        }
    }
}

impl Fixture {
    /// Starts the first boot of a store, or the second one if there is a `record`.
    fn open(config: ConfigBuilder, record: Option<Bytes>) -> Self {
        let config = config.build().expect("the configuration is valid");
        let own = boot(1, if record.is_some() { 2 } else { 1 });
        let mut identity = Identity::new(id(1), own, CHECKSUM, None, config.founders.clone());
        if let Some(record) = record {
            identity.restore(record).expect("the record is usable");
        }
        identity.found_alone_if_permitted(&config);

        let admission = Admission::new(&config, identity);
        let node = NodeState {
            membership: config.founders.as_ref().map(Membership::founding).unwrap_or_default(),
            config,
            peers: BTreeMap::new(),
            activity: PeerActivity::default(),
            ancestry: Ancestry::default(),
            lineage: Lineage::NONE,
            leader: None,
            tick: 0,
        };
        let mut fixture = Self { admission, node, record: None };
        fixture.persist();
        fixture
    }

    /// Returns an empty founder of the members 1, 2 and 3.
    fn founder() -> Self {
        Self::open(founding(&[1, 2, 3]), None)
    }

    /// Returns an empty member that waits to be added.
    fn joiner() -> Self {
        Self::open(Config::joining(cluster(), id(1)), None)
    }

    /// Returns a follower of member 2.
    ///
    /// The log records the stores of the voters 1, 2 and 3. Member 4 is a learner whose store is
    /// not recorded yet, and member 5 was removed. Only the second boot of member 2 is pinned.
    fn follower() -> Self {
        let mut fixture = Self::joiner();
        let mut membership = Membership::founding(&[1, 2, 3].map(id).into());
        for member in 1..=3 {
            membership.pin(id(member.into()), boot(member, 1).store);
        }
        membership.apply(MembershipChange::AddLearner(id(4)));
        membership.apply(MembershipChange::Remove(id(5)));
        fixture.node.membership = membership;
        fixture.node.lineage = OWN_LINEAGE;
        fixture.node.leader = Some(id(2));
        fixture.receive(&frame(2, boot(2, 2), traffic())).0.expect("the leader is accepted");
        fixture.persist();
        fixture
    }

    /// Does with a frame what a node does.
    fn receive(&mut self, frame: &Frame) -> (Result<Verdict, StepError>, Vec<Action>) {
        let mut actions = Vec::new();
        let verdict = self.try_receive(frame, &mut actions);
        (verdict, actions)
    }

    fn try_receive(&mut self, frame: &Frame, out: &mut Vec<Action>) -> Result<Verdict, StepError> {
        let cx = self.node.context();
        let peer = cx.addressing.address_of(frame.from);
        if self.admission.check_address(&cx, peer, frame, out)? == Recipient::OtherId {
            return Ok(Verdict::Consumed);
        }
        let verdict = self.admission.check_frame(&cx, frame, out)?;
        if verdict != Verdict::Consumed {
            self.node.activity.note(frame.from, self.node.tick);
            if let Some(hello) = frame.body.hello() {
                let cx = self.node.context();
                self.admission.handle_hello(&cx, frame.from, frame.incarnation, hello, out)?;
            }
        }
        Ok(verdict)
    }

    fn tick(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.node.tick += 1;
        self.admission.tick(&self.node.context(), false, &mut actions);
        actions
    }

    /// Ticks for longer than `count` election timeouts.
    fn pass_elections(&mut self, count: u64) {
        for _ in 0..=self.node.context().election_timeouts(count) {
            self.tick();
        }
    }

    fn persist(&mut self) {
        while let Some(record) = self.admission.take_record() {
            self.record = Some(record);
            self.admission.record_persisted();
        }
    }
}

/// Describes the frames to send and the reason to stop, in order.
fn describe(actions: &[Action]) -> String {
    let mut words = Vec::new();
    for action in actions {
        words.push(match action {
            Action::Send(to, Body::Hello(hello)) if hello.reply => format!("greet {to}"),
            Action::Send(to, Body::Hello(_)) => format!("greet {to} back"),
            Action::Send(to, Body::PeerProbe(probe)) if probe.is_response => format!("answer {to}"),
            Action::Send(to, Body::PeerProbe(_)) => format!("probe {to}"),
            Action::Send(to, Body::Refused { reason, .. }) => format!("reject {to} as {reason:?}"),
            Action::End(Ended::Wiped { .. }) => "end as Wiped".to_owned(),
            Action::End(Ended::RolledBack { .. }) => "end as RolledBack".to_owned(),
            Action::End(Ended::Removed { .. }) => "end as Removed".to_owned(),
            Action::ResendToLeader => "repeat".to_owned(),
            Action::RecordAnnouncement { .. } => continue,
            other => format!("{other:?}"),
        });
    }
    words.join(", ")
}
