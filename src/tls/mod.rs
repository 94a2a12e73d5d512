//! Certificates: who a member or a server is, and whom it trusts.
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
//! New files are taken up while the member runs, within a minute; connections that stand stay.
//! TLS 1.2 and 1.3 are spoken, by `rustls` with its `ring` provider, unless the application has
//! installed another one.

mod files;
mod renewal;
#[cfg(test)]
pub(crate) mod samples;
mod subject;
#[cfg(test)]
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

/// A certificate with its key, and the authorities whose certificates are taken.
#[derive(Clone, Debug)]
pub struct Certificates {
    files: Option<Arc<PemFiles>>,
    current: Arc<Mutex<Current>>,
}

/// What new connections use.
#[derive(Clone)]
pub(crate) struct Current {
    client: Arc<ClientConfig>,
    /// Takes nobody without a certificate.
    server: Arc<ServerConfig>,
    /// Takes clients without a certificate, too.
    open_server: Arc<ServerConfig>,
    ends_at: Option<SystemTime>,
    /// The certificate, if it came from a file.
    own: Option<CertificateDer<'static>>,
}

impl Certificates {
    /// Reads three PEM files: a certificate with those between it and the authority, its key, and
    /// the authorities.
    ///
    /// # Errors
    ///
    /// [`TlsError`] names the file, and what is wrong with it.
    pub fn from_files(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        authorities: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let files = PemFiles::new(certificate.as_ref(), key.as_ref(), authorities.as_ref());
        let current = Arc::new(Mutex::new(files.read()?));
        Ok(Self { files: Some(Arc::new(files)), current })
    }

    /// Takes configurations of `rustls`, for what files cannot say: `client` for connections that
    /// are made from here, and `server` for those that come. A member's must ask for a certificate.
    pub fn from_configs(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Self {
        let open_server = Arc::clone(&server);
        let current = Current { client, server, open_server, ends_at: None, own: None };
        Self { files: None, current: Arc::new(Mutex::new(current)) }
    }

    /// When the certificate ends, if it came from a file.
    pub fn ends_at(&self) -> Option<SystemTime> {
        self.current.lock().ends_at
    }

    /// Takes up new files, if there are some. To be called where it delays nobody.
    ///
    /// # Errors
    ///
    /// Those of [`from_files`](Self::from_files): what was read before stays in use.
    pub(crate) fn reload(&self) -> Result<bool, TlsError> {
        let Some(files) = self.files.as_ref().filter(|files| files.have_changed()) else {
            return Ok(false);
        };
        let read = files.read()?;
        *self.current.lock() = read;
        Ok(true)
    }

    /// The side that is connected to; `open` takes clients without a certificate, too.
    pub(crate) fn accept(&self, open: bool) -> io::Result<Connection> {
        let current = self.current.lock().clone();
        let config = if open { current.open_server } else { current.server };
        ServerConnection::new(config).map(Connection::from).map_err(io::Error::other)
    }

    /// The side that connects to somebody of this name.
    pub(crate) fn connect(&self, name: ServerName<'static>) -> io::Result<ClientConnection> {
        let config = Arc::clone(&self.current.lock().client);
        ClientConnection::new(config, name).map_err(io::Error::other)
    }
}

/// Whether both take up the same files, or are clones of each other.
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

/// Certificates with which the members of one cluster know each other.
#[derive(Clone, Debug)]
pub struct MemberCertificates {
    certificates: Certificates,
    name: ServerName<'static>,
}

impl MemberCertificates {
    /// A member's certificate has the name `member.CLUSTER` among its DNS names, which no client's
    /// may have: else a client could pose as a member.
    ///
    /// # Errors
    ///
    /// [`TlsError::Name`] when a certificate cannot name the cluster.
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

    /// The name of members, if its own certificate lacks it.
    pub(crate) fn missing_name(&self) -> Option<String> {
        let own = self.certificates.current.lock().own.clone()?;
        (!self.is_member(&own)).then(|| self.name.to_str().into_owned())
    }

    /// Whether this certificate, which an authority has signed, is a member's.
    pub(crate) fn is_member(&self, certificate: &CertificateDer<'_>) -> bool {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|it| verify_server_name(&it, &self.name).is_ok())
    }
}

/// Why certificates cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read, or holds no PEM of the right kind.
    #[error("{} holds no {what}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What was looked for.
        what: &'static str,
        /// What was found.
        why: String,
    },
    /// The certificate, the key and the authorities do not fit.
    #[error("the certificate in {} cannot be used: {why}", path.display())]
    Certificate {
        /// Its file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// A certificate cannot have this name.
    #[error(
        "a certificate cannot name the cluster `{cluster}`: use letters, digits, `-` and `.` alone"
    )]
    Name {
        /// The name of the cluster.
        cluster: String,
    },
}
