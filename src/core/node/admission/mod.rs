//! The admission of peers: which processes this member accepts frames from, and whether it may
//! bootstrap or join a cluster (docs/design/identity.md).
//!
//! [`Admission`] is a sans-IO state machine inside the node. Its inputs are frames and ticks, each
//! with a read-only [`Context`] that describes the rest of the node. Its outputs are a [`Verdict`]
//! on each frame, [`Action`]s that the node carries out in order, and the local record, which the
//! node persists. `node::cluster::admitting` connects the admission to the node.
//!
//! A member without the state of a cluster is either a founder before its bootstrap, or a *joiner*,
//! which waits to be added to a cluster and for its first snapshot.
//!
//! Start reading at `verdict`, which applies the rules of the other files to one frame:
//!
//! | file | question |
//! |---|---|
//! | `identity` | Does a peer still have the store that it had, with all of its data? |
//! | `greetings` | When does this member send a `Hello`, and what does it learn from one? |
//! | `founding`, `bootstrap_check` | May this empty founder bootstrap a cluster? |
//! | `callers` | May this empty server join the cluster that contacts it? |
//! | `strangers` | Does a sender belong to another cluster with the same name? |
//! | `outdated` | Does a sender run a release that is too old? |
//! | `configured` | Do the configured peers belong to this cluster? |
//! | `numbered` | Which member id does a numbered server have now? |

pub(crate) mod bootstrap_check;
mod callers;
mod configured;
mod context;
mod founding;
mod greetings;
mod identity;
mod numbered;
mod outdated;
mod strangers;
mod verdict;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;

#[cfg(feature = "driver")]
pub(crate) use self::founding::Findings;
#[cfg(feature = "tcp")]
pub(crate) use self::founding::PresenceSource;
use self::{
    callers::Callers, configured::ConfiguredPeers, founding::Bootstrap, numbered::Replacements,
    outdated::OutdatedPeers, strangers::Strangers, verdict::Refusals,
};
pub use self::{configured::Conflict, identity::LocalRecordError};
pub(super) use self::{
    context::Context,
    identity::StoreIdentity,
    verdict::{Recipient, Verdict, removal_notice},
};
use crate::{
    base::{
        config::Config,
        id::{Incarnation, NodeId},
        release::Release,
    },
    core::{
        node::{Ended, Waiting},
        wire::{Body, DurablePromise},
    },
};

/// The state from which a member decides which peers it accepts, and which cluster it belongs to.
#[derive(Debug)]
pub(super) struct Admission {
    /// The pins, and the rest of the local record.
    identity: StoreIdentity,
    /// The limit on responses to senders that are not verified.
    refusals: Refusals,
    /// The evidence on whether an empty founder may bootstrap.
    bootstrap: Bootstrap,
    /// The lineages of the processes that have sent probes.
    strangers: Strangers,
    /// The clusters that an empty server may join.
    callers: Callers,
    /// The lineages of the peers that the configuration lists.
    configured: ConfiguredPeers,
    /// The ids under which numbered servers answer now.
    replacements: Replacements,
    /// The peers that are refused for their release.
    outdated: OutdatedPeers,
}

/// An effect of a decision, which the node must carry out before it passes the next input.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Action {
    /// Send a frame with this body to that member.
    Send(NodeId, Body),
    /// Stop the node.
    End(Ended),
    /// Report to Raft that the given peer is unreachable.
    ReportUnreachable(NodeId),
    /// Record the facts that a peer has announced in an accepted `Hello`.
    RecordAnnouncement { peer: NodeId, release: Release, is_disk_full: bool },
    /// Send all unanswered requests to the leader again.
    ResendToLeader,
}

impl Admission {
    /// Creates the state of a boot, from the identity that was loaded from its store.
    pub(super) fn new(config: &Config, identity: StoreIdentity) -> Self {
        Self {
            bootstrap: Bootstrap::new(config, &identity),
            identity,
            refusals: Refusals::default(),
            strangers: Strangers::default(),
            callers: Callers::default(),
            configured: ConfiguredPeers::default(),
            replacements: Replacements::default(),
            outdated: OutdatedPeers::default(),
        }
    }

    /// Advances the bootstrap, and sends the greetings and probes that are due.
    ///
    /// `awaits_voters` is `true` in a restored cluster that has too few voters to serve clients.
    /// Its leader then also probes the configured peers that are learners.
    pub(super) fn tick(&mut self, cx: &Context<'_>, awaits_voters: bool, out: &mut Vec<Action>) {
        self.refusals.start_tick();
        self.tick_founding(cx, out);
        self.tick_hellos(cx, out);
        self.tick_replacement(cx);
        self.tick_configured(cx, awaits_voters, out);
    }

    /// Records the Raft state with which this boot starts. Each `Hello` reports that state.
    pub(super) fn set_start(&mut self, term: u64, vote: u64, last_index: u64) {
        self.identity.set_start(term, vote, last_index);
    }

    /// Records the durable state that a peer's Raft message confirms. A later boot of that peer is
    /// rejected if it lacks this state.
    pub(super) fn record_promise(&mut self, from: NodeId, promise: DurablePromise) {
        self.identity.record_promise(from, promise);
    }

    /// Discards the state of removed members, whose ids are never reused.
    pub(super) fn forget(&mut self, removed: &BTreeSet<NodeId>) {
        self.identity.forget(removed);
    }

    /// Records durably whether the log may lack entries that this member has acknowledged.
    pub(super) fn set_recovering(&mut self, is_recovering: bool) {
        self.identity.set_recovering(is_recovering);
    }

    /// Records durably that the state has diverged at `index`.
    pub(super) fn set_diverged_at(&mut self, index: u64) {
        self.identity.set_diverged_at(index);
    }

    /// Records durably that the state has not diverged.
    pub(super) fn clear_divergence(&mut self) {
        self.identity.set_diverged_at(0);
    }

    /// Reports that the oldest local record from [`take_local_record`](Self::take_local_record) is
    /// durable.
    pub(super) fn local_record_persisted(&mut self) {
        self.identity.local_record_persisted();
    }

    /// Returns the local record to persist, if it has changed since the last call.
    pub(super) fn take_local_record(&mut self) -> Option<Bytes> {
        self.identity.take_local_record()
    }

    /// Returns `true` if the local record needs to be written.
    pub(super) fn has_local_record(&self) -> bool {
        self.identity.has_local_record()
    }

    /// Returns `true` if the node must wait until the next local record is durable.
    pub(super) fn needs_barrier(&self) -> bool {
        self.identity.needs_barrier()
    }

    /// Returns the local record for an empty joiner that replaces this node on the same open store,
    /// and so continues this boot.
    #[cfg(feature = "driver")]
    pub(super) fn local_record_of_joiner(&self) -> Bytes {
        self.identity.local_record_of_joiner()
    }

    /// Returns the store and the boot of this member.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.identity.own
    }

    /// Returns `true` once this boot is recorded durably. No message may be sent before that.
    pub(super) fn may_send(&self) -> bool {
        self.identity.may_send()
    }

    /// Returns `true` if this member may campaign, vote and acknowledge entries. A founder may not
    /// do so until it has completed the bootstrap.
    pub(super) fn takes_part_in_raft(&self) -> bool {
        self.identity.takes_part_in_raft()
    }

    /// Returns `true` if this member has the state of a cluster.
    pub(super) fn has_state(&self, cx: &Context<'_>) -> bool {
        self.identity.takes_part_in_raft() && !cx.is_joining()
    }

    /// Returns `true` if the log may lack entries that this member has acknowledged.
    pub(super) fn is_recovering(&self) -> bool {
        self.identity.is_recovering()
    }

    /// Returns the store and the boot that are pinned for `member`.
    pub(super) fn pin(&self, member: NodeId) -> Option<Incarnation> {
        self.identity.pin(member)
    }

    /// Returns the members that have a pin, including this one.
    pub(super) fn pinned_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.identity.pinned_members()
    }

    /// Returns `true` if a crash could forget the boot of `peer`, because its pin is not durable
    /// yet. The node drops that peer's Raft messages meanwhile.
    pub(super) fn is_unrecorded(&self, peer: NodeId) -> bool {
        self.identity.is_unrecorded(peer)
    }

    /// Returns `true` if the given incarnation of a member is durably pinned.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn has_pinned(&self, member: NodeId, incarnation: Incarnation) -> bool {
        self.identity.has_pinned(member, incarnation)
    }

    /// Returns the durable pins.
    #[cfg(feature = "sim")]
    pub(super) fn durable_pins(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.identity.durable_pins()
    }

    /// Returns the reason why this member does not vote yet: the handshake between the founders, or
    /// the recovery of a truncated log.
    pub(super) fn waiting(&self) -> Option<Waiting> {
        self.identity.waiting()
    }

    /// Returns this member's `Hello`. `reply` makes it ask for one in return.
    #[cfg(test)]
    pub(super) fn greeting(&self, reply: bool) -> crate::core::wire::Hello {
        self.identity.greeting(reply)
    }

    /// Returns the Unix time at which the store joined its cluster, or 0 if it is unknown.
    pub(super) fn member_since_ms(&self) -> u64 {
        self.identity.member_since_ms()
    }
}
