//! ZooKeeper clients of one server that all make the same requests, without waiting in between.
//!
//! The simulation in `isolation` uses a crowd to overload a server, and a crowd of one as a client
//! that must not suffer from that. Each call sends its request `times` times on every connection,
//! and waits for all responses, whatever their error codes. Its futures register no waker, so they
//! must run in a `Program`, which polls them regardless.

use std::{future::poll_fn, task::Poll, time::Duration};

use super::{Purpose, link::Link};
use crate::{
    base::id::NodeId,
    client::Client,
    sim::clients::Sockets,
    zookeeper::{Request, SetDataRequest, WatchRequest, WatchedRequest},
};

/// A group of clients. Each call fails if one of them loses its connection, or hears nothing for
/// two thirds of its timeout.
pub(in crate::sim::swarm) struct Crowd {
    /// Provides the time.
    client: Client,
    sockets: Sockets,
    machine: NodeId,
    /// A number that selects the server of all connections.
    choice: u64,
    links: Vec<Link>,
}

impl Crowd {
    pub(in crate::sim::swarm) fn new(
        client: Client,
        sockets: Sockets,
        machine: NodeId,
        choice: u64,
    ) -> Self {
        Self { client, sockets, machine, choice, links: Vec::new() }
    }

    pub(in crate::sim::swarm) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a crowd without sessions, on the same machine and for the same server.
    pub(in crate::sim::swarm) fn another(&self) -> Self {
        Self::new(self.client.clone(), self.sockets.clone(), self.machine, self.choice)
    }

    /// Opens `count` sessions.
    pub(in crate::sim::swarm) async fn connect(&mut self, count: usize) -> Result<(), String> {
        let gives_up_at = self.client.now() + TIMEOUT;
        for _ in 0..count {
            let socket = self.sockets.dial(self.machine, self.choice);
            // The client has no session to resume, and has seen no zxid.
            self.links.push(Link::new(socket, None, 0, TIMEOUT, gives_up_at));
        }
        self.finish().await
    }

    pub(in crate::sim::swarm) async fn set_data(
        &mut self,
        path: &str,
        data: &[u8],
        times: usize,
    ) -> Result<(), String> {
        let request = SetDataRequest { path, data: Some(data), version: -1 };
        self.call(&Request::SetData(request), times).await
    }

    /// Sets the data of all `paths` in one transaction.
    pub(in crate::sim::swarm) async fn set_all(&mut self, paths: &[String]) -> Result<(), String> {
        let set = |path| Request::SetData(SetDataRequest { path, data: Some(b"1"), version: -1 });
        self.call(&Request::Multi(paths.iter().map(String::as_str).map(set).collect()), 1).await
    }

    pub(in crate::sim::swarm) async fn get_data(
        &mut self,
        path: &str,
        times: usize,
    ) -> Result<(), String> {
        self.call(&Request::GetData(WatchedRequest { path, watch: false }), times).await
    }

    pub(in crate::sim::swarm) async fn get_children(
        &mut self,
        path: &str,
        times: usize,
    ) -> Result<(), String> {
        self.call(&Request::GetChildren(WatchedRequest { path, watch: false }), times).await
    }

    pub(in crate::sim::swarm) async fn watch_subtree(&mut self, path: &str) -> Result<(), String> {
        self.call(&Request::AddWatch(WatchRequest { path, kind: RECURSIVE }), 1).await
    }

    pub(in crate::sim::swarm) async fn ping(&mut self) -> Result<(), String> {
        self.call(&Request::Ping, 1).await
    }

    /// Receives events and keeps the sessions alive, until that fails.
    pub(in crate::sim::swarm) async fn listen(&mut self) -> String {
        poll_fn(|_| self.receive().map_or_else(Poll::Ready, |()| Poll::Pending)).await
    }

    async fn call(&mut self, request: &Request<'_>, times: usize) -> Result<(), String> {
        let now = self.client.now();
        for link in &mut self.links {
            // `Other` marks a request whose response needs no attention.
            (0..times).for_each(|_| link.send(request, Purpose::Other, now));
        }
        self.finish().await
    }

    /// Waits until all handshakes and requests are answered.
    async fn finish(&mut self) -> Result<(), String> {
        poll_fn(|_| {
            self.receive()?;
            let is_done = self.links.iter().all(|link| link.is_open() && link.pending() == 0);
            if is_done { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    /// Takes the packets that have arrived, and sends the pings that are due.
    fn receive(&mut self) -> Result<(), String> {
        let now = self.client.now();
        for link in &mut self.links {
            while let Some(packet) = link.receive(now) {
                // Decoding checks the packet and matches it with its request. Its content is not
                // needed.
                link.decode(&packet)?;
            }
            if link.is_over(now) {
                return Err("a connection is closed or silent".to_owned());
            }
            link.ping_if_due(now);
        }
        Ok(())
    }
}

/// The session timeout, and the time in which a handshake must be answered.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The mode of `addWatch` for a persistent watch on a whole subtree.
const RECURSIVE: i32 = 1;
