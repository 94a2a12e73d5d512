//! The check that a store is not a copy of a running member's (docs/design/instances.md, "Copies").
//!
//! The probes of this check omit the instance's id and addresses, because peers would conclude from
//! them that the member has moved.

use std::{collections::BTreeSet, time::Duration};

use super::{
    anchor::UnstartedStore,
    directory::Directory,
    peers::{Peers, Responder},
    rescue::Rescue,
    settings::Settings,
};
use crate::{
    base::mutant::Mutant,
    core::{node::bootstrap_check::listening_period, remote::STAGGER},
};

/// The check of a store whose node has not started yet.
#[derive(Debug)]
pub(super) struct CopyCheck {
    pub(super) store: UnstartedStore,
    /// The addresses at which the original would run.
    pub(super) addresses: BTreeSet<String>,
    /// The time after which an address counts as silent, even if its lookup hangs.
    deadline: Duration,
    /// A rescue that was requested during the check. It begins when the node has started.
    pub(super) rescue: Option<Rescue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Some probes have no result yet.
    Undecided,
    /// No original has answered, so the node may start.
    Start,
    /// The original runs at this address.
    Copy(String),
}

impl CopyCheck {
    /// Begins the check of `store`. Returns `None` if no check is needed: no other process can
    /// have the addresses that are recorded for its member, and the instance has no anchor.
    /// With an anchor, the node must also wait until the anchor's record shows that its cluster
    /// still exists.
    pub(super) fn new(
        store: UnstartedStore,
        settings: &Settings,
        directory: &Directory,
        now: Duration,
    ) -> Option<Self> {
        let mut addresses = BTreeSet::new();
        if let Some(location) = directory.get(store.id) {
            addresses.insert(location.address.clone());
            // This is the entry in the list of founders that leads to the member, if any does.
            addresses.extend(location.founder.clone());
        }
        // An address on which this instance listens itself cannot be the original's, so a restart
        // in place waits for no probe.
        addresses.retain(|address| !settings.is_bound_to(address));
        if addresses.is_empty() && settings.anchor.is_none() {
            return None;
        }

        // The original gets 3 s to answer, which is the time for which empty founders listen for an
        // existing cluster. The argument 2 stands for any number of founders above one.
        let deadline = now + listening_period(2);
        Some(Self { store, addresses, deadline, rescue: None })
    }

    /// Decides from the probes so far whether the store is a copy.
    pub(super) fn verdict(&self, peers: &Peers, directory: &Directory, now: Duration) -> Verdict {
        for address in &self.addresses {
            let has_original = peers
                .responders(address)
                .any(|peer| peer.id == Some(self.store.id) && peer.may_share(directory.lineage()));
            if has_original && !Mutant::CopyStarts.active() {
                return Verdict::Copy(address.clone());
            }
        }

        let are_settled = self.addresses.iter().all(|address| is_settled(address, peers, now));
        if are_settled || now >= self.deadline { Verdict::Start } else { Verdict::Undecided }
    }
}

/// Returns whether the check need not wait for further results of the probe of `address`.
fn is_settled(address: &str, peers: &Peers, now: Duration) -> bool {
    // If a name leads to this instance, its other socket addresses are most likely unused. The
    // check waits for them only for `STAGGER`, the delay between the transport's attempts at the
    // addresses of one name.
    let is_own = peers.result(address).is_some_and(|result| {
        result.responder == Responder::Itself && now >= result.unchanged_since + STAGGER
    });
    is_own || peers.is_complete(address)
}
