//! A transport between the hosts of one process, for tests and examples.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    base::{collections::SmallMap, id::NodeId},
    core::node::Message,
    driver::{Inbox, MadeFor, Transport},
};

/// A network that connects the hosts of one process, and can simulate partitions.
///
/// ```
/// use quorate::{NodeId, driver::{Inbox, MemoryNetwork}};
/// let network = MemoryNetwork::new();
/// let [a, b] = [1, 2].map(|id| NodeId::new(id).expect("not 0"));
/// let transport = network.connect(a, Inbox::new());
/// network.connect(b, Inbox::new());
/// network.cut(a, b); // both ways
/// network.heal();
/// # drop(transport);
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    links: Arc<Mutex<Links>>,
}

/// The state that a network shares with its transports.
#[derive(Debug, Default)]
struct Links {
    inboxes: SmallMap<NodeId, Inbox>,
    /// The blocked links, as `(from, to)`.
    cut: BTreeSet<(NodeId, NodeId)>,
}

impl MemoryNetwork {
    /// Creates a network without hosts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Connects a host, replacing any host that has the same id, and returns its transport.
    pub fn connect(&self, id: NodeId, inbox: Inbox) -> MemoryTransport {
        self.links.lock().inboxes.insert(id, inbox.clone());
        MemoryTransport { from: id, inbox, links: Arc::clone(&self.links), unsent: Vec::new() }
    }

    /// Drops all frames between `a` and `b`, in both directions.
    #[doc(alias = "partition")]
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Drops all frames from `from` to `to`.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.links.lock().cut.insert((from, to));
    }

    /// Partitions a host from all hosts that are currently connected.
    pub fn isolate(&self, id: NodeId) {
        let mut links = self.links.lock();
        let others: Vec<NodeId> = links.inboxes.keys().copied().collect();
        for other in others {
            links.cut.insert((id, other));
            links.cut.insert((other, id));
        }
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        self.links.lock().cut.clear();
    }

    /// Removes a host from the network.
    pub fn disconnect(&self, id: NodeId) {
        self.links.lock().inboxes.remove(&id);
    }
}

/// The transport of one host on a [`MemoryNetwork`].
#[derive(Debug)]
pub struct MemoryTransport {
    from: NodeId,
    inbox: Inbox,
    links: Arc<Mutex<Links>>,
    /// The messages since the last flush.
    unsent: Vec<Message>,
}

impl Transport for MemoryTransport {
    fn made_for(&self) -> MadeFor {
        let id = Some(self.from);
        let inbox = Some(self.inbox.clone());
        MadeFor { id, inbox, ..MadeFor::default() }
    }

    fn send(&mut self, message: Message) {
        self.unsent.push(message);
    }

    fn flush(&mut self) {
        if self.unsent.is_empty() {
            return;
        }
        // A woken receiver may send immediately, so deliver only after unlocking `links`.
        let links = self.links.lock();
        // The frames for one receiver are delivered together, so that it is woken only once.
        let mut bundles: Vec<(NodeId, Inbox, Vec<Bytes>)> = Vec::new();
        for Message { to, bytes } in self.unsent.drain(..) {
            if let Some((.., bundle)) = bundles.iter_mut().find(|(receiver, ..)| *receiver == to) {
                bundle.push(bytes);
            } else if !links.cut.contains(&(self.from, to)) {
                if let Some(inbox) = links.inboxes.get(&to) {
                    bundles.push((to, inbox.clone(), vec![bytes]));
                }
            }
        }
        drop(links);
        for (_, inbox, bundle) in bundles {
            // A full inbox loses frames, as a network would.
            inbox.deliver_all(self.from, bundle);
        }
    }
}
