//! The policy for fixed server numbers on a host (docs/design/identity.md, "Servers that lose their
//! store").
//!
//! Invariant: only a node without cluster state and without writes in flight is replaced. Its
//! successor uses the same open store, whose local record then names the new id.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use slog::{info, warn};

use super::Host;
use crate::{
    client::NodeGone,
    config::{Config, ConfigError},
    dispatch::Dispatcher,
    driver::numbered::{self, Controller, MODULUS, Peers},
    id::NodeId,
    node::{Node, OpenError, Restored},
};

#[derive(Debug)]
pub(super) struct Healing {
    /// The server's configuration as a joining member, under its number.
    joining: Config,
    /// Created on first use, because the handles may be replaced until then.
    controller: Option<Controller>,
    next_update: Duration,
}

impl Healing {
    /// Checks the server numbers, and derives the settings that the policy needs.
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
        config.id_modulus = Some(MODULUS);
        config.heals = true;
        config.addresses_by_number = true;
        if config.configured_voters == 0 {
            config.configured_voters = config.configured_members.len();
        }
        if config.backup.is_some() && config.configured_members.len() > 1 {
            // The others join. It listens first, because it may have restored the backup before.
            config.founders = Some(BTreeSet::from([config.id]));
            config.found_at_once = false;
        }
        Ok(())
    }

    /// Opens the node of a server under the id that its store has last taken.
    pub(super) fn open(config: Config, restored: Restored) -> Result<(Self, Node), OpenError> {
        let joining = Config { founders: None, backup: None, ..config.clone() };
        // The node refuses a backup for a store that has joined, unless it has replaced this
        // server's own.
        let joined_as =
            restored.joined_as().filter(|id| config.backup.is_none() || *id != config.id);
        if joined_as.is_some() && config.backup.is_some() {
            warn!(config.logger, "the backup is ignored: change this server to `Config::founding`");
        }
        let config = joined_as.map_or(config, |id| Config { id, ..joining.clone() });
        let healing = Self { joining, controller: None, next_update: Duration::ZERO };
        Ok((healing, Node::open(config, restored)?))
    }
}

impl Host {
    /// On the leader, starts the next change of the membership.
    pub(super) fn update_membership(&mut self, now: Duration) {
        let is_due = |healing: &Healing| now >= healing.next_update;
        if !self.node.is_leader() || !self.healing.as_ref().is_some_and(is_due) {
            return;
        }
        let client = self.client();
        let Some(healing) = &mut self.healing else { return };
        healing.next_update = now.saturating_add(UPDATE_INTERVAL);
        let peers = Peers {
            connected: self.node.answering(),
            answered_by: self.node.successors(),
            ..Peers::default()
        };
        let controller = healing.controller.get_or_insert_with(|| Controller::new(client));
        if let Some(change) = controller.update(&self.node.status(), &peers) {
            info!(healing.joining.logger, "{}", change);
        }
    }

    /// Returns whether the node has ended, and will be replaced once its writes are durable.
    pub(super) fn awaits_new_id(&self) -> bool {
        !self.over && self.node.ended().is_some_and(|ended| self.node.rejoins_after(ended))
    }

    /// Replaces a drained node that has to join under a new id, or to join a restored cluster.
    /// Returns whether it has done so.
    pub(super) fn rejoin(&mut self) -> bool {
        let Some(healing) = &self.healing else { return false };
        let needs_new_id = self.awaits_new_id();
        if !(needs_new_id || self.node.has_restored_peer()) || self.node.is_writing() {
            return false;
        }
        let old = self.node.status().id;
        let logger = &healing.joining.logger;
        let id = if needs_new_id {
            // Without randomness, the previous id selects the next one.
            let random = self.random.number().unwrap_or(old.as_u64() / MODULUS);
            let id = numbered::replacement(old, random);
            warn!(
                logger,
                "the cluster has known member {} with other data: rejoining as member {}", old, id
            );
            id
        } else {
            info!(logger, "another server has restored the cluster's data: joining it");
            old
        };
        let restored = self.node.restored_as_joiner();
        let config = Config { id, ..healing.joining.clone() };
        self.node = Node::open(config, restored).expect("a joining node opens on an empty store");
        self.node.set_hosted();
        self.dispatcher.end(&NodeGone::Replaced);
        self.server.end(&NodeGone::Replaced, &mut *self.transport);
        self.dispatcher = Dispatcher::new(Arc::clone(&self.shared), self.random.entropy());
        self.shared.published.publish(None);
        self.next_tick = Duration::ZERO;
        self.next_peers = Duration::ZERO;
        self.next_name_probes = Duration::ZERO;
        self.deferred_ticks = 0;
        self.told = true;
        true
    }
}

/// The shortest time between two steps of a replacement.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
