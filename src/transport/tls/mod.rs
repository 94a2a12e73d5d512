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
//! | subject | requirement |
//! |---|---|
//! | files | PEM, with the certificate first, followed by any intermediates |
//! | keys | unencrypted; ECDSA with P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits |
//! | certificates | X.509 version 3, which OpenSSL before 3.2 creates only with an extension |
//! | extended key usage of a member | none, or both `serverAuth` and `clientAuth` |
//!
//! A member verifies its own certificate at its start. If its peers would refuse it, the member
//! logs the cause and keeps running, so that you can replace the files.
//!
//! Changed certificate files are reloaded within a minute while the member runs. Established
//! connections are not affected. If the new files cannot be loaded, or peers would refuse the new
//! certificate, the old one stays in use and the reload is retried.
//!
//! TLS 1.2 and 1.3 are supported through `rustls`, with the default crypto provider of the process.
//! If none is installed, the feature `tls` falls back to `ring`. The feature `tls-no-provider`
//! enables no provider in `rustls`, and the application must install one.

mod builder;
mod causes;
mod files;
mod pem;
mod renewal;
mod subject;
#[cfg(all(test, feature = "tls"))]
mod tests;
mod verify;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection,
    pki_types::{CertificateDer, ServerName},
};
use thiserror::Error;

pub use self::builder::{CertificatesBuilder, TlsVersion};
pub(crate) use self::{causes::explain, renewal::CertificateReloader, subject::subject};
use self::{
    files::PemFiles,
    verify::{Chain, MemberNames, MemberVerifier},
};

/// A certificate, its private key, and the CAs trusted to sign the certificates of peers.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The source for reloads, or `None` for custom configurations.
    files: Option<Arc<PemFiles>>,
    /// Shared by all clones, so that a reload reaches them all.
    current: Arc<Mutex<Current>>,
}

/// The TLS configuration for new connections.
#[derive(Clone)]
pub(crate) struct Current {
    client: Arc<ClientConfig>,
    /// The server configuration that requires a client certificate, if any CAs are trusted.
    server: Option<Arc<ServerConfig>>,
    /// The server configuration in which a client certificate is optional.
    optional_auth_server: Arc<ServerConfig>,
    /// The local certificates, if they were loaded from a file.
    chain: Option<Arc<Chain>>,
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
        Self::builder(certificate, key).authorities(authorities).load()
    }

    /// Returns a builder for the PEM files of a certificate and its private key.
    pub fn builder(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> CertificatesBuilder {
        CertificatesBuilder::new(certificate.as_ref(), key.as_ref())
    }

    /// Uses custom `rustls` configurations, for settings that PEM files cannot express.
    ///
    /// `client` is used for outgoing connections and `server` for incoming ones. On a member,
    /// `server` must request a client certificate.
    pub fn from_configs(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Self {
        let optional_auth_server = Arc::clone(&server);
        let current = Current { client, server: Some(server), optional_auth_server, chain: None };
        Self { files: None, current: Arc::new(Mutex::new(current)) }
    }

    /// Returns `true` if the certificate was loaded from a file, and has the DNS name that
    /// [`MemberCertificates::new`] requires of the members of `cluster`.
    pub fn has_member_name(&self, cluster: &str) -> bool {
        let chain = self.current.lock().chain.clone();
        let members = MemberCertificates::new(self.clone(), cluster).ok();
        // A chain is never empty, and starts with the certificate itself.
        members.zip(chain).is_some_and(|(members, chain)| members.is_member(&chain.certificates[0]))
    }

    /// Returns the expiry time of the certificate, if it was loaded from a file.
    pub fn ends_at(&self) -> Option<SystemTime> {
        self.current.lock().chain.as_ref()?.ends_at()
    }

    /// Returns the validity period of the certificate in the chain that expires first. Root
    /// certificates are ignored.
    fn validity(&self) -> Option<std::ops::RangeInclusive<SystemTime>> {
        let chain = self.current.lock().chain.clone()?;
        let (leaf, issuers) = chain.certificates.split_first()?;
        // A peer takes the root from its own store, so an old copy in the chain fails no handshake.
        let intermediates = issuers.iter().filter(|issuer| !subject::is_self_issued(issuer));
        let verified = std::iter::once(leaf).chain(intermediates);
        verified.filter_map(subject::validity).min_by_key(|period| *period.end())
    }

    /// Reloads the files if they have changed, and returns whether it did. This blocks, so it must
    /// not be called on the event loop.
    ///
    /// # Errors
    ///
    /// Fails like [`from_files`](Self::from_files), or if peers would refuse the new certificate
    /// but accept the previous one. The previous certificates then remain in use.
    pub(crate) fn reload(&self) -> Result<bool, TlsError> {
        let Some(files) = self.files.as_ref().filter(|files| files.have_changed()) else {
            return Ok(false);
        };
        let old = self.current.lock().clone();
        let new = files.read_successor(&old)?;
        *self.current.lock() = new;
        Ok(true)
    }

    /// Creates a server-side TLS session, which requires a client certificate unless
    /// `is_certificate_optional` is set.
    pub(crate) fn accept(&self, is_certificate_optional: bool) -> io::Result<Connection> {
        let current = self.current.lock().clone();
        let config = if is_certificate_optional {
            Some(current.optional_auth_server)
        } else {
            current.server
        };
        let config =
            config.ok_or_else(|| io::Error::other("no CA is trusted to verify clients"))?;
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
        f.debug_struct("Current")
            .field("ends_at", &self.chain.as_ref().and_then(|chain| chain.ends_at()))
            .finish_non_exhaustive()
    }
}

/// The certificates with which the members of a cluster authenticate each other.
#[derive(Clone, Debug)]
pub struct MemberCertificates {
    certificates: Certificates,
    /// The names by which a certificate is recognized as a member's.
    names: MemberNames,
    /// Whether `names` includes the name under which the peers accept this member. See
    /// `with_unknown_own_name`.
    knows_own_name: bool,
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
            Ok(name) if !cluster.is_empty() => {
                let names = MemberNames { cluster: name, hosts: Vec::new(), any: false };
                Ok(Self { certificates, names, knows_own_name: true })
            }
            _ => Err(TlsError::Name { cluster: cluster.to_owned() }),
        }
    }

    /// Also accepts a certificate as that of a member if it is valid for one of `hosts`, which are
    /// DNS names or IP addresses. Other strings are skipped, because no certificate can match them.
    ///
    /// The trusted CAs must not issue certificates for these hosts to clients. With
    /// [`Certificates::from_configs`], this method affects only incoming connections.
    #[must_use]
    pub fn accept_hosts<T: AsRef<str>>(mut self, hosts: impl IntoIterator<Item = T>) -> Self {
        let name = |host: T| ServerName::try_from(host.as_ref().to_owned()).ok();
        self.names.hosts.extend(hosts.into_iter().filter_map(name));
        self
    }

    /// Accepts every certificate of the trusted CAs as that of a member, regardless of its names.
    ///
    /// The trusted CAs must issue certificates to members only. With
    /// [`Certificates::from_configs`], this method affects only incoming connections.
    #[must_use]
    pub fn accept_any_name(mut self) -> Self {
        self.names.any = true;
        self
    }

    /// Skips the check that this member's certificate has a member's name, because only its peers
    /// know the host under which they accept it. `quorate serve` needs that for a server that
    /// lists itself with a wildcard address.
    #[must_use]
    pub(crate) fn with_unknown_own_name(self) -> Self {
        Self { knows_own_name: false, ..self }
    }

    pub(crate) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Creates a client-side TLS session that accepts only a member as the server.
    pub(crate) fn connect(&self) -> io::Result<Connection> {
        let name = self.names.cluster.clone();
        let has_other_names = self.names.any || !self.names.hosts.is_empty();
        let Current { client, chain, .. } = self.certificates.current.lock().clone();
        // `rustls` verifies a single name, so further names need a custom verifier. That needs the
        // CAs, which are known only for certificates from files.
        let chain = match chain {
            Some(chain) if has_other_names => chain,
            _ => return self.certificates.connect(name).map(Connection::from),
        };
        let mut config = ClientConfig::clone(&client);
        let verifier = MemberVerifier { chain, names: self.names.clone() };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        ClientConnection::new(Arc::new(config), name)
            .map(Connection::from)
            .map_err(io::Error::other)
    }

    /// Checks that other members would accept the local certificate, and makes later reloads check
    /// that too. The error is the reason for which they would refuse it.
    pub(crate) fn check_as_member(&self) -> Result<(), String> {
        // Without its own name, a member can check only the issuer and the validity of its
        // certificate.
        let mut names = self.names.clone();
        names.any |= !self.knows_own_name;
        if let Some(files) = &self.certificates.files {
            *files.member_names.lock() = Some(names.clone());
        }
        let chain = self.certificates.current.lock().chain.clone();
        chain.map_or(Ok(()), |chain| chain.check(Some(&names)))
    }

    /// Returns `true` if `certificate` has a name of a member. Its chain must already have been
    /// verified.
    pub(crate) fn is_member(&self, certificate: &CertificateDer<'_>) -> bool {
        self.names.matches(certificate)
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
    /// The cluster name cannot be used in a certificate's DNS name.
    #[error(
        "cluster name `{cluster}` cannot be used in a certificate: it must contain only \
         letters, digits, `-` and `.`"
    )]
    Name {
        /// The name of the cluster.
        cluster: String,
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
    /// None of the enabled cipher suites is supported with the enabled protocol versions.
    #[error(
        "no enabled cipher suite is supported with the enabled TLS versions: enable one of {}",
        supported.join(", ")
    )]
    NoCipherSuite {
        /// The IANA names of the cipher suites that are supported with those versions.
        supported: Vec<String>,
    },
}
