//! The error of starting a listener.

use std::{io, net::SocketAddr};

use thiserror::Error;

/// The reason why a [`Listener`](crate::zookeeper::Listener) cannot start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ListenerError {
    /// A port beyond loopback would admit clients without a certificate. Listen on loopback, serve
    /// only a TLS port that requires certificates, or set
    /// [`allows_anonymous_clients`](crate::zookeeper::ListenerOptions::allows_anonymous_clients).
    #[error(
        "the port for ZooKeeper clients at {address} does not require certificates, so anyone who \
         reaches it could read and change znodes, end locks and set ACLs, whatever credentials the \
         members have. Listen on loopback, or serve only a `SecurePort` that requires \
         certificates. If only trusted clients reach the port, set \
         `ListenerOptions::allows_anonymous_clients`"
    )]
    AnonymousClients {
        /// The first such address.
        address: SocketAddr,
    },
    /// An address cannot be bound, or a thread cannot be spawned. The kind is `AddrNotAvailable` if
    /// this machine has none of the addresses. Check the addresses, and that their ports are free.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Keeps the system's error, and wraps any other as `InvalidInput`.
impl From<ListenerError> for io::Error {
    fn from(error: ListenerError) -> Self {
        match error {
            ListenerError::Io(error) => error,
            ListenerError::AnonymousClients { .. } => Self::new(io::ErrorKind::InvalidInput, error),
        }
    }
}
