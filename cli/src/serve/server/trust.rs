//! Authentication on the member port.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use quorate::{
    Identity,
    tcp::{ClusterSecret, TcpError, TcpOptions},
};
use slog::Logger;

use super::{Failure, Options};

impl Options {
    /// Returns the transport options that authenticate members and remote clients.
    pub(super) fn trust(&self, logger: &Logger) -> Result<TcpOptions, Failure> {
        let mut options = TcpOptions::default();
        options.logger = logger.clone();
        options.secret = self.secret_file.as_deref().map(read_secret).transpose()?;
        options.accepted_secrets = read_secrets(self.accept_secret_file.as_deref())?;
        options.client_secrets = read_secrets(self.client_secret_file.as_deref())?;
        // The ZooKeeper superuser is also a superuser for remote clients.
        options
            .superusers
            .extend(self.super_digest.iter().map(|it| Identity::Digest(it.id.clone())));
        options.accept_unproven = self.accept_unproven == Some(true);
        let is_authenticated = options.secret.is_some();
        #[cfg(feature = "tls")]
        let is_authenticated = {
            options.certificates = self.member_certificates()?;
            is_authenticated || options.certificates.is_some()
        };
        if self.client.is_none() && (!is_authenticated || options.accept_unproven) {
            eprintln!(
                "the member port refuses the other `quorate` commands, because clients must use \
                 TLS: to allow them, authenticate the members with a secret or certificates"
            );
            options.clients_max = 0;
        }
        let is_local = |it: &super::ListenAddress| {
            let ip = it.value.parse().map(|it: SocketAddr| it.ip());
            it.value.starts_with("localhost:") || ip.is_ok_and(|ip| ip.is_loopback())
        };
        let is_exposed = !is_authenticated && self.peer.as_ref().is_some_and(|it| !is_local(it));
        if is_exposed && self.client.as_ref().is_some_and(is_local) {
            eprintln!(
                "warning: the client port is restricted to this machine, but other machines can \
                 read and write through the member port: set --secret-file or `sslQuorum`"
            );
        }
        Ok(options)
    }

    /// Fails if an option requires TLS.
    #[cfg(not(feature = "tls"))]
    pub(super) fn check_no_tls(&self, _: &Logger) -> Result<(), String> {
        let given = [
            self.secure_client.as_ref().map(|it| &*it.name),
            self.certificate.as_ref().map(|_| "--certificate"),
            self.key.as_ref().map(|_| "--key"),
            self.authorities.as_ref().map(|_| "--authorities"),
            self.zoo_cfg.quorum_tls.as_ref().map(|_| "sslQuorum"),
            self.member_tls.filter(|it| *it).map(|_| "--member-tls"),
        ];
        match given.into_iter().flatten().next() {
            Some(name) => Err(format!("{name} requires a build with the `tls` feature")),
            None => Ok(()),
        }
    }
}

/// Reads a secret, and warns if an editor has put a byte order mark before it.
pub(crate) fn read_secret(file: &Path) -> Result<ClusterSecret, TcpError> {
    let bytes = std::fs::read(file)
        .map_err(|source| TcpError::SecretFile { path: file.to_owned(), source })?;
    if bytes.starts_with("\u{feff}".as_bytes()) {
        eprintln!(
            "warning: {} starts with a byte order mark, which is part of the secret: all copies of \
             the file must have it, or none",
            file.display()
        );
    }
    ClusterSecret::new(bytes.trim_ascii_end())
}

fn read_secrets(files: Option<&[PathBuf]>) -> Result<Vec<ClusterSecret>, TcpError> {
    files.unwrap_or_default().iter().map(|it| read_secret(it)).collect()
}
