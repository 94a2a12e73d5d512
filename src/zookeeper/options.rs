//! What bounds connections and a listener, and what they tell.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use crate::{id::NodeId, zookeeper::words::Word};

/// What bounds connections, and what they are told.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConnectionOptions {
    /// The shortest time-out of a session; one below the cluster's
    /// [`session_ttl_min`](crate::Limits::session_ttl_min) does nothing. Default: 4 s.
    pub timeout_min: Duration,
    /// The longest time-out of a session; one above the cluster's
    /// [`session_ttl_max`](crate::Limits::session_ttl_max) does nothing. Default: 40 s.
    pub timeout_max: Duration,
    /// Bytes of a packet; a longer one ends the connection. Default: 1,048,575.
    pub packet_bytes_max: usize,
    /// Requests that wait for an answer. Default: 1,000.
    pub requests_max: usize,
    /// Watches of a connection: a request for one more is refused with `QuotaExceeded`. Default:
    /// no bound but that of all connections' memory, [`ListenerOptions::held_bytes_max`].
    pub watches_max: usize,
    /// How long a client may take until it has a session. Default: 10 s.
    pub handshake_max: Duration,
    /// Who may do everything: `super:` and the Base64 of the SHA-1 of `super:password`.
    pub super_digest: Option<String>,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            timeout_min: Duration::from_secs(4),
            timeout_max: Duration::from_secs(40),
            packet_bytes_max: 1_048_575,
            requests_max: 1_000,
            watches_max: usize::MAX,
            handshake_max: Duration::from_secs(10),
            super_digest: None,
        }
    }
}

/// What bounds a listener, and what it tells.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// What bounds each connection.
    pub connection: ConnectionOptions,
    /// Connections at once; further ones are closed. Default: 10,000.
    pub connections_max: usize,
    /// Of these, connections from one address; further ones are closed. ZooKeeper has 60 unless set
    /// otherwise (`maxClientCnxns`). Default: 10,000.
    pub connections_of_address_max: usize,
    /// Bytes that all connections hold together: of packets that are not complete, of what clients
    /// do not take, and of watches. Past it those that hold most are closed. Default: 1 GiB.
    pub held_bytes_max: usize,
    /// How long [`Listener::stop`](crate::zookeeper::Listener::stop) waits for answers that are
    /// under way. Default: 1 s.
    pub drain_max: Duration,
    /// The four-letter words that are answered; others are refused. Default: all of them.
    pub words: BTreeSet<Word>,
    /// Where the members are found, which `/zookeeper/config` tells: the listener of a member
    /// writes that member's address, and those of others as long as nobody has. Members that are
    /// not here are told as their own listeners know them. Default: empty.
    pub servers: BTreeMap<NodeId, ServerAddress>,
    /// A port of its own for clients that speak TLS. Default: none.
    #[cfg(feature = "tls-no-provider")]
    pub secure: Option<crate::zookeeper::SecurePort>,
    /// Where the member keeps its data, for the word `conf`. Default: none.
    pub data_dir: Option<PathBuf>,
}

/// Where a member is found.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerAddress {
    /// By the other members: `HOST:PORT`.
    pub peer: String,
    /// The port for elections that a `reconfig` named. Members have none, so otherwise it is 0.
    pub election: u16,
    /// By clients: `HOST:PORT`. Curator connects to those that it is told, and to no others: tell
    /// those of all members, or none.
    pub client: Option<String>,
}

impl ServerAddress {
    /// The address that other members know, `HOST:PORT`.
    pub fn new(peer: impl Into<String>) -> Self {
        Self { peer: peer.into(), election: 0, client: None }
    }

    /// The same with the address that clients know, `HOST:PORT`.
    #[must_use]
    pub fn client(self, client: impl Into<String>) -> Self {
        Self { client: Some(client.into()), ..self }
    }
}

impl Default for ListenerOptions {
    fn default() -> Self {
        Self {
            connection: ConnectionOptions::default(),
            connections_max: 10_000,
            connections_of_address_max: 10_000,
            held_bytes_max: 1 << 30,
            drain_max: Duration::from_secs(1),
            words: Word::ALL.iter().copied().collect(),
            servers: BTreeMap::new(),
            #[cfg(feature = "tls-no-provider")]
            secure: None,
            data_dir: None,
        }
    }
}
