//! Recognizing the certificates of members, and checking the local certificate as a peer would.

use std::{sync::Arc, time::SystemTime};

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{ParsedCertificate, danger::ClientCertVerifier},
};

use super::{causes::explain, subject::validity};

/// The names that identify a member. A member's certificate must have at least one of them.
#[derive(Clone, Debug)]
pub(super) struct MemberNames {
    /// `member.CLUSTER`.
    pub(super) cluster: ServerName<'static>,
    /// Further DNS names and IP addresses that identify a member.
    pub(super) hosts: Vec<ServerName<'static>>,
    /// Whether every certificate of a trusted CA identifies a member.
    pub(super) any: bool,
}

impl MemberNames {
    pub(super) fn matches(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
        let mut names = self.hosts.iter().chain([&self.cluster]);
        self.any || names.any(|name| verify_server_name(&parsed, name).is_ok())
    }
}

/// The local certificate chain, and the CAs that were loaded with it.
#[derive(Debug)]
pub(super) struct Chain {
    /// The leaf first. Never empty.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) authorities: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// The verifier for incoming connections, or `None` if no CA is trusted.
    pub(super) client_verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl Chain {
    pub(super) fn ends_at(&self) -> Option<SystemTime> {
        validity(&self.certificates[0]).map(|period| *period.end())
    }

    /// Checks that peers would accept this chain now, as that of a member if `names` is given.
    ///
    /// Only members are known to trust the same CAs as this process. Without `names`, the peers may
    /// trust others, so only the validity period is checked. The error is a phrase whose subject is
    /// the certificate, such as "has expired".
    pub(super) fn check(&self, names: Option<&MemberNames>) -> Result<(), String> {
        let leaf = &self.certificates[0];
        let intermediates = &self.certificates[1..];
        let now = UnixTime::now();
        let wall = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(now.as_secs());
        match validity(leaf) {
            Some(period) if wall < *period.start() => return Err("is not valid yet".to_owned()),
            Some(period) if wall > *period.end() => return Err("has expired".to_owned()),
            _ => {}
        }
        let Some(names) = names else { return Ok(()) };
        // A member both accepts and dials, so its certificate must be valid for a server and for a
        // client.
        let invalid = |error| format!("cannot be verified: {}", explain(error));
        self.verify_server(leaf, intermediates, now).map_err(invalid)?;
        if let Some(verifier) = &self.client_verifier {
            verifier.verify_client_cert(leaf, intermediates, now).map_err(invalid)?;
        }
        if names.matches(leaf) {
            return Ok(());
        }
        let hosts = names.hosts.iter().map(|host| format!(" or {}", host.to_str()));
        let cluster = names.cluster.to_str();
        let hosts = hosts.collect::<String>();
        Err(format!("must contain the DNS name {cluster}{hosts}"))
    }

    /// Verifies that a trusted CA has issued `leaf` for a server, regardless of its names.
    fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let roots = &self.authorities;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            roots,
            intermediates,
            now,
            self.algorithms.all,
        )
    }
}

/// A verifier that accepts a server with any of the names of members. The verifier of `rustls`
/// accepts exactly one name.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    pub(super) chain: Arc<Chain>,
    pub(super) names: MemberNames,
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.chain.verify_server(leaf, intermediates, now)?;
        if !self.names.matches(leaf) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.chain.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.chain.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.algorithms.supported_schemes()
    }
}
