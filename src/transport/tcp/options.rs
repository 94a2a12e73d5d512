//! The options and errors of the TCP transport. Every limit is finite and has a default.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use slog::Logger;
use thiserror::Error;

use super::{Streams, hello::Hello, secret::ClusterSecret};
use crate::{base::id::NodeId, core::wire::FRAME_BYTES_MAX};

/// The limits, timeouts, authentication and logger of a [`TcpTransport`](super::TcpTransport).
///
/// # Connection limits
///
/// Clients and members share one port but have separate limits, so that a crowd of reconnecting
/// clients does not keep members from connecting:
///
/// | connections | limit | beyond the limit |
/// |---|---|---|
/// | handshakes of clients | `handshakes_max` | new ones wait, or are refused and retry |
/// | handshakes of members | 128 | the oldest is closed |
/// | clients | `clients_max` | new ones are refused, and try another member |
/// | members | `connections_max` | new ones are refused |
///
/// With certificates, a member can be told from a client only after the TLS handshake, so at
/// `handshakes_max` it waits in the same queue as the clients.
///
/// All listeners of a process also refuse clients while three quarters of its limit of open files
/// are in use, for whatever purpose. The rest is kept for handshakes, members and the store. If
/// that limit is below 512, the share that is kept grows from a quarter to at most a half.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TcpOptions {
    /// The maximum size of a frame in either direction. It covers the largest frame that any member
    /// can send, so that no configuration can disconnect two members. Only tests lower it.
    pub(crate) frame_bytes_max: usize,
    /// The maximum number of bytes queued for one peer. Further frames are dropped. An empty queue
    /// accepts a frame of any size. Default: 64 MiB.
    pub queue_bytes_max: usize,
    /// The maximum number of frames queued for one peer. Default: 65,536.
    pub queue_count_max: usize,
    /// The maximum number of peers to dial. Default: 64.
    pub peers_max: usize,
    /// The maximum number of incoming connections from members. Default: 128.
    pub connections_max: usize,
    /// The maximum number of connections from remote clients ([`Client::connect`]); 0 refuses all
    /// of them. They are also refused while three quarters of the process's limit of open files are
    /// in use. Default: 16,384.
    ///
    /// Once either of these two limits is fifteen sixteenths full, an IP address may connect only
    /// while it has fewer connections than the limit has free places. Thus a host that leaks
    /// connections cannot lock out the others.
    ///
    /// [`Client::connect`]: crate::client::Client::connect
    ///
    /// Members have a separate limit, so clients cannot crowd them out. With TLS, however, their
    /// handshakes share one queue.
    pub clients_max: usize,
    /// The local IP addresses at which remote clients may connect without a secret or certificate,
    /// if the port accepts such clients at all. Members are not affected. An unspecified address
    /// (`0.0.0.0` or `::`) matches every connection. A connection over [`streams`](Self::streams)
    /// matches only an unspecified address. Default: `None`, for all.
    pub unproven_clients_at: Option<Vec<IpAddr>>,
    /// The identities of remote clients that bypass ACLs and may change the membership. Default:
    /// none.
    #[doc(alias = "admin")]
    pub superusers: Vec<crate::base::op::Identity>,
    /// The maximum number of concurrent handshakes of clients and of connections that have not sent
    /// a hello yet. It is capped at an eighth of the process's limit of open files. The handshakes
    /// of members have a separate limit. Default: 4,096.
    pub handshakes_max: usize,
    /// The timeout for establishing a TCP connection. Default: 2 s.
    pub connect_timeout: Duration,
    /// The timeout for the handshake. Default: 2 s.
    pub handshake_timeout: Duration,
    /// The interval between liveness probes on an outgoing connection. Default: 1 s.
    #[doc(alias = "keepalive")]
    #[doc(alias = "ping")]
    pub probe_interval: Duration,
    /// The time after which a connection that receives nothing is closed. It must be at least twice
    /// `probe_interval`. Default: 10 s.
    ///
    /// If a peer may have restarted, because it has reconnected or changed its address, the
    /// connection to it is closed after a silence of at most `probe_interval` plus
    /// `handshake_timeout`.
    #[doc(alias = "idle_timeout")]
    pub silence_max: Duration,
    /// The initial delay between connection attempts. It doubles after each failure. Default: 20
    /// ms.
    pub backoff_min: Duration,
    /// The maximum delay between connection attempts, before jitter. Default: 1 s.
    pub backoff_max: Duration,
    /// The shared secret that authenticates and encrypts connections. A remote client that has it
    /// may take backups and change the membership. Default: none, with which only a loopback
    /// address or certificates can be used.
    pub secret: Option<ClusterSecret>,
    /// Further secrets that are accepted from members and clients, for rotating `secret` without
    /// downtime. Outgoing connections always use `secret`, which must be set. Default: none.
    pub accepted_secrets: Vec<ClusterSecret>,
    /// Secrets that are accepted from remote clients only, so that a client cannot act as a member.
    /// They require `secret`, and must differ from the secrets of members. Default: none.
    pub client_secrets: Vec<ClusterSecret>,
    /// The certificates that encrypt connections between members and authenticate both sides.
    /// Default: none.
    #[doc(alias = "tls")]
    #[doc(alias = "mtls")]
    #[cfg(feature = "tls-no-provider")]
    pub certificates: Option<crate::transport::tls::MemberCertificates>,
    /// Whether to communicate with members and clients that have no secret or certificates yet,
    /// while a running cluster changes over to them. It does not replace this member's own, and two
    /// ends that both have credentials never talk in plain text. The health report has a warning
    /// while this is set. Default: `false`.
    #[doc(alias = "unauthenticated")]
    #[doc(alias = "insecure")]
    pub accept_unproven: bool,
    /// The application's source of connections, which replaces TCP sockets. The transport then does
    /// not bind its listening address, and needs a secret or certificates. Default: none.
    pub streams: Option<Streams>,
    /// The logger. Each record includes the member's id. Default: records are discarded, or go to
    /// `tracing` if that feature is enabled.
    pub logger: Logger,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            frame_bytes_max: FRAME_BYTES_MAX,
            queue_bytes_max: 64 << 20,
            queue_count_max: 65_536,
            peers_max: crate::base::config::MEMBERS_MAX,
            connections_max: 128,
            clients_max: 16_384,
            unproven_clients_at: None,
            superusers: Vec::new(),
            handshakes_max: 4_096,
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            probe_interval: Duration::from_secs(1),
            silence_max: Duration::from_secs(10),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            secret: None,
            accepted_secrets: Vec::new(),
            client_secrets: Vec::new(),
            #[cfg(feature = "tls-no-provider")]
            certificates: None,
            accept_unproven: false,
            streams: None,
            logger: crate::base::config::default_logger(),
        }
    }
}

impl TcpOptions {
    /// Fails if other machines may reach the port at `address`, and it would admit them all.
    pub(super) fn check_protection(&self, address: SocketAddr) -> Result<(), TcpError> {
        match &self.streams {
            _ if self.has_credentials() => Ok(()),
            None if address.ip().to_canonical().is_loopback() => Ok(()),
            None => Err(TcpError::Unprotected { address: Some(address) }),
            Some(streams) if streams.is_in_process => Ok(()),
            // Whatever the application listens on, a tunnel or a proxy may feed its streams.
            Some(_) => Err(TcpError::Unprotected { address: None }),
        }
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.secret.is_some() || self.has_certificates()
    }

    pub(crate) fn has_certificates(&self) -> bool {
        #[cfg(feature = "tls-no-provider")]
        return self.certificates.is_some();
        #[cfg(not(feature = "tls-no-provider"))]
        false
    }

    /// Returns the secrets with which the sender of `hello` may authenticate. A client may also use
    /// those of members.
    pub(super) fn secrets_for(&self, hello: &Hello) -> impl Iterator<Item = &ClusterSecret> {
        let of_clients = if hello.is_member { &[] } else { &self.client_secrets[..] };
        of_clients.iter().chain(self.member_secrets())
    }

    fn member_secrets(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.secret.iter().chain(&self.accepted_secrets)
    }

    pub(super) fn is_member_secret(&self, candidate: &ClusterSecret) -> bool {
        self.member_secrets().any(|secret| secret.is_same(candidate))
    }

    fn check_secrets(&self) -> Result<(), TcpError> {
        let has_others = !self.accepted_secrets.is_empty() || !self.client_secrets.is_empty();
        if has_others && self.secret.is_none() {
            return Err(TcpError::NoMemberSecret);
        }
        if self.client_secrets.iter().any(|secret| self.is_member_secret(secret)) {
            return Err(TcpError::SharedClientSecret);
        }
        Ok(())
    }

    /// Checks that the secrets are consistent, and that all limits and times are in range.
    pub(super) fn check(&self) -> Result<(), TcpError> {
        self.check_secrets()?;
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let backoff = ms(self.backoff_min);
        let probe = ms(self.probe_interval);
        // The name, the value, the minimum and the maximum. The maxima only keep later arithmetic,
        // such as that on socket numbers and deadlines, from overflowing.
        let rows = [
            ("queue bytes", self.queue_bytes_max as u64, 1, 1 << 40),
            ("queue count", self.queue_count_max as u64, 1, 1 << 32),
            ("peers", self.peers_max as u64, 1, 1 << 16),
            ("connections", self.connections_max as u64, 1, 1 << 16),
            ("handshakes", self.handshakes_max as u64, 1, 1 << 16),
            ("connect timeout in ms", ms(self.connect_timeout), 1, DAY_MS),
            ("handshake timeout in ms", ms(self.handshake_timeout), 1, DAY_MS),
            ("probe interval in ms", probe, 1, DAY_MS),
            ("silence_max in ms", ms(self.silence_max), probe.saturating_mul(2), DAY_MS),
            ("first backoff in ms", backoff, 1, DAY_MS),
            ("longest backoff in ms", ms(self.backoff_max), backoff, DAY_MS),
        ];
        for (setting, value, min, max) in rows {
            if !(min..=max).contains(&value) {
                return Err(TcpError::OutOfRange { setting, value, min, max });
            }
        }
        Ok(())
    }
}

/// An error from starting the transport or configuring its peers.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TcpError {
    /// The listen address cannot be resolved or bound. Use a local address and a free port.
    #[error("failed to listen on the member port: {source}")]
    Listen {
        /// The underlying error. It names the address if that is in use, not local or privileged.
        source: io::Error,
    },
    /// Other machines may reach the member, and it has neither a secret nor certificates. Give all
    /// members [a secret](crate::manual::securing#a-secret).
    #[error(
        "{} needs a secret or certificates, or anyone who reaches it could read, change and join \
         the cluster. Run {MAKE_SECRET} once, copy that file to all members, and add \
         `.secret(quorate::tcp::ClusterSecret::from_file(\"secret\")?)` to the builder, or set \
         `TcpOptions::secret`. If the cluster already runs without one, roll it out together with \
         `.accept_unproven(true)`, and then remove that",
        address.map_or("a member on the application's `Streams`".to_owned(), |address| {
            format!("the member port {address}")
        })
    )]
    #[non_exhaustive]
    Unprotected {
        /// The listen address, or `None` with [`Streams`].
        address: Option<SocketAddr>,
    },
    /// A thread could not be started. Raise the process's limits on threads and open files.
    #[error("failed to start the transport thread: {source}")]
    Thread {
        /// The underlying error.
        source: io::Error,
    },
    /// An option is outside its range. Use a value from `min` to `max`.
    #[error("{setting} must be from {min} to {max}, not {value}")]
    OutOfRange {
        /// The name of the option.
        setting: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum value.
        min: u64,
        /// The maximum value.
        max: u64,
    },
    /// An address is not of the form `host:port`. Give both the host and the port.
    #[error("address `{address}` is not of the form host:port")]
    Address {
        /// The address.
        address: String,
    },
    /// A member list is not of the form `1=host:port,2=host:port`, or repeats an id. Correct the
    /// part that the error names.
    #[error(
        "`{peers}` is no member entry: the list must have the form 1=host:port,2=host:port, \
         with distinct ids of 1 or more"
    )]
    Peers {
        /// The invalid part of the list.
        peers: String,
    },
    /// A secret is too short to resist guessing. Generate [a random
    /// one](crate::manual::securing#a-secret).
    #[error(
        "secret must be at least {min} bytes long, but has {actual}: generate one with \
         {MAKE_SECRET}"
    )]
    ShortSecret {
        /// The length of the secret in bytes.
        actual: usize,
        /// The minimum length in bytes.
        min: usize,
    },
    /// The secret file cannot be read. Check its path and permissions.
    #[error("failed to read the secret file {}: {source}", path.display())]
    SecretFile {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The peer has this member's own id. Leave the member out of its own list of peers.
    #[error("member {id} must not be its own peer")]
    Itself {
        /// The id of this member.
        id: NodeId,
    },
    /// The limit [`TcpOptions::peers_max`] is reached. Remove a peer, or raise the limit.
    #[error("cannot add a peer: the limit of {max} (`TcpOptions::peers_max`) is reached")]
    TooManyPeers {
        /// The limit.
        max: usize,
    },
    /// The transport was dropped. Keep it alive for as long as its handles are used.
    #[error("the transport is closed")]
    Closed,
    /// Client secrets or further accepted secrets are set, but the members' own secret is not. Set
    /// [`TcpOptions::secret`] too.
    #[error(
        "a client secret or an accepted secret is set without a secret for members, so connections \
         would not be authenticated: set the members' secret too"
    )]
    NoMemberSecret,
    /// A client secret is also a secret of the members. Generate a separate one for clients.
    #[error(
        "a client secret must differ from the secrets of members, or clients could act as members: \
         generate one with `(umask 077; openssl rand -hex 32 > client-secret)`"
    )]
    SharedClientSecret,
    /// Another running member uses the same [`Streams`]. Create one for each member.
    #[error("the streams are already used by a running member: create one `Streams` for each")]
    StreamsTaken,
}

const MAKE_SECRET: &str = "`(umask 077; openssl rand -hex 32 > secret)`";
const DAY_MS: u64 = 86_400_000;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        ClusterId, Path,
        base::{
            config::{SIZE_BYTES_MAX, TXN_OPS_MAX},
            id::{Boot, Incarnation, LeaseId, StoreId},
            op::{Check, CreateMode, Guard, List, Op, Txn},
        },
        core::{
            command::{Command, Entry},
            wire::{Body, EntryKind, Frame, LogEntry, RaftMessage},
        },
    };

    #[test]
    fn no_duration_is_too_long_to_be_refused() {
        let probe_interval = std::time::Duration::MAX;
        let refused = TcpOptions { probe_interval, ..TcpOptions::default() }.check();
        let Err(TcpError::OutOfRange { setting, .. }) = refused else {
            panic!("{refused:?}");
        };
        assert_eq!(setting, "probe interval in ms");
    }

    #[test]
    #[ignore = "slow"]
    fn the_largest_frame_of_any_member_passes() {
        // Build the largest transaction: one create with the largest payload, and the most
        // operations and guards. `COMMAND_NAMES_MAX` budgets for 4,096 operations with paths of
        // 4,096 bytes.
        const LONGEST: usize = 4096;
        let path = Path::new(&format!("/{}", "x".repeat(LONGEST - 1)));
        let path = path.expect("it is just short enough");
        let data = Bytes::from(vec![7; SIZE_BYTES_MAX]);
        // The greatest lease id, which has the longest encoding.
        let lease = LeaseId::new((1 << 56) - 1).expect("below 2^56");
        let mode = CreateMode::SequentialLeased(lease);
        let guard = Guard { path: path.clone(), check: Check::Owner(lease) };
        let mut txn = Txn::all([Op::Create { path: path.clone().into(), data, mode, acl: None }]);
        // A list is the largest operation without a payload, because it has three paths or names.
        let mut list = List::of(path);
        list.after = Some("y".repeat(LONGEST));
        list.prefix = "y".repeat(LONGEST);
        let ops = 4096;
        for _ in 1..ops {
            txn = txn.then(Op::List(list.clone()));
        }
        // The remaining operations add only their overhead.
        for _ in ops..TXN_OPS_MAX as usize {
            txn = txn.then(Op::Exists { path: Path::root() });
        }
        for _ in 0..Txn::GUARDS_MAX {
            txn = txn.guard(guard.clone());
        }
        // Wrap it in a command, an entry and a frame. Numbers are encoded as varints, so `u64::MAX`
        // takes the most bytes.
        let [epoch, seq, acked] = [u64::MAX; 3];
        let session = lease.session();
        let command = Command::SessionTxn { session, epoch, seq, acked, txn }.encode();
        let entry = Entry::encode(u64::MAX, u64::MAX, &[command]);
        let entry = LogEntry::new(u64::MAX, u64::MAX, EntryKind::Normal, entry);
        let [term, log_term, index, commit, commit_term] = [u64::MAX; 5];
        let head = RaftMessage { term, log_term, index, commit, commit_term, ..Default::default() };
        let head = RaftMessage { durable: u64::MAX, ..head };
        let boot = Boot { counter: u64::MAX, nonce: u64::MAX };
        // The ids are arbitrary, because the header of a frame has a fixed size.
        let [from, to] = [1 << 40, 1].map(|id| NodeId::new(id).expect("not 0, nor huge"));
        let frame = Frame {
            cluster: ClusterId::named("tests"),
            from,
            to,
            incarnation: Incarnation { store: StoreId::from_bytes([255; 16]), boot },
            // Kind 3 is raft-rs's `MsgAppend`.
            body: Body::Raft(RaftMessage { kind: 3, entries: vec![entry], ..head }),
        };
        let (bytes, max) = (frame.encode().len(), TcpOptions::default().frame_bytes_max);
        assert!(bytes <= max, "{bytes} bytes");
        // The limit also has a fixed allowance for each operation, which the small operations do
        // not use up. That explains a surplus of several MiB, but no more than 9.
        assert!(max - bytes < 9 << 20, "much more than any frame needs: {bytes} bytes");
    }
}
