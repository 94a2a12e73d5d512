//! Tests of [`Admission`] alone, without a node, a log or a network.
//!
//! The `Fixture` is always member 1, and the tests hand it frames from other members. The numbers
//! mean:
//!
//! - Members 2 and 3 are the other voters or founders, 4 is a learner, and 5 was removed.
//! - Members 6 to 9 are unknown to member 1.
//! - Each member's original store has that member's number. Store 9 is any other store.
//! - With `numbered`, ids that are equal modulo 100 belong to one server, so 201 is another id of
//!   this server, and 202 and 203 are replacements of the servers 2 and 3.
//!
//! A frame is written as sender, store and boot counter: `plain(2, 9, 1)` is from member 2, on the
//! first boot of store 9. `check` runs a table of cases, and compares the actions in the words of
//! `describe`.

mod bootstrap;
mod callers;
#[cfg(feature = "tcp")]
mod findings;
mod local_record;
mod outdated;
mod pins;
mod replacements;
mod strangers;
mod verdicts;

use std::{collections::BTreeMap, num::NonZeroU64, time::Duration};

use super::*;
use crate::{
    base::{
        config::ConfigBuilder,
        id::{Boot, ClusterId, Lineage, StoreId},
    },
    core::{
        consensus::MembershipChange,
        namespace::Ancestry,
        node::{
            Peer, StepError,
            cluster::{heard::PeerActivity, membership::Membership, numbered::Addressing},
        },
        wire::{Frame, Hello, Opening, Openings, PeerProbe, Pin, Refusal},
    },
};

const OWN_LINEAGE: Lineage = Lineage::from_bytes([1; 16]);
const OTHER_LINEAGE: Lineage = Lineage::from_bytes([2; 16]);
/// The checksum of the initial state of a new cluster, on which its founders must agree.
const CHECKSUM: u32 = 7;
/// Longer than any period for which an empty founder listens for an existing cluster.
const LONG: Duration = Duration::from_secs(10);

// The verdicts that `check` compares. A frame is consumed if only the admission handles it, as a
// probe or a rejection. From `WIPED` on, they are the reasons for refusing a frame.
const ACCEPTED: &str = "accepted";
const RESTARTED: &str = "accepted after a restart";
const CONSUMED: &str = "consumed";
const WIPED: &str = "its store differs from the one recorded for its id";
const ROLLED_BACK: &str = "its store was rolled back to an older copy";
const REMOVED: &str = "it was removed from the cluster";
const NOT_A_MEMBER: &str = "it is not a member";
const UNANSWERED: &str = "it has restarted and has not answered a hello message yet";
const UNREACHED: &str = "no configured server has answered for its cluster";

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("ids are not 0")
}

fn cluster() -> ClusterId {
    ClusterId::named("test")
}

/// Returns the boot with that `counter` of a store. The original store of each member has that
/// member's number. The boot's nonce differs for each store and counter.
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

/// Returns a response to a probe, from a member whose cluster has a leader.
fn probe(lineage: Lineage) -> PeerProbe {
    PeerProbe {
        lineage,
        is_response: true,
        is_restored: false,
        is_joining: false,
        only_joins: false,
        asks_to_found: false,
        lacks_leader: false,
        keeps_learner: false,
    }
}

fn founding(founders: &[u64]) -> ConfigBuilder {
    Config::founding(cluster(), id(1), founders.iter().copied().map(id))
}

fn joining() -> ConfigBuilder {
    Config::joining(cluster(), id(1))
}

/// Returns the configuration of a sole founder that restores a backup.
fn restoring() -> ConfigBuilder {
    Config::restoring(cluster(), id(1), [id(1)], [Bytes::from_static(b"backup")])
}

/// The admission of member 1, with the parts of a node that it reads.
struct Fixture {
    admission: Admission,
    node: NodeState,
    /// The last local record that was persisted.
    local_record: Option<Bytes>,
}

/// The values that a node would provide in the `Context`.
struct NodeState {
    config: Config,
    membership: Membership,
    peers: BTreeMap<NodeId, Peer>,
    activity: PeerActivity,
    ancestry: Ancestry,
    lineage: Lineage,
    rules: Release,
    leader: Option<NodeId>,
    tick: u64,
    mono: Duration,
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
            mono: self.mono,
            // Any time serves that grows with the ticks, and is not 0, which means unknown.
            wall_ms: 5_000 + self.tick,
            lineage: self.lineage,
            ancestry: &self.ancestry,
            rules: self.rules,
            leader: self.leader,
            followed_leader: self.leader,
            leader_known_tick: if self.leader.is_some() { self.tick } else { 0 },
            is_leader: self.leader == Some(self.config.id),
            is_disk_full: false,
        }
    }
}

impl Fixture {
    /// Starts the first boot of a store, or the second one if there is a `local_record`.
    fn open(config: ConfigBuilder, local_record: Option<Bytes>) -> Self {
        let mut fixture = Self::unasked(config, local_record);
        fixture.admission.ask_to_found(&fixture.node.context(), bootstrap_check::REQUEST_LIFETIME);
        fixture
    }

    /// Like `open`, without the request to found a cluster.
    fn unasked(config: ConfigBuilder, local_record: Option<Bytes>) -> Self {
        let config = config.build().expect("the configuration is valid");
        let own = boot(1, if local_record.is_some() { 2 } else { 1 });
        let backup = config.backup.as_ref().map(|backup| backup.crc);
        let mut identity =
            StoreIdentity::new(id(1), own, CHECKSUM, backup, config.founders.clone());
        if let Some(local_record) = local_record {
            identity.restore(local_record).expect("the record is usable");
        }
        // A sole founder that need not listen for an existing cluster bootstraps as it opens.
        identity.found_alone_if_approved(&config);

        let admission = Admission::new(&config, identity);
        let node = NodeState {
            membership: config.founders.as_ref().map(Membership::founding).unwrap_or_default(),
            config,
            peers: BTreeMap::new(),
            activity: PeerActivity::default(),
            ancestry: Ancestry::default(),
            lineage: Lineage::NONE,
            rules: Release::NEWEST_RULES,
            leader: None,
            tick: 0,
            mono: Duration::ZERO,
        };
        let mut fixture = Self { admission, node, local_record: None };
        fixture.persist();
        fixture
    }

    /// Returns an empty founder of the members 1, 2 and 3.
    fn founder() -> Self {
        Self::open(founding(&[1, 2, 3]), None)
    }

    /// Returns an empty member that waits to be added.
    fn joiner() -> Self {
        Self::open(joining(), None)
    }

    /// Returns a sole founder that has yet to bootstrap from a backup of another cluster.
    fn restorer() -> Self {
        let mut fixture = Self::open(restoring(), None);
        fixture.node.ancestry.predecessors = [OTHER_LINEAGE].into();
        fixture
    }

    /// Returns the only voter of a cluster that it has bootstrapped alone.
    fn sole_voter() -> Self {
        let mut fixture = Self::open(founding(&[1]).found_at_once(true), None);
        fixture.node.lineage = OWN_LINEAGE;
        fixture.node.leader = Some(id(1));
        fixture.tick();
        fixture.persist();
        fixture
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

    /// Passes a frame through the same checks as a node does. Returns the verdict and the actions.
    fn receive(&mut self, frame: &Frame) -> (Result<Verdict, StepError>, Vec<Action>) {
        let mut actions = Vec::new();
        let verdict = self.try_receive(frame, &mut actions);
        (verdict, actions)
    }

    /// Receives frames whose verdicts do not matter, and returns the actions for the last one.
    fn receive_all(&mut self, frames: &[Frame]) -> Vec<Action> {
        let mut actions = Vec::new();
        for frame in frames {
            actions = self.receive(frame).1;
        }
        actions
    }

    fn try_receive(&mut self, frame: &Frame, out: &mut Vec<Action>) -> Result<Verdict, StepError> {
        let cx = self.node.context();
        // The transport reports the right sender, by the name that it has for that member.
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
        // `false` means that this is no restored cluster that waits for its voters.
        self.admission.tick(&self.node.context(), false, &mut actions);
        actions
    }

    /// Ticks for longer than `count` election timeouts.
    fn pass_elections(&mut self, count: u64) {
        for _ in 0..=self.node.context().election_timeouts(count) {
            self.tick();
        }
    }

    fn pass(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / self.node.config.tick_interval.as_millis() {
            self.tick();
        }
    }

    /// Gives the transport an address for `peer`, and a connection to it.
    fn dial(&mut self, peer: u64) {
        self.node.peers.insert(id(peer), Peer::new(format!("server-{peer}:1"), true));
    }

    /// Returns `true` if this member tells others that it waits for an existing cluster.
    fn only_joins(&self) -> bool {
        self.admission.presence(&self.node.context()).only_joins
    }

    fn persist(&mut self) {
        while let Some(local_record) = self.admission.take_local_record() {
            self.local_record = Some(local_record);
            self.admission.local_record_persisted();
        }
    }
}

/// Describes the frames to send and the reason to stop, in order.
///
/// "greet 2" is a `Hello` that asks member 2 for a reply, and "greet 2 back" one that does not.
/// "probe 2" is a probe, and "answer 2" the response to one. "repeat" resends the pending requests
/// to the leader.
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
            // Every accepted `Hello` causes this action.
            Action::RecordAnnouncement { .. } => continue,
            other => format!("{other:?}"),
        });
    }
    words.join(", ")
}

/// A name, frames that arrive in one tick, and the verdict and the actions for the last of them.
type Case = (&'static str, Vec<Frame>, &'static str, &'static str);

/// Runs each case on a new receiver.
fn check(receiver: impl Fn() -> Fixture, cases: Vec<Case>) {
    for (name, frames, expected_verdict, expected_actions) in cases {
        let mut fixture = receiver();
        let mut results: Vec<_> = frames.iter().map(|frame| fixture.receive(frame)).collect();
        let (verdict, actions) = results.pop().expect("a case has a frame");
        let verdict = match verdict {
            Ok(Verdict::Accept { has_restarted: false }) => ACCEPTED,
            Ok(Verdict::Accept { has_restarted: true }) => RESTARTED,
            Ok(Verdict::Consumed) => CONSUMED,
            Err(StepError::Refused { why, .. }) => why,
            Err(StepError::OtherCluster) => "other cluster",
            Err(StepError::Address { .. }) => "wrong address",
            Err(other) => panic!("{name}: {other}"),
        };
        let actions = describe(&actions);
        assert_eq!((verdict, actions.as_str()), (expected_verdict, expected_actions), "{name}");
    }
}

/// Returns ordinary traffic of the member `from`, from the boot with that `counter` of `store`.
fn plain(from: u64, store: u8, counter: u64) -> Frame {
    frame(from, boot(store, counter), traffic())
}

/// Like `plain`, but with a `Hello`.
fn greeting(from: u64, store: u8, counter: u64, hello: Hello) -> Frame {
    frame(from, boot(store, counter), Body::Hello(hello))
}

/// Returns a probe from the first boot of a member's original store.
fn probing(from: u8, probe: PeerProbe) -> Frame {
    frame(from.into(), boot(from, 1), Body::PeerProbe(probe))
}

/// Returns a probe that asks for a response, from a member whose cluster has a leader.
fn request(lineage: Lineage) -> PeerProbe {
    PeerProbe { is_response: false, ..probe(lineage) }
}

/// Returns a rejection of the boot `of`, with the incarnation that the sender knows for member 1.
fn rejection(reason: Refusal, of: Incarnation, known: Option<Incarnation>) -> Body {
    let known = known.map(|known| pin(1, known));
    Body::Refused {
        reason,
        known,
        promise: DurablePromise::default(),
        answers: Some(of.boot.nonce),
    }
}

/// Returns the frame in which `from`, on the second boot of `store`, tells member 1 that it was
/// removed.
fn removal(from: u64, store: u8) -> Frame {
    frame(from, boot(store, 2), rejection(Refusal::Removed, boot(1, 1), None))
}

/// Returns the response to a `Hello` of member 1's first boot, from a boot that follows `earlier`.
/// Its `opening` lists that earlier boot, which shows that the store was not rolled back. A
/// `since` of 0 declares the list complete.
fn answer_after(earlier: Incarnation) -> Hello {
    let before = Openings { earlier: vec![earlier.boot], since: 0 };
    let opening = Opening { before, ..Opening::default() };
    Hello { opening, answers: Some(boot(1, 1).boot.nonce), ..member_hello(1) }
}

/// Returns a member whose leader has long been lost.
fn leaderless() -> Fixture {
    let mut fixture = Fixture::follower();
    fixture.node.leader = None;
    fixture.pass_elections(2);
    fixture
}

/// Turns the member into a self-healing server, which peers address by its id modulo 100.
fn numbered(mut fixture: Fixture) -> Fixture {
    fixture.node.config.heals = true;
    fixture.node.config.id_modulus = NonZeroU64::new(100);
    fixture.node.config.addresses_by_number = true;
    fixture
}

/// Returns an empty numbered server that waits to be added, and dials server 2.
fn empty_server() -> Fixture {
    let mut fixture = numbered(Fixture::joiner());
    fixture.dial(2);
    fixture
}

/// Returns the probe of an empty founder.
fn empty_probe() -> PeerProbe {
    leaderless_probe(Lineage::NONE)
}

fn leaderless_probe(lineage: Lineage) -> PeerProbe {
    PeerProbe { lacks_leader: true, ..probe(lineage) }
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(id).collect()
}

/// Returns the last probe among `actions` that goes to `to`.
fn probe_sent_to(to: u64, actions: &[Action]) -> PeerProbe {
    for action in actions.iter().rev() {
        match action {
            Action::Send(peer, Body::PeerProbe(probe)) if *peer == id(to) => return *probe,
            _ => {}
        }
    }
    panic!("no probe goes to {to}: {actions:?}");
}
