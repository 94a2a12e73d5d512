//! Tracking of which peers are responsive, by which the leader checks membership changes
//! (docs/design/membership.md, "Keeping a quorum").

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::{collections::CollectOrdered, id::NodeId, mutant::Mutant},
    core::{
        consensus::MembershipChange,
        node::{Node, cluster::membership::Membership},
    },
};

/// The tick of the last accepted frame from each peer.
#[derive(Debug, Default)]
pub(in crate::core::node) struct PeerActivity {
    last_frame_ticks: BTreeMap<NodeId, u64>,
    /// The peers whose connections have closed since their last frames.
    closed: BTreeSet<NodeId>,
    /// On the leader, set while a change of the voters waits for their responses.
    pub(in crate::core::node) quorum_check: Option<QuorumCheck>,
}

/// A leader's wait for fresh responses from the voters, before it proposes a change of the voters.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct QuorumCheck {
    /// The tick at which the wait began.
    since_tick: u64,
    /// The last index of the log at that tick.
    last_index: u64,
    /// The tick at which the change was last tried.
    tried_tick: u64,
}

impl PeerActivity {
    /// Records that a frame from `member` was accepted.
    pub(in crate::core::node) fn note(&mut self, member: NodeId, tick: u64) {
        self.last_frame_ticks.insert(member, tick);
        self.closed.remove(&member);
    }

    /// Records that the connection from `member` has closed.
    pub(in crate::core::node) fn note_closed(&mut self, member: NodeId) {
        // The transport may report any id, so the set is limited to the peers that were heard.
        if self.last_frame_ticks.contains_key(&member) {
            self.closed.insert(member);
        }
    }

    /// Discards the state of a member that has been removed.
    pub(in crate::core::node) fn forget(&mut self, member: NodeId) {
        self.last_frame_ticks.remove(&member);
        self.closed.remove(&member);
    }

    /// Returns `true` if the connection from `member` has closed, and no frame has arrived since.
    pub(in crate::core::node) fn has_closed(&self, member: NodeId) -> bool {
        self.closed.contains(&member)
    }

    /// Returns `true` if a frame from `member` was accepted within the last `ticks` ticks.
    pub(in crate::core::node) fn within(&self, member: NodeId, tick: u64, ticks: u64) -> bool {
        self.last_frame_ticks.get(&member).is_some_and(|last| tick - last <= ticks)
    }

    /// Returns `true` if a frame from `member` was accepted later than `tick`.
    fn has_sent_since(&self, member: NodeId, tick: u64) -> bool {
        self.last_frame_ticks.get(&member).is_some_and(|last| *last > tick)
    }
}

impl Node {
    /// Reports that `peer` is in the middle of a frame that takes long to arrive
    /// (docs/design/elections.md, "Large frames").
    pub(crate) fn partial_frame(&mut self, peer: NodeId) {
        // Without a limit, a leader whose link barely moves could never be replaced.
        let ticks_max = u64::from(self.config.election_ticks) * PARTIAL_FRAME_ELECTIONS;
        if self.is_stopped_or_quarantined() || !self.heard.within(peer, self.clock.tick, ticks_max)
        {
            return;
        }
        // Raft then neither campaigns against this peer nor counts it as lost.
        self.consensus.note_alive(peer);
        if self.following.leader == Some(peer) {
            // The leader's heartbeats wait behind the frame, so this member cannot answer them. It
            // begins a read round instead, a request for the commit index, which shows the leader
            // that this member still follows it. The next drain sends that request.
            self.drain.is_due = true;
            self.reads.rounds.repeat();
        }
    }

    /// Counts the pieces of split frames that have arrived since the last tick as signs of life of
    /// their senders, whose heartbeats wait behind those frames.
    pub(in crate::core::node) fn tick_pieces(&mut self) {
        let heartbeat_ticks = u64::from(self.config.heartbeat_ticks);
        for address in std::mem::take(&mut self.fragments.piece_senders) {
            // Pieces carry no member id, only the transport's name for their sender.
            for peer in self.ids_at(address) {
                // A recent whole frame has already shown that the peer is alive.
                if !self.heard.within(peer, self.clock.tick, heartbeat_ticks) {
                    self.partial_frame(peer);
                }
            }
        }
    }

    /// Returns `true` if `member` is this member or has sent a frame within an election timeout.
    pub(in crate::core::node) fn is_responsive(&self, member: NodeId) -> bool {
        let ticks = u64::from(self.config.election_ticks);
        member == self.config.id || self.heard.within(member, self.clock.tick, ticks)
    }

    /// Begins an election without waiting for the election timeout, once a quorum has appeared
    /// after this member's start (docs/design/elections.md, "The start of a cluster").
    pub(in crate::core::node) fn elect_first_leader(&mut self) {
        if !self.consensus.is_starting() {
            return;
        }
        let voters = self.membership.voters();
        let present = Vec::from_iter(voters.iter().copied().filter(|id| self.is_responsive(*id)));
        // A sole voter has further conditions to meet, which `elects_itself` checks.
        if voters.len() > 1 && present.len() > voters.len() / 2 {
            self.consensus.suspect_no_leader(present);
        }
    }

    /// Returns the unresponsive voters.
    pub(in crate::core::node) fn silent(&self, membership: &Membership) -> BTreeSet<NodeId> {
        membership.voters().into_iter().filter(|id| !self.is_responsive(*id)).collect_set()
    }

    /// Returns `true` if the leader can expect `member` to acknowledge the next entry. A responsive
    /// member may still lag far behind.
    pub(in crate::core::node) fn keeps_up(&self, member: NodeId) -> bool {
        let lags = !self.consensus.keeps_up(member) && !Mutant::LaggingCounted.active();
        member == self.config.id || (self.is_responsive(member) && !lags)
    }

    /// On the leader, returns the number of entries that each peer has not acknowledged.
    #[cfg(any(feature = "metrics", all(feature = "sim", quorate_dev)))]
    pub(crate) fn lags(&self) -> BTreeMap<NodeId, u64> {
        let last = self.consensus.last_index();
        let mut lags = BTreeMap::new();
        for peer in self.others() {
            let matched = self.consensus.progress(peer).map_or(last, |progress| progress.matched);
            lags.insert(peer, last.saturating_sub(matched));
        }
        lags
    }

    /// Returns the unresponsive or lagging voters, if the others are not a quorum after `change`.
    pub(in crate::core::node) fn voters_missing_for_quorum(
        &self,
        change: MembershipChange,
    ) -> Option<BTreeSet<NodeId>> {
        let mut after = self.membership.clone();
        after.apply(change);
        let mut missing = after.voters();
        let voters = missing.len();
        missing.retain(|id| !self.keeps_up(*id));
        let has_quorum = (voters - missing.len()) * 2 > voters;
        if has_quorum || Mutant::MajorityUnchecked.active() {
            return None;
        }
        Some(missing)
    }

    /// Returns `true` if a quorum of the voters after `change` has responded since the change was
    /// requested, and has acknowledged the log up to then. Without this check, a member that has
    /// just crashed, or whose disk has just filled up, would count as responsive.
    ///
    /// The first call starts the check, and the caller retries until it passes.
    pub(in crate::core::node) fn has_confirmed_quorum(&mut self, change: MembershipChange) -> bool {
        let mut after = self.membership.clone();
        after.apply(change);
        let voters = after.voters();
        // A change that concerns only learners cannot cost the quorum.
        if voters == self.membership.voters() || Mutant::MajorityUnchecked.active() {
            return true;
        }

        // Each retry of a change continues the same check, for up to `lag_ticks_max`, the time that
        // a voter may take to acknowledge an entry and still keep up. An older or abandoned check
        // starts anew, because the responses since its start show nothing about the present.
        let tick = self.clock.tick;
        let retry_ticks_max = u64::from(self.config.election_ticks) * ABANDONED_CHECK_ELECTIONS;
        let is_current = |check: &QuorumCheck| {
            let is_abandoned = tick - check.tried_tick > retry_ticks_max;
            !is_abandoned && tick - check.since_tick <= u64::from(self.consensus.lag_ticks_max())
        };
        let (since_tick, last_index) = match self.heard.quorum_check {
            Some(check) if is_current(&check) => (check.since_tick, check.last_index),
            _ => (tick, self.consensus.last_index()),
        };

        let has_responded = |voter: NodeId| {
            let has_log = Mutant::LaggingCounted.active()
                || self.consensus.progress(voter).is_some_and(|known| known.matched >= last_index);
            voter == self.config.id
                || (self.heard.has_sent_since(voter, since_tick) && has_log && self.keeps_up(voter))
        };
        let confirmed = voters.iter().filter(|&&voter| has_responded(voter)).count();
        // Of two voters, each can go on alone if the other, its partner, is lost
        // (docs/design/anchor.md, "Tie-breaks"). A promotion in the log forbids going on alone, so
        // it is proposed only if the partner is likely to acknowledge the entry.
        let lacks_partner = matches!(change, MembershipChange::Promote(_))
            && self.consensus.partner().is_some_and(|partner| !has_responded(partner.member));
        let has_quorum = confirmed * 2 > voters.len() && !lacks_partner;
        let check = QuorumCheck { since_tick, last_index, tried_tick: tick };
        self.heard.quorum_check = if has_quorum { None } else { Some(check) };
        has_quorum
    }
}

/// Partial frames count as a sign of life for this many election timeouts after the peer's last
/// whole frame. With the default intervals, that is enough for a frame of 1 MiB on a link of 10
/// Mbit/s with a long round trip.
const PARTIAL_FRAME_ELECTIONS: u64 = 6;
/// The election timeouts without a retry after which a quorum check counts as abandoned. A change
/// is retried after a tick, or after a round trip if a follower has requested it.
const ABANDONED_CHECK_ELECTIONS: u64 = 2;
