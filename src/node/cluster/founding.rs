//! Detection of an existing cluster to which an empty member belongs (docs/design/identity.md,
//! "Founding alone").
//!
//! A sole founder has no peers to ask. If it bootstrapped a cluster earlier and then lost its disk,
//! the other members of that cluster keep contacting it. It therefore listens first, and bootstraps
//! only if there is no such contact.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    config::{Config, MEMBERS_MAX},
    id::{NodeId, StoreId},
    node::{Ended, Node, StepError, reporting::waiting::Waiting},
    wire::{Body, Frame, Hello, Refusal},
};

/// The record of contacts from other clusters with the same name.
#[derive(Debug)]
pub(in crate::node) struct ClusterDetector {
    /// The number of ticks by which a contact delays the bootstrap.
    ticks: u64,
    /// The earliest tick at which to bootstrap.
    due_tick: u64,
    contact: Option<Contact>,
    /// Members of other clusters that treat this member as their peer.
    pub(in crate::node) strangers: BTreeSet<NodeId>,
}

/// A process that treats this member as its peer before this member has bootstrapped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Contact {
    /// A member of an existing cluster.
    Member(NodeId),
    /// A founder with a different list of founders.
    Founder(NodeId),
}

impl ClusterDetector {
    pub(in crate::node) fn new(config: &Config) -> Self {
        let ticks = LISTEN_PERIOD.as_nanos().div_ceil(config.tick_interval.as_nanos());
        let ticks = u64::try_from(ticks).unwrap_or(u64::MAX).max(config.election_ticks.into());
        Self { ticks, due_tick: ticks, contact: None, strangers: BTreeSet::new() }
    }
}

impl Node {
    /// Allows the bootstrap once the listening period has passed without a contact.
    pub(in crate::node) fn tick_founding(&mut self) {
        if self.identity.listens() && self.clock.tick >= self.founding.due_tick {
            self.founding.contact = None;
            self.identity.listen(false);
        }
        if self.identity.takes_part() && self.membership.members.contains_key(&self.config.id) {
            self.identity.set_member_since_ms(self.clock.now.wall_ms);
        }
    }

    /// Returns the reason for the wait while this member listens for an existing cluster.
    pub(in crate::node) fn waits_for_existing_cluster(&self) -> Option<Waiting> {
        self.identity.listens().then_some(match self.founding.contact {
            None => Waiting::Calls,
            Some(Contact::Member(id)) => Waiting::LivingCluster(id),
            Some(Contact::Founder(id)) => Waiting::OtherBootstrap(id),
        })
    }

    /// Checks whether a frame comes from another cluster that treats this member as its peer.
    /// Returns `Err` if the frame must not be processed further.
    pub(in crate::node) fn check_foreign_cluster(
        &mut self,
        frame: &Frame,
    ) -> Result<(), StepError> {
        let from = frame.from;
        let hello = match &frame.body {
            Body::Hello(hello) => Some(hello),
            _ => None,
        };
        let known = hello.and_then(|it| it.receiver).filter(|it| *it != self.identity.own.store);
        if self.identity.takes_part() {
            let is_member = !self.membership.members.is_empty();
            if let (Some(hello), Some(known)) = (hello.filter(|_| is_member), known) {
                self.handle_duplicate_cluster(from, hello, known);
            }
            return Ok(());
        }
        if self.identity.is_founder(from) {
            let pinned = self.identity.pinned_store(from);
            let is_other = pinned.is_some_and(|it| it != frame.incarnation.store);
            // A disk was lost, or the id was started twice. The first store wins while it is
            // active.
            return match is_other && self.hears(from) {
                true => Err(StepError::Refused { from, why: "another store is using its id" }),
                false => Ok(()),
            };
        }
        if let Some(known) = known {
            self.end_wiped(known);
        }
        let founds = hello.is_some_and(|it| it.founder && !it.founded);
        if founds && self.is_numbered() && self.identity.is_of_backup() {
            // The other servers are empty, and will join this one.
            return Err(StepError::Refused { from, why: "this server is restoring a backup" });
        }
        let contact = if founds { Contact::Founder(from) } else { Contact::Member(from) };
        let is_new = self.founding.contact.replace(contact) != Some(contact);
        self.founding.due_tick = self.clock.tick + self.founding.ticks;
        self.identity.listen(true);
        if let Some(why) = self.waits_for_existing_cluster().filter(|_| is_new) {
            slog::warn!(self.config.logger, "bootstrap is delayed";
                "peer" => from.as_u64(), "why" => %why);
        }
        if !founds && self.refusals.asked.insert(from) {
            // The response may name the store that the peer has recorded for this member.
            self.greet(from, true);
        }
        Err(self.refuse(from, frame.incarnation, Refusal::NotAMember))
    }

    /// Handles a second cluster that has the same name and also contains this member's id.
    ///
    /// This member stops if it bootstrapped its cluster alone, is still the only voter, and the
    /// other cluster is older. Otherwise neither is known to be the wrong one, and both continue.
    fn handle_duplicate_cluster(&mut self, from: NodeId, hello: &Hello, known: StoreId) {
        let (since, theirs) = (self.identity.member_since_ms(), hello.member_since_ms);
        if self.is_alone() && 0 < theirs && theirs < since {
            self.identity.set_second();
            return self.end_wiped(known);
        }
        if self.founding.strangers.len() < MEMBERS_MAX && self.founding.strangers.insert(from) {
            slog::warn!(self.config.logger, "rejected a member of another cluster with the same \
                name that treats this member as its peer: rename one of the clusters, or give \
                their members distinct addresses"; "peer" => from.as_u64(), "knows" => %known);
        }
    }

    /// Marks the store of a sole voter whose id another cluster has removed. Its server has been
    /// replaced there before, and has now founded a second cluster.
    pub(super) fn note_removal(&mut self, ended: &Ended) {
        if matches!(ended, Ended::Removed { .. }) && self.is_numbered() && self.is_alone() {
            self.identity.set_second();
        }
    }

    /// Returns whether this member has bootstrapped its cluster alone, and is still its only voter.
    fn is_alone(&self) -> bool {
        self.identity.founded_alone()
            && self.membership.voters().iter().all(|voter| *voter == self.config.id)
    }

    fn end_wiped(&mut self, known: StoreId) {
        let (id, own) = (self.config.id, self.identity.own.store);
        self.end(Ended::Wiped { id, known, own });
    }

    /// Returns the time at which this member joined the cluster if `member` has long been
    /// unresponsive, and otherwise 0. The process at that address may have lost its disk.
    pub(in crate::node) fn missed_since_ms(&self, member: NodeId) -> u64 {
        let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
        let heard = self.heard.within(member, self.clock.tick, ticks) || self.clock.tick <= ticks;
        if heard { 0 } else { self.identity.member_since_ms() }
    }

    /// Returns the unresponsive members to contact. Followers exchange no messages, so this is left
    /// to the leader if there is one.
    pub(in crate::node) fn missed(&self) -> Vec<NodeId> {
        let calls = self.leadership.is_some() || self.following.leader.is_none();
        let members = self.membership.members.keys().copied().filter(|_| calls);
        members.filter(|id| !self.hears(*id)).chain(self.possible_newcomers()).collect()
    }

    /// Returns the connected peers that are not in this member's log, once it has long had no
    /// leader. They may have replaced every member that it knows, and only they can then tell it
    /// that it was removed.
    fn possible_newcomers(&self) -> impl Iterator<Item = NodeId> {
        let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
        let is_stranded = !self.membership.members.is_empty()
            && self.following.leader.is_none()
            && self.clock.tick - self.following.led_tick >= ticks;
        let connected = self.peers.iter().filter(move |(_, peer)| is_stranded && peer.connected);
        connected.map(|(id, _)| *id).filter(|id| self.is_outsider(*id))
    }
}

/// The listening period of a sole founder. Peers redial a missing member at least every 3 s.
const LISTEN_PERIOD: Duration = Duration::from_secs(5);
/// The number of election timeouts without a frame after which a member counts as missing.
const MISSED_ELECTIONS: u64 = 3;
