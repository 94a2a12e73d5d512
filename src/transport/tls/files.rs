//! Building TLS configurations from PEM files, and detecting changes to the files.

use std::{fs, sync::Arc, time::SystemTime};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion,
    client::Resumption,
    crypto::CryptoProvider,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
};

use super::{
    CertificatesBuilder, Current, TlsError, TlsVersion,
    causes::{explain, explain_key},
    pem,
    verify::{Chain, MemberNames},
};

/// The files from which certificates are loaded, and reloaded when they change.
#[derive(Debug)]
pub(super) struct PemFiles {
    source: CertificatesBuilder,
    /// The modification time and length of each file when they were last loaded successfully.
    seen: Mutex<FileVersions>,
    /// The names by which members recognize each other's certificates, once a member uses these
    /// files. A reloaded certificate must have one of them.
    pub(super) member_names: Mutex<Option<MemberNames>>,
}

/// The modification time and length of the certificate, key and CA files. `None` stands for a file
/// that is missing or not configured.
type FileVersions = [Option<(SystemTime, u64)>; 3];

impl PemFiles {
    pub(super) fn new(source: CertificatesBuilder) -> Self {
        Self { source, seen: Mutex::default(), member_names: Mutex::default() }
    }

    pub(super) fn have_changed(&self) -> bool {
        *self.seen.lock() != self.file_versions()
    }

    /// Reads the files for the first time.
    pub(super) fn read(&self) -> Result<Current, TlsError> {
        self.read_if(|_| Ok(()))
    }

    /// Reads the files again. Fails if peers would refuse the new certificate but accept the one in
    /// `old`, the configuration in use. If they refuse both, nothing is lost by taking the new one.
    pub(super) fn read_successor(&self, old: &Current) -> Result<Current, TlsError> {
        let names = self.member_names.lock().clone();
        // Only a configuration that was not loaded from files has no `chain`.
        let defect = |current: &Current| current.chain.as_ref()?.check(names.as_ref()).err();
        self.read_if(|new| match defect(new) {
            Some(why) if defect(old).is_none() => Err(self.unusable(format!("it {why}"))),
            _ => Ok(()),
        })
    }

    /// Loads the files, and records them as loaded if `accept` agrees. After an error they still
    /// count as changed, so that the next reload tries again.
    fn read_if(
        &self,
        accept: impl FnOnce(&Current) -> Result<(), TlsError>,
    ) -> Result<Current, TlsError> {
        // Take the versions before reading, so that the next reload picks up a concurrent change.
        let seen = self.file_versions();
        let current = self.build()?;
        accept(&current)?;
        *self.seen.lock() = seen;
        Ok(current)
    }

    fn file_versions(&self) -> FileVersions {
        let CertificatesBuilder { certificate, key, authorities, .. } = &self.source;
        [Some(certificate), Some(key), authorities.as_ref()].map(|path| {
            let found = fs::metadata(path?).ok()?;
            Some((found.modified().ok()?, found.len()))
        })
    }

    /// Reads the files, and builds the configurations for outgoing and incoming connections.
    fn build(&self) -> Result<Current, TlsError> {
        let (provider, versions) = self.protocols()?;
        let unusable = |error: rustls::Error| self.unusable(explain(error));
        let certificates = pem::certificates(&self.source.certificate)?;
        let key = pem::key(&self.source.key)?;
        // The builders below would fail too, but without naming the key's file or the cause.
        if let Err(error) = provider.key_provider.load_private_key(key.clone_key()) {
            return Err(TlsError::File {
                path: self.source.key.clone(),
                what: "private key",
                why: explain_key(&key, error),
            });
        }
        let authorities = Arc::new(self.authorities()?);
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .map_err(unusable)?
            .with_root_certificates(Arc::clone(&authorities))
            .with_client_auth_cert(certificates.clone(), key.clone_key())
            .map_err(unusable)?;
        // Disable session resumption, so that every connection verifies certificates.
        client.resumption = Resumption::disabled();
        let server = |verifier: Arc<dyn ClientCertVerifier>| {
            let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&versions)
                .map_err(unusable)?
                .with_client_cert_verifier(verifier)
                .with_single_cert(certificates.clone(), key.clone_key())
                .map_err(unusable)?;
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Ok(Arc::new(server))
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&authorities),
            Arc::clone(&provider),
        );
        // Building a verifier fails if there are no authorities. There is then no configuration
        // that requires a client certificate, and the optional one requests none.
        let required = verifier.clone().build().ok();
        let optional = verifier.allow_unauthenticated().build();
        let optional = optional.unwrap_or_else(|_| WebPkiClientVerifier::no_client_auth());
        Ok(Current {
            client: Arc::new(client),
            server: required.clone().map(server).transpose()?,
            optional_auth_server: server(optional)?,
            chain: Some(Arc::new(Chain {
                certificates,
                authorities,
                algorithms: provider.signature_verification_algorithms,
                client_verifier: required,
            })),
        })
    }

    fn authorities(&self) -> Result<RootCertStore, TlsError> {
        let mut store = RootCertStore::empty();
        let Some(path) = &self.source.authorities else { return Ok(store) };
        for authority in pem::certificates(path)? {
            let unusable =
                |error| TlsError::Certificate { path: path.clone(), why: explain(error) };
            store.add(authority).map_err(unusable)?;
        }
        Ok(store)
    }

    /// Returns a crypto provider with the enabled cipher suites, and the TLS versions that have at
    /// least one of those suites.
    fn protocols(
        &self,
    ) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
        let mut provider = CryptoProvider::clone(&*provider()?);
        let version = |suite: &SupportedCipherSuite| match suite.tls13() {
            Some(_) => TlsVersion::Tls13,
            None => TlsVersion::Tls12,
        };
        provider.cipher_suites.retain(|suite| self.source.versions.contains(&version(suite)));
        // The error lists the suites that could have been named, so collect them before filtering.
        let supported = provider.cipher_suites.iter().map(iana_name).collect();
        if let Some(names) = &self.source.cipher_suites {
            provider.cipher_suites.retain(|suite| names.contains(&iana_name(suite)));
        }
        let has_suite = |version: &&SupportedProtocolVersion| {
            provider.cipher_suites.iter().any(|suite| suite.version() == *version)
        };
        let versions: Vec<_> = rustls::ALL_VERSIONS.iter().copied().filter(has_suite).collect();
        if versions.is_empty() {
            return Err(TlsError::NoCipherSuite { supported });
        }
        Ok((Arc::new(provider), versions))
    }

    fn unusable(&self, why: String) -> TlsError {
        TlsError::Certificate { path: self.source.certificate.clone(), why }
    }
}

/// Returns the standard name of a suite. `rustls` gives those of TLS 1.3 a prefix of its own.
fn iana_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// Returns the default provider of the process, or else `ring` if the feature `tls` is enabled.
///
/// Unlike the alternatives, `ring` needs no extra build tools. Later `rustls` releases discourage
/// it because it has no post-quantum algorithms.
#[allow(deprecated, reason = "only some releases of rustls say so")]
fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    match CryptoProvider::get_default() {
        Some(installed) => Ok(Arc::clone(installed)),
        #[cfg(feature = "tls")]
        None => Ok(Arc::new(rustls::crypto::ring::default_provider())),
        #[cfg(not(feature = "tls"))]
        None => Err(TlsError::NoProvider),
    }
}
