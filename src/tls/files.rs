//! Loading certificates from PEM files, and detecting changes to the files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
};

use super::{Current, TlsError, subject::ends_at};

#[derive(Debug)]
pub(super) struct PemFiles {
    certificate: PathBuf,
    key: PathBuf,
    authorities: PathBuf,
    /// The modification time and length of each file when they were last loaded successfully.
    seen: Mutex<[Option<(SystemTime, u64)>; 3]>,
}

impl PemFiles {
    pub(super) fn new(certificate: &Path, key: &Path, authorities: &Path) -> Self {
        let [certificate, key, authorities] =
            [certificate, key, authorities].map(Path::to_path_buf);
        Self { certificate, key, authorities, seen: Mutex::default() }
    }

    pub(super) fn have_changed(&self) -> bool {
        *self.seen.lock() != self.look()
    }

    fn look(&self) -> [Option<(SystemTime, u64)>; 3] {
        [&self.certificate, &self.key, &self.authorities].map(|path| {
            let found = fs::metadata(path).ok()?;
            Some((found.modified().ok()?, found.len()))
        })
    }

    /// Reads the files and builds the client and server configurations.
    ///
    /// After an error the files still count as changed, so that the next reload tries again.
    pub(super) fn read(&self) -> Result<Current, TlsError> {
        let provider = provider()?;
        // Look before reading, so that a concurrent change is picked up by the next reload.
        let seen = self.look();
        let unfit = |why: String| TlsError::Certificate { path: self.certificate.clone(), why };
        let chain = certificates(&self.certificate)?;
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| TlsError::File {
            path: self.key.clone(),
            what: "private key",
            why: error.to_string(),
        })?;
        let mut authorities = RootCertStore::empty();
        for authority in certificates(&self.authorities)? {
            authorities.add(authority).map_err(|error| TlsError::Certificate {
                path: self.authorities.clone(),
                why: error.to_string(),
            })?;
        }
        let authorities = Arc::new(authorities);
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unfit(error.to_string()))?
            .with_root_certificates(Arc::clone(&authorities))
            .with_client_auth_cert(chain.clone(), key.clone_key());
        let mut client = client.map_err(|error| unfit(error.to_string()))?;
        // Disable session resumption, so that every connection verifies certificates.
        client.resumption = Resumption::disabled();
        let server = |open: bool| {
            let verifier = WebPkiClientVerifier::builder_with_provider(
                Arc::clone(&authorities),
                Arc::clone(&provider),
            );
            let verifier = if open { verifier.allow_unauthenticated() } else { verifier };
            let verifier = verifier.build().map_err(|error| unfit(error.to_string()))?;
            let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .map_err(|error| unfit(error.to_string()))?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key());
            let mut server = server.map_err(|error| unfit(error.to_string()))?;
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Ok(Arc::new(server))
        };
        let ends_at = chain.first().and_then(ends_at);
        let current = Current {
            client: Arc::new(client),
            server: server(false)?,
            open_server: server(true)?,
            ends_at,
            own: chain.into_iter().next(),
        };
        *self.seen.lock() = seen;
        Ok(current)
    }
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

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |why: String| TlsError::File { path: path.to_owned(), what: "certificate", why };
    let found =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let found = found.map_err(|error| wrong(error.to_string()))?;
    if found.is_empty() {
        Err(wrong("no PEM certificate section found".to_owned()))
    } else {
        Ok(found)
    }
}
