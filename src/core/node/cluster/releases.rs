//! Tracking of the release that each member runs, and activation of a release's rules
//! (docs/design/releases.md, "Rules in force").
//!
//! A release that does not change the state machine has the rules of its predecessor, so there is
//! nothing to activate, and it can always be rolled back.
//!
//! A cluster is new only if its leader has no earlier commands in its log. A state that is still
//! the initial one does not show that, because a crash can set the commit index back.
//! `finish_upgrade` does not settle for an older target. It asks for the rules of the release that
//! the member which receives the call runs, and fails while any member lacks them.
//!
//! `SetRecovery` and `AllowShortSessions` are not proposed below the floor, because early rules
//! ignore them. The raise waits at the gate like any command, so the leader renews the anchor's
//! record below the floor too.

use std::collections::BTreeSet;

use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        config::{NEW_HISTORY_BYTES, Parameters},
        id::{Lineage, NodeId},
        release::Release,
    },
    core::{
        command::Command,
        node::{Node, Waiting},
        request::SubmitError,
    },
};

/// The releases that peers have announced during this boot.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Releases {
    announced: SmallMap<NodeId, Release>,
    /// Set on the leader while all members can apply later rules than those in force.
    supported: Option<Supported>,
}

/// A release whose rules all members can apply, waiting for the upgrade delay.
#[derive(Clone, Copy, Debug)]
struct Supported {
    release: Release,
    since_tick: u64,
}

/// A pending upgrade of the cluster. See [`Status::upgrade`](crate::status::Status::upgrade).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Upgrade {
    /// The release whose rules will take effect.
    pub to: Release,
    /// The members that run an earlier release, have not announced theirs, or are down. If this is
    /// empty, the upgrade is waiting only for the upgrade delay.
    pub held_back_by: BTreeSet<NodeId>,
}

impl Releases {
    /// Records the release that `member` has announced in a greeting.
    pub(in crate::core::node) fn record(&mut self, member: NodeId, release: Release) {
        self.announced.insert(member, release);
    }

    /// Returns the release that `member` has announced.
    fn of(&self, member: NodeId) -> Option<Release> {
        self.announced.get(&member).copied()
    }
}

impl Node {
    /// Returns the pending upgrade to the rules of this member's release, if any.
    pub(in crate::core::node) fn upgrade(&self) -> Option<Upgrade> {
        let to = self.config.release.rules();
        if self.namespace.release() >= to {
            return None;
        }
        Some(Upgrade { to, held_back_by: self.members_before(to) })
    }

    /// Greets `peer` if this member is empty, and does not know that one's release. Returns whether
    /// it did. It must not take the state of a peer that it would refuse.
    pub(in crate::core::node) fn ask_for_unknown_release(&mut self, peer: NodeId) -> bool {
        let is_unknown = !self.has_state() && self.releases.of(peer).is_none();
        if is_unknown {
            let asks_for_reply = true;
            self.greet(peer, asks_for_reply);
        }
        is_unknown
    }

    /// Returns the release of a member. One that has sent no accepted `Hello` counts as the floor,
    /// because it cannot take part with an earlier release, and must not keep the others from
    /// serving.
    fn release_of(&self, member: NodeId) -> Release {
        if member == self.config.id {
            return self.config.release;
        }
        self.releases.of(member).unwrap_or(Release::FLOOR)
    }

    /// Returns the members that are not known to run `release` or a later one. One that is down may
    /// be in the middle of its rollback, whatever it has announced.
    fn members_before(&self, release: Release) -> BTreeSet<NodeId> {
        let members = self.membership.members.keys().copied();
        members.filter(|&id| self.release_of(id) < release || self.is_down(id)).collect_set()
    }

    /// Only a leader exchanges frames with all members. Any other member relies on its transport.
    fn is_down(&self, member: NodeId) -> bool {
        match self.leadership {
            _ if member == self.config.id => false,
            Some(_) => !self.is_responsive(member),
            None => self.peers.get(&member).is_some_and(|peer| !peer.connected),
        }
    }

    /// Returns the newest release whose rules this member and all others can apply.
    fn common_release(&self) -> Release {
        let releases = self.membership.members.keys().map(|&member| self.release_of(member));
        releases.fold(self.config.release.rules(), Release::min)
    }

    /// Returns `true` while the applied state has rules under which no member of this release
    /// serves. The member replicates, votes and makes snapshots meanwhile, but holds requests.
    pub(in crate::core::node) fn is_below_release_floor(&self) -> bool {
        // A test can have a member claim an earlier release, to try a client under its rules.
        self.namespace.release() < Release::FLOOR.min(self.config.release)
    }

    /// Returns the wait of a member that has caught up with a leader, and is still below the floor.
    /// Any other member below the floor is not ready for another reason.
    pub(in crate::core::node) fn waits_for_rules(&self) -> Option<Waiting> {
        if !self.is_below_release_floor()
            || self.consensus.leader().is_none()
            || self.lag().is_some()
        {
            return None;
        }
        Some(Waiting::Rules(self.namespace.release()))
    }

    /// Returns the rules that an administrator's request to finish the upgrade activates: those of
    /// this member's release. Fails unless all members support them.
    pub(in crate::core::node) fn release_to_finish(&self) -> Result<Release, SubmitError> {
        let needed = self.config.release.rules();
        match self.upgrade() {
            Some(Upgrade { held_back_by, .. }) if !held_back_by.is_empty() => {
                Err(SubmitError::NeedsRelease { needed, held_back_by })
            }
            _ => Ok(needed),
        }
    }

    /// On the leader, raises the rules to the floor at once, and to those of the oldest member's
    /// release when that is due.
    ///
    /// The target may be older than the leader's own release. Otherwise the rules in force in a
    /// mixed cluster would depend on which member happens to lead.
    pub(in crate::core::node) fn tick_releases(&mut self) {
        let target = self.common_release();
        if self.leadership.is_none() || target <= self.namespace.release() {
            self.releases.supported = None;
            return;
        }

        // Each release gets the full delay, so that the upgrade to it can be rolled back.
        let tick = self.clock.tick;
        let since_tick = match self.releases.supported {
            Some(supported) if supported.release == target => supported.since_tick,
            _ => tick,
        };
        self.releases.supported = Some(Supported { release: target, since_tick });

        // A new cluster has no upgrade to roll back, so it does not wait.
        let is_new = self.is_first_leader();
        let has_waited = tick - since_tick >= self.config.upgrade_delay_ticks();
        let is_due = is_new || (has_waited && self.members_before(target).is_empty());
        let is_below_release_floor = self.is_below_release_floor();
        let limits = if is_new { self.founding_limits() } else { None };
        let Some(leadership) = &mut self.leadership else { return };
        // The first leader proposes the limits directly after the upgrade, whose rules they need.
        if let Some(limits) = limits {
            leadership.propose_founding(target, &limits);
        } else if is_due {
            leadership.propose_release(target);
        } else if is_below_release_floor {
            leadership.propose_release(Release::FLOOR);
        }
    }

    /// Returns `true` if no command precedes those of this leader's term.
    ///
    /// A cluster gets its lineage with its first commands. A state without one proves nothing by
    /// itself, because after a crash this member may not know yet that its log is committed.
    fn is_first_leader(&self) -> bool {
        let term = Some(self.consensus.term());
        let mut unapplied = self.log.applied + 1..=self.consensus.last_index();
        self.namespace.lineage() == Lineage::NONE
            && !unapplied.any(|index| {
                self.consensus.term_at(index) != term && self.consensus.has_data(index)
            })
    }

    /// On the first leader of a new cluster, returns the command that shortens its history of
    /// changes, which saves memory (docs/design/releases.md, "Limits").
    ///
    /// The bootstrap snapshot cannot have the shorter limit, because founders of the previous
    /// release must build the same snapshot.
    fn founding_limits(&mut self) -> Option<Command> {
        // A cluster that is restored or has an anchor starts under later rules than the first, and
        // keeps its limits. A configured limit is kept too.
        if self.namespace.release() != Release::FIRST || self.config.is_history_configured {
            return None;
        }
        let limits =
            Parameters { history_bytes_max: NEW_HISTORY_BYTES, ..*self.namespace.parameters() };
        let ticket = self.pending.take_ticket();
        Some(Command::SetLimits { origin: self.origin_id(ticket), limits })
    }
}
