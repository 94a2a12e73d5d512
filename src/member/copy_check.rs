//! The check that a store is not a copy of a running member's (docs/design/instances.md, "Copies").
//!
//! Before its node starts, an instance probes the addresses that it has recorded for itself. It
//! tells nobody its id or its addresses meanwhile. Silence permits the start, because disks move.

use std::{collections::BTreeSet, time::Duration};

use super::{
    directory::Directory,
    peers::{Peers, Responder},
    rescue::Rescue,
    settings::Settings,
};
use crate::{
    id::{Lineage, NodeId},
    mutant::Mutant,
    node::bootstrap_check::listening_period,
    remote::STAGGER,
};

#[derive(Debug)]
pub(super) struct CopyCheck {
    pub(super) id: NodeId,
    /// The lineage in the store's snapshot.
    pub(super) lineage: Lineage,
    pub(super) addresses: BTreeSet<String>,
    /// The time after which an address counts as silent, even if its lookup hangs.
    deadline: Duration,
    /// A request that waits for the node.
    pub(super) rescue: Option<Rescue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Undecided,
    Start,
    /// The original runs at this address.
    Copy(String),
}

impl CopyCheck {
    /// Returns `None` if no other process can have the addresses that are recorded for `id`,
    /// and there is no anchor to ask either.
    pub(super) fn new(
        id: NodeId,
        lineage: Lineage,
        settings: &Settings,
        directory: &Directory,
        now: Duration,
    ) -> Option<Self> {
        let location = directory.get(id).into_iter();
        let recorded = location.flat_map(|own| [&own.address].into_iter().chain(&own.founder));
        let addresses: BTreeSet<String> =
            recorded.filter(|address| !settings.is_bound_to(address)).cloned().collect();
        let deadline = now + listening_period(2);
        if addresses.is_empty() && settings.anchor.is_none() {
            return None;
        }
        Some(Self { id, lineage, addresses, deadline, rescue: None })
    }

    pub(super) fn verdict(&self, peers: &Peers, directory: &Directory, now: Duration) -> Verdict {
        let has_original = |address: &&String| {
            let mut others = peers.responders(address);
            others.any(|peer| peer.id == Some(self.id) && peer.may_share(directory.lineage()))
        };
        let original = self.addresses.iter().find(has_original);
        if let Some(address) = original.filter(|_| !Mutant::CopyStarts.active()) {
            return Verdict::Copy(address.clone());
        }
        // The other addresses of a name that leads here are most likely unused.
        let is_settled = |address: &String| {
            let result = peers.result(address);
            let is_own = result.is_some_and(|result| {
                result.responder == Responder::Itself && now >= result.since + STAGGER
            });
            is_own || peers.is_complete(address)
        };
        if now >= self.deadline || self.addresses.iter().all(is_settled) {
            return Verdict::Start;
        }
        Verdict::Undecided
    }
}
