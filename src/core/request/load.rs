//! The load that each client puts on a member (docs/design/operating.md, "Load").

use std::ops::AddAssign;

use super::{Output, ReadOutcome, Request};
use crate::{
    base::{
        id::{NodeId, SessionId},
        op::Outcome,
    },
    core::namespace::outcome_bytes,
};

/// The totals of one client since it connected. Refused requests count too.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Reads and new watches. Each page of a list or a scan is one read.
    pub reads: u64,
    /// Transactions and new sessions.
    pub writes: u64,
    /// The size of the paths and data in its transactions.
    pub written_bytes: u64,
    /// The size of the names and data in its responses.
    pub read_bytes: u64,
    /// The events of its watches. Those of a ZooKeeper client are not counted.
    pub events: u64,
}

/// The clients of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientLoads {
    /// The member.
    pub member: NodeId,
    /// Its connections, with the most requests and events first. The totals of its own process and
    /// of the closed connections come last.
    pub clients: Vec<ClientLoad>,
}

/// One client of a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientLoad {
    /// The way in which it is connected.
    pub kind: ClientKind,
    /// Identifies the connection among those of its kind, until the member restarts. The first
    /// number stands for the transport or gateway, and the second for the client within that.
    pub connection: (u64, u64),
    /// Its address, or an empty string if that is unknown.
    pub address: String,
    /// The name that it has given itself.
    pub name: Option<String>,
    /// Up to 16 of its sessions.
    pub sessions: Vec<SessionId>,
    /// Its totals.
    pub load: Load,
}

/// The way in which a client is connected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClientKind {
    /// All handles in the member's own process.
    Local,
    /// A remote client.
    Remote,
    /// A client of a gateway, such as the ZooKeeper port.
    Gateway,
    /// The sum of the connections that have closed.
    Closed,
}

impl ClientLoad {
    /// The longest [`name`](Self::name), in bytes.
    pub(crate) const NAME_BYTES_MAX: usize = 128;
}

impl Load {
    /// Counts `request` if it is a write. Reads and watches are counted where they arrive.
    pub(crate) fn count_request(&mut self, request: &Request) {
        match request {
            Request::Txn { txn, .. } | Request::SessionTxn { txn, .. } => {
                self.count_write(txn.bytes())
            }
            Request::OpenSession { .. } => self.count_write(0),
            _ => {}
        }
    }

    pub(crate) fn count_write(&mut self, bytes: usize) {
        self.writes += 1;
        self.written_bytes += bytes as u64;
    }

    pub(crate) fn count_response(&mut self, output: &Output) {
        self.read_bytes += match output {
            Output::Reply { result: Ok(Some(outcome)), .. } => match outcome {
                // Only these outcomes can carry data that a transaction has read.
                Outcome::Node { .. } | Outcome::Listed(_) | Outcome::Txn { .. } => {
                    outcome_bytes(outcome)
                }
                _ => 0,
            },
            Output::Read { result: Ok(found), .. } => read_bytes(found) as u64,
            _ => 0,
        };
    }

    /// Returns the number of requests and events.
    pub fn messages(&self) -> u64 {
        self.reads.saturating_add(self.writes).saturating_add(self.events)
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.written_bytes += other.written_bytes;
        self.read_bytes += other.read_bytes;
        self.events += other.events;
    }
}

fn read_bytes(found: &ReadOutcome) -> usize {
    match found {
        ReadOutcome::Node { data, .. } => data.len(),
        ReadOutcome::Listed(page) => {
            let children = page.children.iter();
            children
                .map(|child| child.name.len() + child.data.as_ref().map_or(0, |data| data.len()))
                .sum()
        }
        ReadOutcome::Scanned { page, .. } => page.children_bytes(),
        _ => 0,
    }
}
