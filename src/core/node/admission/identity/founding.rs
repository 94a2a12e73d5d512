//! The exchange of pins by which the founders bootstrap a cluster (docs/design/identity.md,
//! "Founding").
//!
//! A peer *agrees* if its `Hello` has listed the same stores as this founder has pinned. It has
//! *confirmed* if its `Hello` also says that it has seen this founder agree. A founder for which
//! all others have confirmed completes the bootstrap, irrevocably.
//!
//! The confirmation protects against an id that was started twice. Two other founders may see its
//! two stores in opposite order, and their earlier messages may be delayed. Without the
//! confirmation, both would complete the bootstrap, each with a different store. With it, founder A
//! can complete with the store that it saw second only if founder B has confirmed that store. B can
//! do so only after A has switched to that store, and before B switches away from it. The same
//! holds with A and B exchanged, so each would have had to switch before the other, which is
//! impossible.
//!
//! A founder may miss the final messages of the exchange, and would then wait forever. If a peer
//! has completed the bootstrap with this founder's store, the founder therefore takes over that
//! peer's pins, and completes the bootstrap too.

use std::collections::BTreeSet;

use super::{BootstrapStage, StoreIdentity, is_newer_or_same};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::{Incarnation, NodeId, StoreId},
    },
    core::{
        node::reporting::waiting::Waiting,
        wire::{Hello, Refusal},
    },
};

impl StoreIdentity {
    /// Accepts the new store of a founder that lost its disk before the bootstrap completed.
    pub(super) fn replace_store(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        hello: Option<&Hello>,
    ) -> Result<(), Refusal> {
        // Every boot begins with a `Hello`, so any other frame is no reason to replace a store.
        let is_new = hello.is_some() && !self.replaced_stores.contains(&sender.store);
        let has_room = self.replaced_stores.len() < REPLACED_MAX;
        if self.is_past_bootstrap() || !self.is_founder(from) || !is_new || !has_room {
            return Err(Refusal::Wiped);
        }

        if let Some(previous) = self.pins.insert(from, sender) {
            self.replaced_stores.insert(previous.store);
        }
        // The boots that peers have reported for `from`, and the state that its messages have shown
        // to be durable (`promises`), are those of its old store.
        self.reported_boots.remove(&from);
        self.promises.remove(&from);
        // Earlier agreements refer to a different set of stores.
        self.agreeing.clear();
        self.confirmed.clear();
        self.has_blocking_change = true;
        Ok(())
    }

    /// Processes the pins in a founder's `Hello`.
    pub(super) fn handle_founder_hello(
        &mut self,
        from: NodeId,
        hello: &Hello,
    ) -> Result<(), Refusal> {
        // This `Hello` supersedes an earlier report that `from` does not list this founder.
        self.unlisted_by.remove(&from);
        let Some(founders) = self.founders.as_ref() else {
            return Ok(());
        };
        if self.is_past_bootstrap() || !hello.founder || !founders.contains(&from) {
            return Ok(());
        }
        // The checksums of the initial states differ, so the two are configured differently.
        if hello.bootstrap != self.bootstrap_crc {
            self.other_bootstrap = Some(from);
            return Err(Refusal::OtherBootstrap);
        }
        if self.other_bootstrap == Some(from) {
            self.other_bootstrap = None;
        }

        let peer_pins =
            hello.pins.iter().map(|pin| (pin.node, pin.incarnation)).collect_small_map();
        // The sender has completed the bootstrap (`founded`), with this member's store.
        if hello.founded && store_in(&peer_pins, self.id) == Some(self.own.store) {
            self.adopt_pins(&peer_pins);
            return Ok(());
        }

        if have_same_stores(founders, &self.pins, &peer_pins) {
            self.agreeing.insert(from);
            if hello.agrees {
                self.confirmed.insert(from);
            } else {
                self.withdraw_confirmation(from);
            }
        }
        self.try_complete_bootstrap();
        Ok(())
    }

    /// Returns `true` if this member has an approval, and `founder` has reported the same stores.
    /// This is `false` while a change of the pins waits to be written.
    pub(crate) fn agrees(&self, founder: NodeId) -> bool {
        self.is_approved && !self.has_blocking_change && self.agreeing.contains(&founder)
    }

    /// Forgets the confirmation of a founder that may have lost its approval since.
    pub(crate) fn withdraw_confirmation(&mut self, founder: NodeId) {
        self.confirmed.remove(&founder);
    }

    /// Adopts the pins of a founder that has completed the bootstrap. All of those stores have
    /// pinned each other, so they define the cluster. Waiting for the other founders could block
    /// forever, because they may have left since.
    fn adopt_pins(&mut self, peer_pins: &SmallMap<NodeId, Incarnation>) {
        for (&id, &adopted) in peer_pins {
            // A pin must never go back to an earlier boot, or a rollback would pass unnoticed.
            let knows_later_boot = self
                .pin(id)
                .is_some_and(|pin| pin.store == adopted.store && !is_newer_or_same(pin, adopted));
            if id != self.id && !knows_later_boot {
                self.pins.insert(id, adopted);
            }
        }
        self.complete_bootstrap();
    }

    /// Completes the bootstrap if every founder has durably pinned every store.
    pub(super) fn try_complete_bootstrap(&mut self) {
        let Some(founders) = &self.founders else { return };
        if self.is_past_bootstrap() || !self.is_approved {
            return;
        }

        let are_pins_durable = have_same_stores(founders, &self.durable_pins, &self.pins);
        let is_confirmed = founders.iter().all(|id| *id == self.id || self.confirmed.contains(id));
        if are_pins_durable && is_confirmed {
            self.complete_bootstrap();
        }
    }

    fn complete_bootstrap(&mut self) {
        self.stage = BootstrapStage::Completed;
        self.has_blocking_change = true;
        self.replaced_stores.clear();
        self.unlisted_by.clear();
    }

    /// Completes the bootstrap of a sole founder, which needs no agreement.
    pub(crate) fn found_alone(&mut self) {
        if !self.is_past_bootstrap() && self.awaited_founders().is_empty() {
            self.complete_bootstrap();
        }
    }

    /// Sets the result of the bootstrap check. Without an approval, a founder can still adopt a
    /// bootstrap that the others have completed with its store.
    pub(crate) fn set_approved(&mut self, is_approved: bool) {
        self.is_approved = is_approved;
        self.try_complete_bootstrap();
    }

    /// Records durably that a cluster exists, so that this store never bootstraps one.
    pub(crate) fn set_met_cluster(&mut self) {
        self.has_blocking_change |= !self.has_met_cluster;
        self.has_met_cluster = true;
    }

    pub(crate) fn has_met_cluster(&self) -> bool {
        self.has_met_cluster
    }

    /// Returns `true` if this boot has started as that of a founder without a cluster.
    pub(crate) fn started_without_cluster(&self) -> bool {
        self.stage != BootstrapStage::NotNeeded
    }

    /// Returns `true` unless this member is a founder that has yet to complete the bootstrap.
    pub(super) fn is_past_bootstrap(&self) -> bool {
        self.stage != BootstrapStage::Pending
    }

    /// Returns `true` if another founder has not greeted this boot.
    pub(crate) fn lacks_greeting(&self) -> bool {
        self.awaited_founders().iter().any(|founder| !self.greeted_by.contains(founder))
    }

    /// Sets the new checksum after a founder was reconfigured before the bootstrap completed.
    pub(crate) fn set_bootstrap(&mut self, bootstrap_crc: u32) {
        self.bootstrap_crc = bootstrap_crc;
        let founders = self.founders.iter().flatten().copied().collect_set();
        // The new configuration may have dropped founders.
        self.pins.retain(|id, _| founders.contains(id));
    }

    pub(crate) fn is_founder(&self, id: NodeId) -> bool {
        self.founders.as_ref().is_some_and(|founders| founders.contains(&id))
    }

    /// Returns `true` if this member bootstrapped its cluster as the only founder.
    pub(crate) fn founded_alone(&self) -> bool {
        self.is_past_bootstrap()
            && self.founders.as_ref().is_some_and(|founders| founders.len() == 1)
    }

    /// Records that the founder `from` does not list this member.
    pub(crate) fn set_unlisted_by(&mut self, from: NodeId) {
        if !self.is_past_bootstrap() && self.is_founder(from) {
            self.unlisted_by.insert(from);
        }
    }

    /// Returns the Unix time at which the store joined its cluster, or 0 if it is unknown.
    pub(crate) fn member_since_ms(&self) -> u64 {
        self.member_since_ms.unwrap_or(0)
    }

    /// Records the time at which the store joined its cluster, unless it is already set.
    pub(crate) fn set_member_since_ms(&mut self, wall_ms: u64) {
        // 0 stands for an unknown time.
        if self.member_since_ms.is_none() && wall_ms > 0 {
            self.member_since_ms = Some(wall_ms);
            self.has_blocking_change = true;
        }
    }

    pub(crate) fn pinned_store(&self, id: NodeId) -> Option<StoreId> {
        store_in(&self.pins, id)
    }

    /// Returns the other founders while the bootstrap is in progress.
    pub(crate) fn awaited_founders(&self) -> Vec<NodeId> {
        match &self.founders {
            Some(founders) if !self.is_past_bootstrap() => {
                founders.iter().copied().filter(|&id| id != self.id).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the reason why this member does not vote yet, as far as its identity is the cause.
    pub(crate) fn waiting(&self) -> Option<Waiting> {
        if let Some(peer) = self.other_bootstrap {
            if !self.is_past_bootstrap() {
                return Some(Waiting::OtherBootstrap(peer));
            }
        }
        if !self.unlisted_by.is_empty() {
            return Some(Waiting::Unlisted(self.unlisted_by.iter().copied().collect()));
        }
        if !self.is_past_bootstrap() {
            let mut missing = self.awaited_founders();
            missing.retain(|id| !self.confirmed.contains(id));
            // No founder can confirm while another is silent, so only the silent ones are named.
            if missing.iter().any(|id| !self.greeted_by.contains(id)) {
                missing.retain(|id| !self.greeted_by.contains(id));
            }
            return Some(Waiting::Founders(missing));
        }
        // The log was truncated, and may lack entries that this member has acknowledged.
        if self.recovering { Some(Waiting::CatchUp) } else { None }
    }
}

/// Returns `true` if two sets of pins both have a store for every founder, and the same one.
fn have_same_stores(
    founders: &BTreeSet<NodeId>,
    one: &SmallMap<NodeId, Incarnation>,
    other: &SmallMap<NodeId, Incarnation>,
) -> bool {
    founders.iter().all(|&id| one.contains_key(&id) && store_in(one, id) == store_in(other, id))
}

fn store_in(pins: &SmallMap<NodeId, Incarnation>, id: NodeId) -> Option<StoreId> {
    pins.get(&id).map(|pin| pin.store)
}

/// The maximum number of replaced stores, which bounds the size of the local record. None may be
/// forgotten, so beyond it a founder with a new store is rejected.
const REPLACED_MAX: usize = 1_024;
