//! The steps that a self-healing host takes for its [`Supervisor`] (docs/design/identity.md,
//! "Servers that lose their store").
//!
//! Invariant: only a node without cluster state and without writes in flight is replaced. The next
//! node uses the same open store, which then records the new id.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use slog::{info, warn};

use super::Host;
use crate::{
    base::{
        config::{Config, ConfigError},
        id::NodeId,
    },
    client::NodeGone,
    core::node::{Node, OpenError, Restored},
    driver::{
        dispatch::Dispatcher,
        numbered::{Action, Controller, MODULUS, Peers, Role, StoreFacts, StoreState, Supervisor},
    },
};

/// The state that only a self-healing host has.
#[derive(Debug)]
pub(super) struct Healing {
    supervisor: Supervisor,
    /// Whether the supervisor has asked to replace the running node.
    must_reopen: bool,
    /// The server's configuration as a joining member, under its number.
    joining: Config,
    /// Carries out the supervisor's membership changes. It is created on first use, because it
    /// holds a handle, and a simulated host replaces the handles' state after it is assembled.
    controller: Option<Controller>,
    /// The earliest time at which the supervisor is consulted again.
    next_update: Duration,
}

impl Healing {
    /// Checks the server numbers, and derives the settings that self-healing needs.
    pub(super) fn configure(config: &mut Config) -> Result<(), ConfigError> {
        let founders = config.founders.iter().flatten();
        let highest =
            founders.chain(&config.configured_members).copied().fold(config.id, NodeId::max);
        if highest.as_u64() >= MODULUS.get() {
            return Err(ConfigError::OutOfRange {
                setting: "a server number",
                value: highest.as_u64(),
                min: 1,
                max: MODULUS.get() - 1,
            });
        }

        // The transport knows only server numbers, so the node derives each address from the id.
        config.id_modulus = Some(MODULUS);
        config.heals = true;
        config.addresses_by_number = true;
        // A restored cluster serves clients only once it has all `configured_voters`, because a
        // server that loses its disk could restore the backup again, and count in two majorities.
        // Zero means that the application has not set that count.
        if config.configured_voters == 0 {
            config.configured_voters = config.configured_members.len();
        }

        if config.backup.is_some() && config.configured_members.len() > 1 {
            // The server with the backup founds alone, and the others join. It must listen for an
            // existing cluster first, because it may have restored the backup before, and lost its
            // disk since.
            config.founders = Some(BTreeSet::from([config.id]));
            config.found_at_once = false;
        }
        Ok(())
    }

    /// Opens the node of a server under the id that its store has last taken.
    pub(super) fn open(config: Config, restored: Restored) -> Result<(Self, Node), OpenError> {
        let joining = Config { founders: None, backup: None, ..config.clone() };

        // `joined_as` is the id under which the store has joined a cluster. If that is a new id,
        // the store has replaced the one that this server restored, so a configured backup is
        // ignored. A store that has joined under the server's number cannot have come from the
        // backup. It is opened as configured, so that the node refuses it.
        let joined_as =
            restored.joined_as().filter(|id| config.backup.is_none() || *id != config.id);
        if joined_as.is_some() && config.backup.is_some() {
            warn!(config.logger, "the backup is ignored: change this server to `Config::founding`");
        }

        let joins = config.founders.is_none() || joined_as.is_some();
        let mut supervisor = Supervisor::by_number(config.id, joins);
        let id = joined_as.unwrap_or(config.id);
        let store = store_facts(StoreState::of(&restored, id, config.id), id);
        // No new id is chosen at the start of a process, so the random number is not used. `open`
        // fails only after a node has ended, or for a server without a peer address, and
        // `by_number` assumes such an address.
        let opening = supervisor.open(store, 0).expect("a host can be reached, and has not ended");

        // Only a store that has joined is opened as a joiner. Any other one is opened as
        // configured, so that the node reports a mismatch with the configuration.
        let has_joined = opening.role == Role::Joiner && joined_as.is_some();
        let config = if has_joined { Config { id: opening.id, ..joining.clone() } } else { config };
        let healing = Self {
            supervisor,
            must_reopen: false,
            joining,
            controller: None,
            next_update: Duration::ZERO,
        };
        Ok((healing, Node::open(config, restored)?))
    }
}

impl Host {
    /// Reports to the supervisor, and starts the step that it returns.
    pub(super) fn supervise(&mut self, now: Duration) {
        // Only a leader changes the membership, and only an empty node is replaced.
        let has_decisions = self.node.is_leader() || !self.node.has_state();
        let is_due = self.healing.as_ref().is_some_and(|healing| now >= healing.next_update);
        if !is_due || !has_decisions {
            return;
        }

        let client = self.client();
        let Some(healing) = &mut self.healing else { return };
        healing.next_update = now.saturating_add(UPDATE_INTERVAL);
        let peers = Peers {
            // The ids that have recently answered at their addresses.
            connected: self.node.answering(),
            // These are the silent members whose servers now respond under another id.
            answered_by: self.node.successors(),
            ..Peers::default()
        };
        let logger = &healing.joining.logger;
        let change = match healing.supervisor.decide(&self.node.status(), &peers) {
            Some(Action::Change(change)) => Some(change),
            Some(Action::Reopen(reason)) => {
                // The supervisor repeats this until the node is replaced, so log it only once.
                if !healing.must_reopen {
                    healing.must_reopen = true;
                    info!(logger, "{}", reason);
                }
                None
            }
            // The application manages the connections.
            Some(Action::Dial(..) | Action::Disconnect(_)) | None => None,
        };

        let controller = healing.controller.get_or_insert_with(|| Controller::new(client));
        if let Some(completed) = controller.carry_out(change) {
            info!(logger, "{}", completed);
        }
    }

    /// Returns whether the node has ended, and will be replaced once its writes are durable.
    pub(super) fn awaits_new_id(&self) -> bool {
        let Some(healing) = &self.healing else { return false };
        let Some(ended) = self.node.ended() else { return false };
        !self.has_ended && healing.supervisor.continues_after(ended, self.node.has_state())
    }

    /// Replaces a drained node that has to join, under its id or a new one. Returns whether it has
    /// done so.
    pub(super) fn rejoin(&mut self) -> bool {
        let needs_new_id = self.awaits_new_id();
        let Some(healing) = &mut self.healing else { return false };
        // The request to reopen applies only to a running, empty node. While its last write was in
        // flight, the node may have received the state of a cluster, or have ended.
        if self.node.ended().is_some() || self.node.has_state() {
            healing.must_reopen = false;
        }
        // The next node uses the same store, so no write of this node may be in flight.
        if !(needs_new_id || healing.must_reopen) || self.node.is_writing() {
            return false;
        }
        healing.must_reopen = false;

        let old = self.node.id();
        // A founder that only becomes a joiner keeps its id, and needs no random number.
        let mut random = 0;
        if let Some(ended) = self.node.ended() {
            healing.supervisor.member_ended(ended.clone()).expect("it continues after this end");
            // If the source of randomness fails, the next id is derived from the previous one.
            random = self.random.number().unwrap_or(old.as_u64() / MODULUS);
        }
        // `Expected` says that the store is empty, and that its member has met the cluster that it
        // must join.
        let opening = healing.supervisor.open(store_facts(StoreState::Expected, old), random);
        let id = opening.expect("an empty store is never kept from joining").id;
        if needs_new_id {
            warn!(
                healing.joining.logger,
                "the cluster has known member {} with other data: rejoining as member {}", old, id
            );
        }

        let config = Config { id, ..healing.joining.clone() };
        self.replace_node(config);
        true
    }

    /// Continues with an empty node that joins, on the same open store.
    fn replace_node(&mut self, config: Config) {
        debug_assert!(!self.node.has_state(), "a node with cluster state is replaced");
        debug_assert!(!self.node.is_writing(), "a node with a write in flight is replaced");
        let restored = self.node.restored_as_joiner();
        self.node = Node::open(config, restored).expect("a joining node opens on an empty store");
        // The node leaves the scheduling of ticks to its host, and gives it outputs that a bare
        // node has no interface for.
        self.node.set_hosted();

        // The handles stay valid, but their requests to the old node fail.
        self.dispatcher.end(&NodeGone::Replaced);
        self.server.end(&NodeGone::Replaced);
        self.dispatcher = Dispatcher::new(Arc::clone(&self.shared), self.random.entropy());
        // Handles must no longer read the old node's tree.
        self.shared.published.publish(None);

        // The new node needs its first tick and the state of its peers at once.
        self.next_tick = Duration::ZERO;
        self.next_peers_update = Duration::ZERO;
        self.next_name_probes = Duration::ZERO;
        self.deferred_ticks = 0;
        // The failed requests have notified their handles.
        self.woke_handles = true;
    }
}

/// Describes the store of a host. Unlike `quorate serve`, a host never moves a store aside after a
/// removal, and has no ZooKeeper data beside it.
fn store_facts(state: StoreState, id: NodeId) -> StoreFacts {
    StoreFacts { state, id, was_removed: false, hides_data: false }
}

/// The shortest time between two decisions of the supervisor, each of which can start one step in
/// the replacement of a member.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, storage::store::MemoryStore, sys::task::Clock};

    /// The supervisor's request to replace the node waits for the writes in flight. Meanwhile, a
    /// founder may obtain the state of a cluster, which a replacement would lose.
    #[test]
    fn a_node_that_has_obtained_data_is_not_replaced() {
        let id = NodeId::new(1).unwrap();
        let config = Config::founding(ClusterId::named("test"), id, [id]).found_at_once(true);
        let builder = Host::builder(config.build().unwrap()).self_healing();
        // The test needs no passing of time, and its single host needs no distinct random bytes.
        let builder = builder.simulated(Clock::new(|| Duration::ZERO), || [7; 16]);
        let mut host = builder.open(MemoryStore::new()).unwrap();
        // The only founder bootstraps within these turns.
        while host.turn(host.now()).has_more {}
        assert!(host.node.has_state() && !host.node.is_writing());

        // This stands for a request that the supervisor has made while the node was still empty.
        host.healing.as_mut().unwrap().must_reopen = true;
        assert!(!host.rejoin());
    }
}
