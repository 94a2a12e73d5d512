//! Options for connections and listeners.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use crate::{base::id::NodeId, zookeeper::words::Word};

/// Limits and settings for each client connection.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionOptions {
    /// The minimum session timeout. A value below the cluster's
    /// [`session_ttl_min`](crate::options::Limits::session_ttl_min) has no effect. Default: 4 s.
    #[doc(alias = "minSessionTimeout")]
    pub timeout_min: Duration,
    /// The maximum session timeout. A value above the cluster's
    /// [`session_ttl_max`](crate::options::Limits::session_ttl_max) has no effect. Default: 40 s.
    #[doc(alias = "maxSessionTimeout")]
    pub timeout_max: Duration,
    /// The maximum packet size in bytes. A larger packet closes the connection. Default: 1,048,575.
    #[doc(alias = "jute.maxbuffer")]
    pub packet_bytes_max: usize,
    /// The maximum number of requests in flight. Default: 1,000.
    pub requests_max: usize,
    /// The maximum number of watches. Requests for more fail with `QuotaExceeded`. Default: limited
    /// only by the memory for all connections, [`ListenerOptions::held_bytes_max`].
    pub watches_max: usize,
    /// The time within which a client must establish a session. Default: 10 s.
    pub handshake_max: Duration,
    /// The superuser's digest: `super:` followed by the Base64 of the SHA-1 of `super:password`.
    /// Default: none.
    pub super_digest: Option<String>,
    /// Whether every ZooKeeper client may do what ACLs forbid, such as deleting another client's
    /// lock. That includes a `reconfig` only if [`ListenerOptions::allows_reconfig`] is
    /// `Some(true)`. Default: `false`.
    ///
    /// With this option, ACLs still apply to reads at and below `/quorate`, and only the superuser
    /// may write there, set a quota there, or write directly to `/zookeeper/config`. ACLs also stay
    /// in force for the handles of this crate, including remote ones.
    #[doc(alias = "skipACL")]
    pub skips_acls: bool,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            timeout_min: Duration::from_secs(4),
            timeout_max: Duration::from_secs(40),
            // ZooKeeper's default for `jute.maxbuffer`.
            packet_bytes_max: 1_048_575,
            requests_max: 1_000,
            watches_max: usize::MAX,
            handshake_max: Duration::from_secs(10),
            super_digest: None,
            skips_acls: false,
        }
    }
}

/// Limits and settings for a [`Listener`](crate::zookeeper::Listener).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// The options for each connection.
    pub connection: ConnectionOptions,
    /// The maximum number of open connections. Default: 12,000.
    ///
    /// Beyond this limit, or while about three quarters of the process's limit of open files are in
    /// use, a new connection is closed unless it sends a four-letter word. The member logs a
    /// warning.
    ///
    /// The last sixteenth of this limit, and of the open files that connections may use, is a
    /// reserve. An IP address can use it only while it has fewer connections than there is still
    /// room for, so that a host that leaks connections cannot lock out the others.
    pub connections_max: usize,
    /// The maximum number of open connections from one IP address. Beyond it, a new connection from
    /// that address is closed unless it sends a four-letter word, and the member logs a warning.
    /// ZooKeeper calls this `maxClientCnxns` and defaults to 60. Default: 10,000.
    #[doc(alias = "maxClientCnxns")]
    pub connections_of_address_max: usize,
    /// The memory limit in bytes for incomplete packets, unsent responses and watches of all
    /// connections. Above it, the connections that use the most are closed. If some connections get
    /// notifications faster than they can be passed on, the changes wait in a queue, which may take
    /// half of this limit. Above that half, those connections are closed. Default: 1 GiB.
    pub held_bytes_max: usize,
    /// The maximum time that [`Listener::stop`](crate::zookeeper::Listener::stop) waits for
    /// requests in flight. Default: 3 s.
    pub drain_max: Duration,
    /// The enabled four-letter words. Others are refused. Default: all but `dump`, `wchc` and
    /// `wchp`, which show paths to anyone, whatever their ACLs.
    pub words: BTreeSet<Word>,
    /// The member addresses to publish in `/zookeeper/config`. A listener always writes the address
    /// of its own member, and writes those of other members only if they have no entry yet, or
    /// one with a wildcard host. Members that are missing here are published by their own
    /// listeners. Default: empty.
    pub servers: BTreeMap<NodeId, ServerAddress>,
    /// The TLS settings, for a separate port or for the plaintext ones. Default: none.
    #[cfg(feature = "tls-no-provider")]
    pub secure: Option<crate::zookeeper::SecurePort>,
    /// Whether a port beyond loopback may admit clients without a certificate: a plaintext port, or
    /// a TLS port on which certificates are optional. Default: `false`.
    ///
    /// Anyone who reaches such a port can do all that the ACLs leave open, which includes ending
    /// locks and setting ACLs. The members' secret and certificates do not apply to it.
    #[doc(alias = "ALLOW_ANONYMOUS_LOGIN")]
    pub allows_anonymous_clients: bool,
    /// The member's data directory, as reported by the four-letter word `conf`. Default: none.
    pub data_dir: Option<PathBuf>,
    /// Whether clients with the permission may change the membership. Otherwise `reconfig` fails
    /// with `ReconfigDisabled`. Default: `None`, which allows it, except that under
    /// [`skips_acls`](ConnectionOptions::skips_acls) it allows only the superuser.
    #[doc(alias = "reconfigEnabled")]
    pub allows_reconfig: Option<bool>,
}

/// The addresses of a member, as published in `/zookeeper/config`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerAddress {
    /// The address that other members connect to, as `HOST:PORT`.
    pub peer: String,
    /// The election port given in a `reconfig`, or 0. Members do not use an election port.
    pub election: u16,
    /// The address that clients connect to, as `HOST:PORT`. Curator connects only to published
    /// addresses, so set this for all members or for none.
    pub client: Option<String>,
}

impl ServerAddress {
    /// Creates an entry with the address that other members connect to, as `HOST:PORT`.
    pub fn new(peer: impl Into<String>) -> Self {
        Self { peer: peer.into(), election: 0, client: None }
    }

    /// Sets the address that clients connect to, as `HOST:PORT`.
    #[must_use]
    pub fn client(self, client: impl Into<String>) -> Self {
        Self { client: Some(client.into()), ..self }
    }
}

impl Default for ListenerOptions {
    fn default() -> Self {
        Self {
            connection: ConnectionOptions::default(),
            connections_max: 12_000,
            connections_of_address_max: 10_000,
            held_bytes_max: 1 << 30,
            drain_max: Duration::from_secs(3),
            words: Word::ALL.iter().copied().filter(|word| !word.shows_paths()).collect(),
            servers: BTreeMap::new(),
            #[cfg(feature = "tls-no-provider")]
            secure: None,
            allows_anonymous_clients: false,
            data_dir: None,
            allows_reconfig: None,
        }
    }
}
