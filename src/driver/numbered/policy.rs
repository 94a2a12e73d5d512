//! The membership changes that the leader makes by itself.
//!
//! It adds observers, replaces the members of servers that have lost their stores, and rebuilds a
//! cluster that was restored or imported on one server. Each step follows from the current state
//! alone, so a new leader continues where the previous one stopped.
//!
//! A server that was removed and is added again also has a new id, and so looks like one that has
//! lost its store. If `reconfig` adds it as an observer, a leader whose configuration lists it as a
//! voter would promote it. `reconfig` therefore first adds the observer under a reserved member id,
//! from which every later leader learns not to promote that server (`observer_marker` in
//! `src/core/node/cluster/numbered.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{is_replacement, is_same_server};
use crate::{
    base::{id::NodeId, mutant::Mutant},
    client::{Client, Completion},
    core::node::Status,
};

/// The owner of the one change that is in flight. It has no thread, clock or socket.
#[derive(Debug)]
pub struct Controller {
    client: Client,
    /// The change in flight. If it fails, the next status leads to the same change again.
    change: Option<(Change, Completion<()>)>,
}

/// The facts about other servers that the status lacks.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// The ids that are known to be reachable.
    pub connected: BTreeSet<NodeId>,
    /// For each id whose address answers with another id, that id.
    pub answered_by: BTreeMap<NodeId, NodeId>,
    /// The ids whose addresses are in the replicated state.
    pub recorded: BTreeSet<NodeId>,
    /// The servers that are configured as learners.
    pub observers: BTreeSet<NodeId>,
}

/// A step towards the configured membership. It displays as a report of its completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Adds a learner.
    Add(NodeId),
    /// Promotes a learner.
    Promote(NodeId),
    /// Removes a member whose server has a new id.
    Remove(NodeId),
}

impl Controller {
    /// Creates a controller that makes its changes through a member's `client`.
    pub fn new(client: Client) -> Self {
        Self { client, change: None }
    }

    /// Starts `next`, unless a change is in flight. Returns the previous one if it has just
    /// succeeded.
    pub fn carry_out(&mut self, next: Option<Change>) -> Option<Change> {
        let mut completed = None;
        if let Some((change, completion)) = &mut self.change {
            // While the change has no result, it stays in flight and `next` is not started.
            let result = completion.try_take()?;
            if result.is_ok() {
                completed = Some(*change);
            }
        }

        self.change = next.map(|change| (change, self.start(change)));
        completed
    }

    fn start(&self, change: Change) -> Completion<()> {
        match change {
            Change::Add(id) => self.client.add_learner(id),
            Change::Promote(id) => self.client.promote(id),
            Change::Remove(id) => self.client.remove(id),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(id) => write!(f, "added member {id} as a learner"),
            Self::Promote(id) => write!(f, "promoted member {id} to voter"),
            Self::Remove(id) => write!(f, "removed the replaced member {id}"),
        }
    }
}

/// Returns the next change to request, if this member is the leader. Replacements come first.
pub(super) fn next_change(status: &Status, peers: &Peers) -> Option<Change> {
    if status.leader != Some(status.id) {
        return None;
    }
    for (&old, &new) in &peers.answered_by {
        // If a different server has taken the address of `old`, that is no replacement.
        if !is_same_server(old, new) {
            continue;
        }
        if let Some(change) = next_replacement_step(status, peers, old, new) {
            return Some(change);
        }
    }
    next_configured_step(status, peers)
}

/// Returns the next step if the server of the member `old` now answers as `new`.
///
/// An old voter is removed before the new member is promoted. With both as voters, a second failure
/// of that server would count twice. The order is reversed only if nothing but the old voter shows
/// that the new member should vote, so that it could stay a learner after the removal:
///
/// - The configuration does not list the server as a voter.
/// - The server was once added as an observer.
/// - `new` is the server's first id (its number), and not a randomly drawn one. A learner with such
///   an id normally counts as added by an operator, who must also promote it.
fn next_replacement_step(
    status: &Status,
    peers: &Peers,
    old: NodeId,
    new: NodeId,
) -> Option<Change> {
    let old_votes = status.members.get(&old)?.voter;
    // Over TCP, only a completed handshake authenticates the new id.
    if new != status.id && !peers.connected.contains(&new) {
        return None;
    }

    let Some(new_member) = status.members.get(&new) else {
        // An applicant has shown in a probe that it is empty and waits to join.
        return if status.applicants.contains(&new) { Some(Change::Add(new)) } else { None };
    };

    if old_votes && !new_member.voter {
        if !status.synced.contains(&new) {
            return None;
        }
        // Under these conditions, `next_configured_step` promotes the new member after the removal.
        // `configured` has the voters that the configuration lists, and `is_replacement` says that
        // an id is not the first of its server.
        let is_promoted_later = status.configured.contains(&old)
            && is_replacement(new)
            && !status.added_as_observers.contains(&old);
        if !is_promoted_later || Mutant::ServerVotesTwice.active() {
            return Some(Change::Promote(new));
        }
    }

    // The new member inherits the old one's address in the replicated state, so the old member must
    // stay until that address has been copied.
    if peers.recorded.contains(&old) && !peers.recorded.contains(&new) {
        return None;
    }
    Some(Change::Remove(old))
}

/// Returns the next step towards the configured observers, and towards the configured voters that
/// have replaced their stores or are missing from a restored cluster.
fn next_configured_step(status: &Status, peers: &Peers) -> Option<Change> {
    if let Some(&id) = status.applicants.iter().find(|id| should_add(status, peers, **id)) {
        return Some(Change::Add(id));
    }

    // `configured` has the ids of the servers that should vote. It names a learner only once the
    // voter that it replaces is gone, so this never lets a server vote twice. `promotable` leaves
    // out the learners that an operator has added, because promoting those is up to the operator.
    let mut caught_up = status.configured.intersection(&status.synced);
    caught_up.find(|id| status.promotable.contains(id)).map(|id| Change::Promote(*id))
}

/// Returns whether `applicant` belongs to a configured server that has no member yet.
fn should_add(status: &Status, peers: &Peers, applicant: NodeId) -> bool {
    // Only a restored cluster adds missing voters. It is recognized by the earlier lineages that it
    // continues (`predecessors`). In any other cluster, a configured server without a member is one
    // that an operator has yet to add.
    let is_restored = !status.predecessors.is_empty();
    let is_configured = (is_restored && has_server(&status.configured, applicant))
        || has_server(&peers.observers, applicant);
    is_configured
        // Only an operator undoes a removal.
        && !status.removed_applicants.contains(&applicant)
        && !has_server(status.members.keys(), applicant)
        && peers.connected.contains(&applicant)
}

/// Returns whether any of `ids` belongs to the same server as `id`.
fn has_server<'a>(ids: impl IntoIterator<Item = &'a NodeId>, id: NodeId) -> bool {
    ids.into_iter().any(|other| is_same_server(*other, id))
}
