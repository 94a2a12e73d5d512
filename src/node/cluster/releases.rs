//! Tracking of the release that each member runs, and activation of a release's rules
//! (docs/design/releases.md, "Rules in force").
//!
//! A release that does not change the state machine has the rules of its predecessor, so there is
//! nothing to activate, and it can always be rolled back.

use std::collections::BTreeSet;

use crate::{
    collections::{CollectOrdered, SmallMap},
    command::Command,
    config::{NEW_HISTORY_BYTES, Parameters},
    id::{Lineage, NodeId},
    node::{Node, SubmitError},
    release::Release,
};

/// The releases that peers have announced during this boot.
#[derive(Debug, Default)]
pub(in crate::node) struct Releases {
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

/// A pending upgrade of the cluster. See [`Status::upgrade`](crate::node::Status::upgrade).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Upgrade {
    /// The release whose rules will take effect.
    pub to: Release,
    /// The members that run an earlier release or have not announced theirs. If this is empty, the
    /// upgrade is waiting only for the upgrade delay.
    pub held_back_by: BTreeSet<NodeId>,
}

impl Releases {
    /// Records the release that `member` has announced in a greeting.
    pub(in crate::node) fn record(&mut self, member: NodeId, release: Release) {
        self.announced.insert(member, release);
    }

    /// Returns the release that `member` has announced.
    pub(in crate::node) fn of(&self, member: NodeId) -> Option<Release> {
        self.announced.get(&member).copied()
    }
}

impl Node {
    /// Returns the pending upgrade to the rules of this member's release, if any.
    pub(in crate::node) fn upgrade(&self) -> Option<Upgrade> {
        let to = self.config.release.rules();
        if self.namespace.release() >= to {
            return None;
        }
        Some(Upgrade { to, held_back_by: self.members_before(to) })
    }

    /// Returns the release of a member. Until it has sent a `Hello`, assumes the first release.
    fn release_of(&self, member: NodeId) -> Release {
        if member == self.config.id {
            return self.config.release;
        }
        self.releases.of(member).unwrap_or(Release::FIRST)
    }

    /// Returns the members that are not known to run `release` or a later one.
    fn members_before(&self, release: Release) -> BTreeSet<NodeId> {
        let members = self.membership.members.keys().copied();
        members.filter(|&member| self.release_of(member) < release).collect_set()
    }

    /// Returns the newest release whose rules this member and all others can apply.
    fn common_release(&self) -> Release {
        let releases = self.membership.members.keys().map(|&member| self.release_of(member));
        releases.fold(self.config.release.rules(), Release::min)
    }

    /// Fails unless the rules of `needed` are in force.
    pub(in crate::node) fn check_release(&self, needed: Release) -> Result<(), SubmitError> {
        if self.namespace.release() >= needed {
            return Ok(());
        }
        Err(SubmitError::NeedsRelease { needed, held_back_by: self.members_before(needed) })
    }

    /// Returns the rules that an administrator's request to finish the upgrade activates: those of
    /// this member's release. Fails unless all members support them.
    pub(in crate::node) fn release_to_finish(&self) -> Result<Release, SubmitError> {
        let needed = self.config.release.rules();
        match self.upgrade() {
            Some(Upgrade { held_back_by, .. }) if !held_back_by.is_empty() => {
                Err(SubmitError::NeedsRelease { needed, held_back_by })
            }
            _ => Ok(needed),
        }
    }

    /// On the leader, raises the rules to those of the oldest member's release when that is due.
    ///
    /// The target may be older than the leader's own release. Otherwise the rules in force in a
    /// mixed cluster would depend on which member happens to lead.
    pub(in crate::node) fn tick_releases(&mut self) {
        let target = self.common_release();
        if target <= self.namespace.release() {
            self.releases.supported = None;
            return;
        }
        let limits = self.founding_limits();
        let Some(leadership) = &mut self.leadership else {
            self.releases.supported = None;
            return;
        };

        // Each release gets the full delay, so that the upgrade to it can be rolled back.
        let tick = self.clock.tick;
        let since_tick = match self.releases.supported {
            Some(supported) if supported.release == target => supported.since_tick,
            _ => tick,
        };
        self.releases.supported = Some(Supported { release: target, since_tick });

        // A cluster gets its lineage with its first commands. A new one has no upgrade to roll
        // back, so it does not wait.
        let is_new = self.namespace.lineage() == Lineage::NONE;
        // The first leader proposes the limits directly after the upgrade, whose rules they need.
        if let Some(limits) = limits {
            leadership.propose_founding(target, &limits);
        } else if is_new || tick - since_tick >= self.config.upgrade_delay_ticks() {
            leadership.propose_release(target);
        }
    }

    /// On the first leader of a new cluster, returns the command that shortens its history of
    /// changes, which saves memory (docs/design/releases.md, "Limits").
    ///
    /// The bootstrap snapshot cannot have the shorter limit, because founders of all releases must
    /// agree on that snapshot.
    fn founding_limits(&mut self) -> Option<Command> {
        // This is narrower than the test for an immediate upgrade: a cluster that is restored or
        // has an anchor starts under later rules than the first, and keeps its limits.
        let is_new = self.is_leader()
            && self.namespace.lineage() == Lineage::NONE
            && self.namespace.release() == Release::FIRST;
        // A configured limit is kept. The shorter history is the default only of 0.4 and later, so
        // it applies only if all founders run such a release.
        if !is_new
            || self.config.is_history_configured
            || !self.members_before(Release::V0_4).is_empty()
        {
            return None;
        }

        // The entries of an earlier leader may set other limits, which must not be overwritten.
        let term = Some(self.consensus.term());
        for index in self.log.applied + 1..=self.consensus.last_index() {
            if self.consensus.term_at(index) != term && self.consensus.has_data(index) {
                return None;
            }
        }

        let limits =
            Parameters { history_bytes_max: NEW_HISTORY_BYTES, ..*self.namespace.parameters() };
        let ticket = self.pending.take_ticket();
        Some(Command::SetLimits { origin: self.origin_id(ticket), limits })
    }
}
