//! The TLS port for ZooKeeper clients.

use std::net::SocketAddr;

use slog::Logger;

use crate::{base::config::default_logger, transport::tls::Certificates};

/// A port for TLS clients, like ZooKeeper's `secureClientPort`.
///
/// A client certificate gives the client an `x509` identity: its subject, formatted as in Java.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(alias = "secureClientPort")]
pub struct SecurePort {
    /// The addresses to listen on. Port 0 selects a free port.
    pub addresses: Vec<SocketAddr>,
    /// The server's certificate, and the CAs that sign client certificates.
    pub certificates: Certificates,
    /// Whether to also accept clients without a certificate, like ZooKeeper's
    /// `ssl.clientAuth=want`. Beyond loopback, that needs
    /// [`allows_anonymous_clients`](super::ListenerOptions::allows_anonymous_clients). Default:
    /// `false`.
    pub takes_anybody: bool,
    /// Whether the plaintext ports accept TLS clients too, like ZooKeeper's
    /// `client.portUnification`. Default: `false`.
    ///
    /// `addresses` may then be empty, and [`secure_addrs`](super::Listener::secure_addrs) does not
    /// list the plaintext ports. A client that chooses plaintext needs no certificate.
    #[doc(alias = "portUnification")]
    pub shares_plain_ports: bool,
    /// The logger for warnings about failed handshakes, an expiring certificate, and renewed files
    /// that cannot be used. Default: discards them, or forwards them to `tracing` if that feature
    /// is enabled.
    pub logger: Logger,
}

impl SecurePort {
    /// Creates a port that requires client certificates.
    pub fn new(addresses: impl Into<Vec<SocketAddr>>, certificates: Certificates) -> Self {
        Self {
            addresses: addresses.into(),
            certificates,
            takes_anybody: false,
            shares_plain_ports: false,
            logger: default_logger(),
        }
    }

    /// Makes the logger escape the text that a client supplies, such as its certificate's names.
    pub(super) fn escaping(self) -> Self {
        Self { logger: crate::base::config::escaping_logger(self.logger), ..self }
    }
}

/// Ignores the logger, which cannot be compared.
impl PartialEq for SecurePort {
    fn eq(&self, other: &Self) -> bool {
        let Self { addresses, certificates, takes_anybody, shares_plain_ports, logger: _ } = self;
        *addresses == other.addresses
            && *certificates == other.certificates
            && *takes_anybody == other.takes_anybody
            && *shares_plain_ports == other.shares_plain_ports
    }
}

impl Eq for SecurePort {}
