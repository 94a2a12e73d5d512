//! The transport of a simulated process.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    base::{cost::Spent, id::NodeId},
    core::node::{Message, Peer},
    driver::Transport,
    sim::disk::Disk,
};

/// The transport of all hosts of one process. With each message, it records the disk time and the
/// work of the turn so far, from which the time of the message's departure follows.
#[derive(Clone, Debug)]
pub(super) struct Line {
    /// The machine's disk, which knows the time that the turn has waited for it, and whether the
    /// power has failed (`is_dark`).
    disk: Disk,
    state: Arc<Mutex<State>>,
    /// The hook through which a host has the transport probe the addresses of other members. Only a
    /// server of `quorate serve` has one.
    #[cfg(quorate_dev)]
    pub(super) name_probes: Option<crate::driver::NameProbes>,
}

#[derive(Debug, Default)]
struct State {
    sent: Vec<Sent>,
    /// The address and the state of each connection, as the simulator has last set them.
    peers: BTreeMap<NodeId, Peer>,
}

/// A message that a turn has sent.
#[derive(Debug)]
pub(super) struct Sent {
    /// The time that the turn had waited for the disk.
    pub(super) waited: Duration,
    /// The reading of the thread's counter of work (`crate::base::cost`) at the time of sending.
    pub(super) spent: Spent,
    pub(super) message: Message,
}

impl Line {
    pub(super) fn new(disk: Disk) -> Self {
        Self {
            disk,
            state: Arc::default(),
            #[cfg(quorate_dev)]
            name_probes: None,
        }
    }

    /// Returns the messages sent since the last call.
    pub(super) fn take(&self) -> Vec<Sent> {
        mem::take(&mut self.state.lock().sent)
    }

    #[cfg(quorate_dev)]
    pub(super) fn set_peers(&self, peers: BTreeMap<NodeId, Peer>) {
        self.state.lock().peers = peers;
    }
}

impl Transport for Line {
    fn send(&mut self, message: Message) {
        // A machine without power sends nothing.
        if !self.disk.is_dark() {
            let sent = Sent { waited: self.disk.busy(), spent: Spent::now(), message };
            self.state.lock().sent.push(sent);
        }
    }

    #[cfg(quorate_dev)]
    fn made_for(&self) -> crate::driver::MadeFor {
        crate::driver::MadeFor { name_probes: self.name_probes.clone(), ..Default::default() }
    }

    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.state.lock().peers.clone()
    }
}
