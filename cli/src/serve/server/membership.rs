//! The membership changes that the leader makes by itself.
//!
//! It adds observers, replaces the members of servers that have lost their stores, and rebuilds a
//! cluster that was restored or imported on one server. Each step follows from the current state
//! alone, so a new leader continues where the previous one stopped.

use std::collections::BTreeMap;

use quorate::{
    NodeId,
    client::{Client, Completion},
    node::Status,
    tcp::PeerStatus,
    zookeeper::ServerAddress,
};

use super::{Options, ids};
use crate::console;

pub(super) struct MembershipController<'a> {
    client: Client,
    options: &'a Options,
    /// The change in flight. A failed one is retried after the next status.
    change: Option<(Change, Completion<()>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    Add(NodeId),
    Promote(NodeId),
    Remove(NodeId),
}

impl<'a> MembershipController<'a> {
    pub(super) fn new(client: Client, options: &'a Options) -> Self {
        Self { client, options, change: None }
    }

    /// Starts the next change, if any. Never blocks.
    pub(super) fn update(
        &mut self,
        status: &Status,
        connections: &[PeerStatus],
        recorded: &BTreeMap<NodeId, ServerAddress>,
    ) {
        if let Some((change, completion)) = &mut self.change {
            match (completion.try_take(), change) {
                (None, _) => return,
                (Some(Err(_)), _) => {}
                (Some(Ok(())), Change::Add(id)) => {
                    console::log(format_args!("added member {id} as a learner"))
                }
                (Some(Ok(())), Change::Promote(id)) => {
                    console::log(format_args!("promoted member {id} to voter"))
                }
                (Some(Ok(())), Change::Remove(id)) => {
                    console::log(format_args!("removed the replaced member {id}"))
                }
            }
        }
        self.change = None;
        if status.leader != Some(status.id) {
            return;
        }
        let replace = |it| replace(status, it, connections, recorded);
        let change = connections.iter().find_map(replace);
        self.change = change.or_else(|| self.complete(status, connections)).map(|change| {
            let completion = match change {
                Change::Add(id) => self.client.add_learner(id),
                Change::Promote(id) => self.client.promote(id),
                Change::Remove(id) => self.client.remove(id),
            };
            (change, completion)
        });
    }

    /// Returns the next step towards the configured observers, and towards the configured voters
    /// that have replaced their stores or are missing from a restored cluster.
    fn complete(&self, status: &Status, connections: &[PeerStatus]) -> Option<Change> {
        let is_restored = !status.predecessors.is_empty();
        let is_missing = |id: &&NodeId| {
            let is_same = |it: &NodeId| ids::is_same_server(*it, **id);
            // A server that was removed returns under a replacement id.
            let is_voter =
                is_restored && !ids::is_replacement(**id) && status.configured.iter().any(is_same);
            (is_voter || self.options.is_observer(**id))
                && !status.members.keys().any(is_same)
                && is_connected(connections, **id)
        };
        if let Some(&id) = status.applicants.iter().find(is_missing) {
            return Some(Change::Add(id));
        }
        let should_vote = |id: &&NodeId| is_restored || ids::is_replacement(**id);
        let mut caught_up = status.configured.intersection(&status.synced).filter(should_vote);
        let learner = caught_up.find(|id| status.members.get(id).is_some_and(|it| !it.voter))?;
        Some(Change::Promote(*learner))
    }
}

/// Returns the next step if the server of the member `old` now answers with another id.
///
/// An old voter is removed before the new member is promoted. With both as voters, a second failure
/// of that server would count twice. Only if the configuration does not list the server is the
/// order reversed, because nothing else would show that the new member should vote.
fn replace(
    status: &Status,
    old: &PeerStatus,
    connections: &[PeerStatus],
    recorded: &BTreeMap<NodeId, ServerAddress>,
) -> Option<Change> {
    let votes = status.members.get(&old.peer)?.voter;
    let new = old.answered_by.filter(|it| ids::is_same_server(*it, old.peer))?;
    // Only a completed handshake authenticates the new id.
    if new != status.id && !is_connected(connections, new) {
        return None;
    }
    let Some(member) = status.members.get(&new) else {
        return status.applicants.contains(&new).then_some(Change::Add(new));
    };
    if votes && !member.voter {
        if !status.synced.contains(&new) {
            return None;
        }
        if !(status.configured.contains(&old.peer) && ids::is_replacement(new)) {
            return Some(Change::Promote(new));
        }
    }
    let has_address = recorded.contains_key(&new) || !recorded.contains_key(&old.peer);
    has_address.then_some(Change::Remove(old.peer))
}

fn is_connected(connections: &[PeerStatus], id: NodeId) -> bool {
    connections.iter().any(|it| it.peer == id && it.connected)
}
