//! The files and protocol restrictions from which certificates are loaded.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Certificates, TlsError, files::PemFiles};

/// A builder for [`Certificates`] that restricts protocol versions or cipher suites.
///
/// ```no_run
/// use quorate::tls::{Certificates, TlsVersion};
/// let certificates = Certificates::builder("server.pem", "server.key")
///     .authorities("authority.pem")
///     .versions([TlsVersion::Tls13])
///     .load()?;
/// # Ok::<(), quorate::tls::TlsError>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder reads nothing until `load` is called"]
pub struct CertificatesBuilder {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) authorities: Option<PathBuf>,
    pub(super) versions: Vec<TlsVersion>,
    /// The IANA names of the enabled suites, or `None` for all.
    pub(super) cipher_suites: Option<Vec<String>>,
}

/// A version of the TLS protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl CertificatesBuilder {
    pub(super) fn new(certificate: &Path, key: &Path) -> Self {
        Self {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            authorities: None,
            versions: vec![TlsVersion::Tls13, TlsVersion::Tls12],
            cipher_suites: None,
        }
    }

    /// Sets the PEM file with the trusted CA certificates.
    ///
    /// Without this file, no peer can be verified. The resulting `Certificates` can then be used
    /// only for a port on which client certificates are optional, and that port does not ask its
    /// clients for one.
    pub fn authorities(mut self, path: impl AsRef<Path>) -> Self {
        self.authorities = Some(path.as_ref().to_owned());
        self
    }

    /// Sets the enabled protocol versions. Default: TLS 1.2 and 1.3.
    pub fn versions(mut self, versions: impl IntoIterator<Item = TlsVersion>) -> Self {
        self.versions = versions.into_iter().collect();
        self
    }

    /// Enables only the cipher suites with these IANA names, such as `TLS_AES_256_GCM_SHA384`.
    /// Names that the crypto provider lacks are skipped. Default: all suites of the provider.
    pub fn cipher_suites<T: ToString>(mut self, names: impl IntoIterator<Item = T>) -> Self {
        self.cipher_suites = Some(names.into_iter().map(|name| name.to_string()).collect());
        self
    }

    /// Reads the files.
    ///
    /// # Errors
    ///
    /// Fails like [`Certificates::from_files`], and with [`TlsError::NoCipherSuite`] if the
    /// restrictions leave no cipher suite.
    pub fn load(mut self) -> Result<Certificates, TlsError> {
        // A reload must find the same files, whatever the working directory becomes. Links are
        // kept, because Kubernetes replaces a certificate by changing one.
        for path in [&mut self.certificate, &mut self.key].into_iter().chain(&mut self.authorities)
        {
            *path = std::path::absolute(&*path).unwrap_or_else(|_| path.clone());
        }
        // The files are remembered, so that they can be reloaded when they change.
        let files = PemFiles::new(self);
        let current = Arc::new(Mutex::new(files.read()?));
        Ok(Certificates { files: Some(Arc::new(files)), current })
    }
}
