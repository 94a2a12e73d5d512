//! Outgoing discovery requests, which go to every socket address of a name, each over a [`Peer`] of
//! its own (docs/design/frames.md, "Discovery").
//!
//! Invariant: a socket address has at most one request in flight for each name, and each result is
//! reported at once. A silent address therefore never delays the others.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;

use super::{
    connecting::{Lookup, look_up},
    dialing::DialFault,
    discovery::{DiscoveryHandler, ProbeError, ProbeOutcome},
    network::LocalContext,
    outbound::Peer,
};
use crate::base::{
    collections::{SmallMap, SmallMapExt},
    config::MEMBERS_MAX,
};

/// The names that are being probed.
#[derive(Debug, Default)]
pub(super) struct Probes {
    names: SmallMap<String, Name>,
}

/// The requests to one name.
#[derive(Debug, Default)]
struct Name {
    /// The latest request, which is sent to each address in `due` once a socket is free.
    request: Bytes,
    /// The DNS lookup in progress.
    lookup: Option<Lookup>,
    /// The result of the latest lookup.
    sockets: Vec<SocketAddr>,
    /// The addresses that wait for a free socket. `None` stands for the whole name if the
    /// application dials it (`Streams`), in which case it is not resolved here.
    due: SmallMap<Option<SocketAddr>, ()>,
    /// The connection to each address that is being asked.
    in_flight: SmallMap<Option<SocketAddr>, Peer>,
    /// A lookup that has failed, and is not reported yet.
    failure: Option<DialFault>,
}

impl Probes {
    /// Sends `request` to each address of `address` that has no request in flight.
    pub(super) fn start(&mut self, address: String, request: Bytes, local: &LocalContext) {
        // More names than sockets could not be asked at once. The caller repeats its requests, so
        // the request to a further name can be dropped.
        if self.names.len() >= SOCKETS_MAX && !self.names.contains_key(&address) {
            return;
        }
        let name = self.names.entry(address.clone()).or_default();
        name.request = request;
        // Only a host name that this transport dials itself needs a lookup. If one is in progress,
        // its result serves this request too.
        if local.options.streams.is_some() {
            name.make_due(None);
        } else if let Ok(socket) = address.parse() {
            name.resolved(Ok(vec![socket]));
        } else if name.lookup.is_none() {
            match look_up(&address, &local.registration) {
                Ok(lookup) => name.lookup = Some(lookup),
                Err(error) => name.resolved(Err(error)),
            }
        }
    }

    /// Advances the requests, and reports their results. Returns the time of the next turn.
    pub(super) fn turn(&mut self, local: &LocalContext, now: Duration) -> Duration {
        // Without a handler, nothing could receive the results.
        let Some(handler) = &local.discovery_handler else { return Duration::MAX };
        for name in self.names.values_mut() {
            let waker = local.registration.service_waker();
            if let Some(found) = name.lookup.as_mut().and_then(|lookup| lookup.poll(waker)) {
                name.lookup = None;
                name.resolved(found);
            }
        }
        self.send_due(handler, local);
        let mut next = Duration::MAX;
        for (address, name) in &mut self.names {
            next = next.min(name.turn(address, handler, local, now));
        }
        let has_due = self.names.values().any(|name| !name.due.is_empty());
        self.names.retain(|_, name| {
            name.lookup.is_some() || !name.due.is_empty() || !name.in_flight.is_empty()
        });
        // A request that has just ended has freed a socket for an address that waits.
        if has_due && self.requests().count() < SOCKETS_MAX { now } else { next }
    }

    /// Returns the connections of the requests in flight.
    pub(super) fn requests(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.names.values_mut().flat_map(|name| name.in_flight.values_mut())
    }

    /// Starts requests to the addresses that are due. Each free socket goes to the name with the
    /// fewest requests in flight, so that a name with many addresses cannot take them all.
    fn send_due(&mut self, handler: &DiscoveryHandler, local: &LocalContext) {
        if self.names.values().all(|name| name.due.is_empty()) {
            return;
        }
        let used: Vec<usize> = self.requests().map(|peer| peer.number()).collect();
        // Each connection has a number by which the event loop knows it. The numbers up to
        // `peers_max` belong to the listener and to regular peers.
        let first = local.options.peers_max + 1;
        for number in (first..first + SOCKETS_MAX).filter(|number| !used.contains(number)) {
            let waiting = self.names.iter_mut().filter(|(_, name)| !name.due.is_empty());
            let Some((address, name)) = waiting.min_by_key(|(_, name)| name.in_flight.len()) else {
                return;
            };
            let (&socket, ()) = name.due.first().expect("it has an address that is due");
            name.due.remove(&socket);
            let address = socket.map_or_else(|| address.clone(), |socket| socket.to_string());
            // `receiver` is the special id that marks the connection as a discovery request.
            let peer = Peer::for_request(handler.receiver, address, number, name.request.clone());
            name.in_flight.insert(socket, peer);
        }
    }
}

impl Name {
    /// Replaces the socket addresses with the result of a lookup, and makes each of them due.
    fn resolved(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.due.clear();
        self.sockets.clear();
        match found {
            Ok(sockets) if sockets.is_empty() => self.failure = Some(DialFault::NoAddress),
            // No cluster has more members than that, so further addresses are ignored.
            Ok(sockets) => self.sockets.extend(sockets.into_iter().take(MEMBERS_MAX)),
            Err(error) => self.failure = Some(DialFault::Resolve(error)),
        }
        for socket in self.sockets.clone() {
            self.make_due(Some(socket));
        }
    }

    /// Queues a request to `socket`, unless one is already in flight.
    fn make_due(&mut self, socket: Option<SocketAddr>) {
        if !self.in_flight.contains_key(&socket) {
            self.due.insert(socket, ());
        }
    }

    /// Advances the requests in flight, and reports those that have ended. Returns the time of the
    /// next turn.
    fn turn(
        &mut self,
        address: &str,
        handler: &DiscoveryHandler,
        local: &LocalContext,
        now: Duration,
    ) -> Duration {
        let report = |socket, result| {
            (handler.on_response)(
                address,
                ProbeOutcome { sockets: self.sockets.clone(), socket, result },
            )
        };
        if let Some(fault) = self.failure.take() {
            // A `silent` error gives no evidence that a process of this cluster runs at the name.
            report(None, Err(ProbeError::silent(fault.to_string())));
        }
        let mut next = Duration::MAX;
        self.in_flight.retain_mut(|socket, peer| {
            let due_at = peer.turn(local, now);
            let Some(result) = peer.take_response(local, now) else {
                next = next.min(due_at);
                return true;
            };
            report(*socket, result);
            false
        });
        next
    }
}

/// The maximum number of discovery requests in flight, and of names that are being probed. Each
/// request uses a socket.
const SOCKETS_MAX: usize = 2 * MEMBERS_MAX;
