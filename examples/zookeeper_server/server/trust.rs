//! Authentication options: a secret or certificate for members, and a TLS port for clients.

#[cfg(feature = "tls")]
use std::net::{SocketAddr, ToSocketAddrs as _};

use quorate::{
    DigestId, Identity,
    tcp::{ClusterSecret, TcpOptions},
};

use super::{Failure, options::Options};

impl Options<'_> {
    /// Returns the transport options that authenticate members and remote clients.
    pub(crate) fn trust(&self) -> Result<TcpOptions, Failure> {
        let mut options = TcpOptions::default();
        options.logger = self.log.logger.clone();
        let secret = self.values.get("--secret-file").map(ClusterSecret::from_file);
        options.secret = secret.transpose()?;
        options.accepted_secrets = self.secrets("--accept-secret-file")?;
        options.client_secrets = self.secrets("--client-secret-file")?;
        // The ZooKeeper superuser is also a superuser for remote clients.
        if let Some((user, hash)) =
            self.values.get("--super-digest").and_then(|it| it.split_once(':'))
        {
            options.superusers.push(Identity::Digest(DigestId::new(user, hash)?));
        }
        options.accept_unproven = self.yes("--accept-unproven", false)?;
        #[cfg(feature = "tls")]
        {
            let name = |it| quorate::tls::MemberCertificates::new(it, "zookeeper");
            options.certificates = self.certificates()?.map(name).transpose()?;
        }
        Ok(options)
    }

    /// Reads the secrets from the comma-separated files of the option `name`.
    fn secrets(&self, name: &str) -> Result<Vec<ClusterSecret>, Failure> {
        let files = self.values.get(name).into_iter().flat_map(|it| it.split(','));
        Ok(files.map(|it| ClusterSecret::from_file(it.trim())).collect::<Result<_, _>>()?)
    }

    #[cfg(feature = "tls")]
    fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    #[cfg(feature = "tls")]
    fn certificates(&self) -> Result<Option<quorate::tls::Certificates>, Failure> {
        if !["--certificate", "--key", "--authorities"].iter().any(|it| self.has(it)) {
            return Ok(None);
        }
        let (certificate, key) = (self.need("--certificate")?, self.need("--key")?);
        let authorities = self.need("--authorities")?;
        Ok(Some(quorate::tls::Certificates::from_files(certificate, key, authorities)?))
    }

    /// Returns the configuration of the TLS client port, if there is one.
    #[cfg(feature = "tls")]
    pub(crate) fn secure_port(&self) -> Result<Option<quorate::zookeeper::SecurePort>, Failure> {
        if !self.has("--secure-client") {
            return Ok(None);
        }
        let addresses: Vec<SocketAddr> =
            self.address("--secure-client")?.to_socket_addrs()?.collect();
        let certificates = self.certificates()?.ok_or("--secure-client requires --certificate")?;
        let mut port = quorate::zookeeper::SecurePort::new(addresses, certificates);
        port.takes_anybody = self.yes("--clients-without-certificate", false)?;
        port.logger = self.log.logger.clone();
        Ok(Some(port))
    }
}

/// The usage text for the options in this module.
#[cfg(feature = "tls")]
pub(crate) const USAGE: &str = " [--secret-file FILE] [--accept-secret-file FILE,..] \
    [--client-secret-file FILE,..] [--accept-unproven yes|no] \
    [--certificate FILE --key FILE --authorities FILE] \
    [--secure-client HOST:PORT [--clients-without-certificate yes|no]]";
#[cfg(not(feature = "tls"))]
pub(crate) const USAGE: &str = " [--secret-file FILE] [--accept-secret-file FILE,..] \
    [--client-secret-file FILE,..] [--accept-unproven yes|no] \
    (certificates require the `tls` feature)";
