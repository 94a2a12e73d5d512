//! A port on which ZooKeeper's clients speak TLS.

use std::net::SocketAddr;

use slog::Logger;

use crate::{config::default_logger, tls::Certificates};

/// Where clients connect with TLS, as to Apache's `secureClientPort`.
///
/// A client's certificate makes it the identity `x509`, with the subject as Java writes it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SecurePort {
    /// Where to listen. Port 0 draws a free one.
    pub addresses: Vec<SocketAddr>,
    /// This server's certificate, and the authorities that sign those of clients.
    pub certificates: Certificates,
    /// Whether clients without a certificate are taken, too: Apache's `ssl.clientAuth=want`.
    /// Default: no.
    pub takes_anybody: bool,
    /// Where to warn of a certificate that ends soon, or of new files that cannot be used. Default:
    /// nowhere, or to `tracing` with the feature of that name.
    pub logger: Logger,
}

impl SecurePort {
    /// Takes clients with a certificate alone.
    pub fn new(addresses: impl Into<Vec<SocketAddr>>, certificates: Certificates) -> Self {
        Self {
            addresses: addresses.into(),
            certificates,
            takes_anybody: false,
            logger: default_logger(),
        }
    }
}

/// Loggers cannot be compared, and do not count.
impl PartialEq for SecurePort {
    fn eq(&self, other: &Self) -> bool {
        let Self { addresses, certificates, takes_anybody, logger: _ } = self;
        (addresses, certificates, takes_anybody)
            == (&other.addresses, &other.certificates, &other.takes_anybody)
    }
}

impl Eq for SecurePort {}
