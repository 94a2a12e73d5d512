//! How founders come to be members, and what keeps them from it.
//!
//! Each founder pins every other's store durably, and tells each whether that one has told it the
//! same. Who has heard both of all is founded, and never changes its mind; until then nothing
//! binds. So a founder that loses its disk before that gets another try, while the store that it
//! had never does: it may have been founded with the others as they were. Two clusters that both
//! got a majority would need a store that took part in both.
//!
//! The second word is for an id that was started twice. Two founders may take its stores for one
//! another in opposite order, and what each had said before may come late: without that word both
//! would be founded, each with another store. With it, each would have changed before the other.

use std::collections::{BTreeMap, BTreeSet};

use super::{Identity, is_newer_or_same};
use crate::{
    id::{Incarnation, NodeId, StoreId},
    node::reporting::waiting::Waiting,
    release::Release,
    wire::{Hello, Refusal},
};

impl Identity {
    /// A founder with another store than it had: it lost its disk before the cluster was founded.
    pub(super) fn replace(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        hello: Option<&Hello>,
    ) -> Result<(), Refusal> {
        let is_new = hello.is_some() && !self.replaced.contains(&sender.store);
        let has_room = self.replaced.len() < REPLACED_MAX;
        if self.founded || !self.is_founder(from) || !is_new || !has_room {
            return Err(Refusal::Wiped);
        }
        self.replaced.extend(self.pins.insert(from, sender).map(|known| known.store));
        self.reported.remove(&from);
        self.promises.remove(&from);
        // What they have told is another set of stores.
        self.agreeing.clear();
        self.confirmed.clear();
        self.changed = true;
        Ok(())
    }

    /// Takes a founder's word for what it has pinned.
    pub(super) fn hear_founder(&mut self, from: NodeId, hello: &Hello) -> Result<(), Refusal> {
        self.unlisted_by.remove(&from);
        let Some(founders) = self.founders.as_ref() else {
            return Ok(());
        };
        if self.founded || !hello.founder || !founders.contains(&from) {
            return Ok(());
        }
        if hello.bootstrap != self.bootstrap {
            self.other_bootstrap = Some(from);
            return Err(Refusal::OtherBootstrap);
        }
        self.other_bootstrap = self.other_bootstrap.filter(|&peer| peer != from);
        let told: BTreeMap<NodeId, Incarnation> =
            hello.pins.iter().map(|pin| (pin.node, pin.incarnation)).collect();
        let store = |pins: &BTreeMap<NodeId, Incarnation>, id| pins.get(id).map(|pin| pin.store);
        if hello.founded && store(&told, &self.id) == Some(self.own.store) {
            self.take_over(&told);
            return Ok(());
        }
        let agrees = founders.iter().all(|id| {
            let ours = store(&self.pins, id);
            ours.is_some() && ours == store(&told, id)
        });
        if agrees {
            self.agreeing.insert(from);
            // Release 0.1 does not say it, and never takes one store for another.
            if hello.agrees || hello.release == Release::FIRST {
                self.confirmed.insert(from);
            }
        }
        self.conclude();
        Ok(())
    }

    /// Whether a founder has told of the very stores that this one tells of.
    pub(crate) fn agrees(&self, founder: NodeId) -> bool {
        !self.changed && self.agreeing.contains(&founder)
    }

    /// A founder is founded, which it became because every store had pinned every other one: so the
    /// cluster is that of the stores that it names. Others may have gone since, and will never
    /// confirm anything.
    fn take_over(&mut self, told: &BTreeMap<NodeId, Incarnation>) {
        for (&id, &told) in told.iter().filter(|it| *it.0 != self.id) {
            let known = self.pins.get(&id).filter(|it| it.store == told.store);
            if known.is_none_or(|known| is_newer_or_same(*known, told)) {
                self.pins.insert(id, told);
            }
        }
        self.found();
    }

    /// Founds if every founder has durably pinned every store.
    pub(super) fn conclude(&mut self) {
        let Some(founders) = self.founders.as_ref().filter(|_| !self.founded && !self.listens)
        else {
            return;
        };
        let pinned = founders.iter().all(|id| {
            let durable = self.durable.get(id).map(|pin| pin.store);
            durable.is_some() && durable == self.pins.get(id).map(|pin| pin.store)
        });
        let confirmed = founders.iter().all(|id| *id == self.id || self.confirmed.contains(id));
        if pinned && confirmed {
            self.found();
        }
    }

    fn found(&mut self) {
        (self.founded, self.listens, self.changed) = (true, false, true);
        self.replaced.clear();
        self.unlisted_by.clear();
    }

    /// Whether it founds nothing yet, whoever agrees.
    pub(crate) fn listens(&self) -> bool {
        self.listens
    }

    /// A cluster may live that this member belongs to, or does not: then it may found.
    pub(crate) fn listen(&mut self, listens: bool) {
        self.listens = listens && !self.founded;
        self.conclude();
    }

    /// A founder was set up anew before the cluster was founded, with what has this checksum.
    pub(crate) fn set_bootstrap(&mut self, bootstrap: u32) {
        self.bootstrap = bootstrap;
        let founders = self.founders.iter().flatten().copied().collect::<BTreeSet<_>>();
        self.pins.retain(|id, _| founders.contains(id));
    }

    pub(crate) fn is_founder(&self, id: NodeId) -> bool {
        self.founders.as_ref().is_some_and(|founders| founders.contains(&id))
    }

    /// Whether this member began its cluster alone.
    pub(crate) fn founded_alone(&self) -> bool {
        self.founded && self.founders.as_ref().is_some_and(|founders| founders.len() == 1)
    }

    /// A member does not know this one.
    pub(crate) fn set_unlisted_by(&mut self, from: NodeId) {
        if !self.founded && self.is_founder(from) {
            self.unlisted_by.insert(from);
        }
    }

    /// Since when the store belongs to its cluster; 0 if that is not known.
    pub(crate) fn member_since_ms(&self) -> u64 {
        self.member_since_ms.unwrap_or(0)
    }

    /// Remembers since when the store belongs to its cluster, once.
    pub(crate) fn set_member_since_ms(&mut self, wall_ms: u64) {
        if self.member_since_ms.is_none() && wall_ms > 0 {
            (self.member_since_ms, self.changed) = (Some(wall_ms), true);
        }
    }

    /// The store that is pinned for a member.
    pub(crate) fn pinned_store(&self, id: NodeId) -> Option<StoreId> {
        self.pins.get(&id).map(|pin| pin.store)
    }

    /// The founders to greet while founding goes on.
    pub(crate) fn unconfirmed(&self) -> Vec<NodeId> {
        match &self.founders {
            Some(founders) if !self.founded => {
                founders.iter().copied().filter(|&id| id != self.id).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn waiting(&self) -> Option<Waiting> {
        if let Some(peer) = self.other_bootstrap.filter(|_| !self.founded) {
            return Some(Waiting::OtherBootstrap(peer));
        }
        if !self.unlisted_by.is_empty() {
            return Some(Waiting::Unlisted(self.unlisted_by.iter().copied().collect()));
        }
        if !self.founded {
            let unconfirmed = self.unconfirmed().into_iter();
            let missing = unconfirmed.filter(|id| !self.confirmed.contains(id)).collect();
            return Some(Waiting::Founders(missing));
        }
        self.recovering.then_some(Waiting::CatchUp)
    }
}

/// Stores that are remembered: a founder whose disk is lost again and again ends there.
const REPLACED_MAX: usize = 1_024;
