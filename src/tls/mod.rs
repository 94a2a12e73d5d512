//! TLS certificates and trusted certificate authorities (CAs) for members and servers.
//!
//! ```no_run
//! use quorate::{tcp::TcpOptions, tls::{Certificates, MemberCertificates}};
//! let files = Certificates::from_files("orders-0.pem", "orders-0.key", "authority.pem")?;
//! let mut options = TcpOptions::default();
//! // Its certificate has the name `member.orders`, and so have those of the other members.
//! options.certificates = Some(MemberCertificates::new(files, "orders")?);
//! # Ok::<(), quorate::tls::TlsError>(())
//! ```
//!
//! Changed certificate files are reloaded within a minute while the member runs. Established
//! connections are not affected. A reload that fails is retried until it succeeds.
//!
//! TLS 1.2 and 1.3 are supported through `rustls`, with the default crypto provider of the process.
//! If none is installed, the feature `tls` falls back to `ring`. The feature `tls-no-provider`
//! enables no provider in `rustls`, and the application must install one.

mod files;
mod renewal;
mod subject;
#[cfg(all(test, feature = "tls"))]
mod tests;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use thiserror::Error;

use self::files::PemFiles;
pub(crate) use self::{renewal::Renewal, subject::subject};

/// A certificate, its private key, and the CAs trusted to sign the certificates of peers.
#[derive(Clone, Debug)]
pub struct Certificates {
    files: Option<Arc<PemFiles>>,
    current: Arc<Mutex<Current>>,
}

/// The TLS configuration for new connections.
#[derive(Clone)]
pub(crate) struct Current {
    client: Arc<ClientConfig>,
    /// The server configuration that requires a client certificate.
    server: Arc<ServerConfig>,
    /// The server configuration in which a client certificate is optional.
    open_server: Arc<ServerConfig>,
    ends_at: Option<SystemTime>,
    /// The leaf certificate, if it was loaded from a file.
    own: Option<CertificateDer<'static>>,
}

impl Certificates {
    /// Loads three PEM files: the certificate followed by any intermediates, its private key, and
    /// the trusted CA certificates.
    ///
    /// # Errors
    ///
    /// Returns a [`TlsError`] that identifies the file and the problem, or
    /// [`TlsError::NoProvider`].
    pub fn from_files(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        authorities: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let files = PemFiles::new(certificate.as_ref(), key.as_ref(), authorities.as_ref());
        let current = Arc::new(Mutex::new(files.read()?));
        Ok(Self { files: Some(Arc::new(files)), current })
    }

    /// Uses custom `rustls` configurations, for settings that PEM files cannot express.
    ///
    /// `client` is used for outgoing connections and `server` for incoming ones. On a member,
    /// `server` must request a client certificate.
    pub fn from_configs(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Self {
        let open_server = Arc::clone(&server);
        let current = Current { client, server, open_server, ends_at: None, own: None };
        Self { files: None, current: Arc::new(Mutex::new(current)) }
    }

    /// Returns the expiry time of the certificate, if it was loaded from a file.
    pub fn ends_at(&self) -> Option<SystemTime> {
        self.current.lock().ends_at
    }

    /// Reloads the files if they have changed, and returns whether it did. This blocks, so it must
    /// not be called on the event loop.
    ///
    /// # Errors
    ///
    /// Fails like [`from_files`](Self::from_files). The previous certificates then remain in use.
    pub(crate) fn reload(&self) -> Result<bool, TlsError> {
        let Some(files) = self.files.as_ref().filter(|files| files.have_changed()) else {
            return Ok(false);
        };
        let read = files.read()?;
        *self.current.lock() = read;
        Ok(true)
    }

    /// Creates a server-side TLS session. If `open` is set, a client certificate is optional.
    pub(crate) fn accept(&self, open: bool) -> io::Result<Connection> {
        let current = self.current.lock().clone();
        let config = if open { current.open_server } else { current.server };
        ServerConnection::new(config).map(Connection::from).map_err(io::Error::other)
    }

    /// Creates a client-side TLS session that expects the server to be called `name`.
    pub(crate) fn connect(&self, name: ServerName<'static>) -> io::Result<ClientConnection> {
        let config = Arc::clone(&self.current.lock().client);
        ClientConnection::new(config, name).map_err(io::Error::other)
    }
}

/// Two values are equal if they are clones of the same original, and so reload together.
impl PartialEq for Certificates {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.current, &other.current)
    }
}

impl Eq for Certificates {}

impl fmt::Debug for Current {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Current").field("ends_at", &self.ends_at).finish_non_exhaustive()
    }
}

/// The certificates with which the members of a cluster authenticate each other.
#[derive(Clone, Debug)]
pub struct MemberCertificates {
    certificates: Certificates,
    name: ServerName<'static>,
}

impl MemberCertificates {
    /// Uses `certificates` to authenticate the members of `cluster`.
    ///
    /// Every member's certificate must have `member.CLUSTER` among its DNS names. Client
    /// certificates must not have that name, or a client could impersonate a member.
    ///
    /// # Errors
    ///
    /// Returns [`TlsError::Name`] if `cluster` cannot be used in a DNS name.
    pub fn new(certificates: Certificates, cluster: &str) -> Result<Self, TlsError> {
        let name = ServerName::try_from(format!("member.{cluster}"));
        match name {
            Ok(name) if !cluster.is_empty() => Ok(Self { certificates, name }),
            _ => Err(TlsError::Name { cluster: cluster.to_owned() }),
        }
    }

    pub(crate) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    pub(crate) fn connect(&self) -> io::Result<Connection> {
        self.certificates.connect(self.name.clone()).map(Connection::from)
    }

    /// Returns the DNS name required of members if this member's own certificate lacks it.
    pub(crate) fn missing_name(&self) -> Option<String> {
        let own = self.certificates.current.lock().own.clone()?;
        (!self.is_member(&own)).then(|| self.name.to_str().into_owned())
    }

    /// Returns `true` if `certificate` has the DNS name of a member. Its chain must already have
    /// been verified.
    pub(crate) fn is_member(&self, certificate: &CertificateDer<'_>) -> bool {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|it| verify_server_name(&it, &self.name).is_ok())
    }
}

/// An error from loading or configuring certificates.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read, or does not contain the expected kind of PEM data.
    #[error("failed to load a {what} from {}: {why}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The expected contents.
        what: &'static str,
        /// The underlying error.
        why: String,
    },
    /// A certificate is invalid, or cannot be used with the given key and CAs.
    #[error("the certificate in {} cannot be used: {why}", path.display())]
    Certificate {
        /// The path of the certificate file.
        path: PathBuf,
        /// The underlying error.
        why: String,
    },
    /// The process has no default crypto provider, and the feature `tls` is not enabled.
    ///
    /// With only `tls-no-provider`, install a provider before loading certificates:
    ///
    /// ```
    /// # use quorate::tls::{Certificates, TlsError};
    /// # let load = || Certificates::from_files("missing.pem", "missing.key", "missing-ca.pem");
    /// # assert_eq!(matches!(load(), Err(TlsError::NoProvider)), cfg!(not(feature = "tls")));
    /// rustls::crypto::ring::default_provider().install_default().expect("none is installed yet");
    /// # assert!(matches!(load(), Err(TlsError::File { .. })));
    /// ```
    #[error(
        "no rustls crypto provider is installed: call `CryptoProvider::install_default` before \
         loading certificates, or enable quorate's feature `tls`"
    )]
    NoProvider,
    /// The cluster name cannot be used in a certificate's DNS name.
    #[error(
        "cluster name `{cluster}` cannot be used in a certificate: it must contain only \
         letters, digits, `-` and `.`"
    )]
    Name {
        /// The name of the cluster.
        cluster: String,
    },
}
