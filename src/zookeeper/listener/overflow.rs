//! The connections that were accepted beyond a connection limit (docs/design/zookeeper.md,
//! "Four-letter words").
//!
//! The listener keeps only a few of them. To make room for a new one, it closes the oldest that has
//! sent nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use super::Server;
use crate::sys::net::{DescriptorBudget, Stream, is_kept_for_others};

/// The limit that keeps a connection from opening a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Limit {
    /// `ListenerOptions::connections_max`.
    Connections,
    /// `ListenerOptions::connections_of_address_max`.
    ConnectionsOfAddress,
    /// The share of the process's file descriptors that ZooKeeper clients may use.
    Descriptors,
    /// The last sixteenth of the connections or descriptors, which is kept for IP addresses that
    /// have few connections, so that a host that leaks them cannot lock out the others.
    Share,
}

/// The connections beyond a limit.
#[derive(Debug, Default)]
pub(super) struct ExcessConnections {
    /// The connections that have not sent a word, with the limit that each exceeds. Ids count up,
    /// so the first is the oldest.
    silent: BTreeMap<u64, Limit>,
    /// The connections that have sent a word, as health probes do, and wait for the response.
    probes: BTreeSet<u64>,
    /// The time of the last warning about each limit.
    warned_at: BTreeMap<Limit, Duration>,
}

impl ExcessConnections {
    pub(super) fn insert(&mut self, id: u64, limit: Limit) {
        self.silent.insert(id, limit);
    }

    /// Records that a connection has sent a four-letter word.
    pub(super) fn word_received(&mut self, id: u64) {
        if self.silent.remove(&id).is_some() {
            self.probes.insert(id);
        }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.silent.contains_key(&id) || self.probes.contains(&id)
    }

    fn len(&self) -> usize {
        self.silent.len() + self.probes.len()
    }
}

impl Server {
    /// Returns the limit that a new connection from `address` exceeds, if any.
    pub(super) fn limit_reached(
        &self,
        address: IpAddr,
        stream: &Stream,
        budget: DescriptorBudget,
    ) -> Option<Limit> {
        let of_address = self.connections_by_address.get(&address).copied().unwrap_or(0);
        let connections = self.client_sockets.len() - self.overflow.len();
        if connections >= self.options.connections_max {
            Some(Limit::Connections)
        } else if of_address >= self.options.connections_of_address_max {
            Some(Limit::ConnectionsOfAddress)
        } else if !budget.admits_zookeeper_client(stream) {
            Some(Limit::Descriptors)
        } else if is_kept_for_others(self.options.connections_max, connections, of_address)
            || budget.is_kept_for_other_zookeeper_clients(stream, of_address)
        {
            Some(Limit::Share)
        } else {
            None
        }
    }

    /// Forgets a closed connection, and reports it as refused unless it has sent a word.
    pub(super) fn leave_overflow(&mut self, id: u64, address: IpAddr) {
        self.overflow.probes.remove(&id);
        let Some(limit) = self.overflow.silent.remove(&id) else { return };
        self.rejected += 1;
        #[cfg(feature = "metrics")]
        self.client.mailbox().count_refused_client();
        let now = self.client.now();
        let warned_at = self.overflow.warned_at.get(&limit);
        if warned_at.is_some_and(|at| now.saturating_sub(*at) < WARNING_INTERVAL) {
            return;
        }
        let Some(logger) = self.client.mailbox().logger() else { return };
        self.overflow.warned_at.insert(limit, now);
        let why = match limit {
            Limit::Connections => format!(
                "the port has {} connections: raise connections_max (maxCnxns)",
                self.options.connections_max
            ),
            Limit::ConnectionsOfAddress => format!(
                "the address has {} connections: raise connections_of_address_max (maxClientCnxns)",
                self.options.connections_of_address_max
            ),
            Limit::Descriptors => {
                "few file descriptors are left: raise the limit of open files".to_owned()
            }
            Limit::Share => format!(
                "the address has {} connections, and the remaining ones are kept for other \
                 addresses: check that host for a leak, or raise connections_max (maxCnxns) and \
                 the limit of open files",
                self.connections_by_address.get(&address).copied().unwrap_or(0)
            ),
        };
        slog::warn!(logger, "refusing ZooKeeper clients";
            "why" => why, "address" => %address, "total" => self.rejected);
    }

    /// Closes connections until fewer than `max` are beyond a limit. Silent ones go first, and the
    /// oldest first among each kind.
    pub(super) fn make_room_in_overflow(&mut self, max: usize, now: Duration) {
        while self.overflow.len() >= max {
            if let Some((&id, _)) = self.overflow.silent.first_key_value() {
                // During a burst of accepts, a word may have arrived without being read. Reading it
                // moves the connection to `probes`, which spares it for now.
                self.read(id, now);
                if self.overflow.silent.contains_key(&id) {
                    self.close(id);
                }
            } else if let Some(&id) = self.overflow.probes.first() {
                // Send the response if it is ready.
                self.write(id, now);
                self.close(id);
            } else {
                return;
            }
        }
    }
}

/// The least time between two warnings about the same limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
