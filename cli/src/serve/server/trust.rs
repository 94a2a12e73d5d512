//! Authentication on the member port.
//!
//! That port serves other members, and remote clients such as the other `quorate` commands. A peer
//! or client is *unproven* if it has shown neither a secret nor a certificate.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::atomic::AtomicBool,
};

use quorate::{
    tcp::{ClusterSecret, TcpError, TcpOptions},
    tree::Identity,
};
use slog::Logger;

use super::{
    Failure, Options,
    listen::{listen, look_up},
};
use crate::console;

impl Options {
    /// Returns whether the servers authenticate each other, with a secret or with certificates.
    pub(crate) fn has_member_credentials(&self) -> bool {
        let has_certificates = self.certificate.is_some() || self.zoo_cfg.quorum_tls.is_some();
        self.secret_file.is_some() || has_certificates && self.member_tls != Some(false)
    }

    /// Returns the transport options that authenticate members and remote clients.
    pub(super) fn tcp_options(
        &self,
        logger: &Logger,
        stop: &AtomicBool,
    ) -> Result<TcpOptions, Failure> {
        let mut options = TcpOptions::default();
        options.logger = logger.clone();
        options.secret = self.secret_file.as_deref().map(read_secret).transpose()?;
        options.accepted_secrets = read_secrets(self.accept_secret_file.as_deref())?;
        options.client_secrets = read_secrets(self.client_secret_file.as_deref())?;
        // The ZooKeeper superuser is also a superuser for remote clients.
        options
            .superusers
            .extend(self.super_digest.iter().map(|digest| Identity::Digest(digest.id.clone())));
        options.accept_unproven = self.accept_unproven == Some(true);
        #[cfg(feature = "tls")]
        {
            options.certificates = self.member_certificates()?;
        }
        // A port with a secret or certificates refuses all unproven clients, unless
        // `accept_unproven` is set, and so needs no list of addresses.
        if !self.has_member_credentials() || options.accept_unproven {
            options.unproven_clients_at = self.unproven_clients_at(stop)?;
        }
        Ok(options)
    }

    /// Returns the local addresses at which the member port accepts unproven clients, or `None` for
    /// all. Such clients can read and write, so they get no more access than plaintext ZooKeeper
    /// clients: only at the addresses of `--client`, and nowhere if there is no such port.
    fn unproven_clients_at(&self, stop: &AtomicBool) -> Result<Option<Vec<IpAddr>>, String> {
        let refuse = |reason: &str| {
            console::log(format_args!(
                "the member port refuses the other `quorate` commands{reason}: to allow them, \
                 authenticate them and the members with a secret or certificates"
            ));
        };
        let Some(client) = &self.client else {
            refuse(", because clients must use TLS");
            return Ok(Some(Vec::new()));
        };
        // This binds no port. `listen` only waits until the client port's name leads to this
        // machine.
        let allowed = listen(client.parts(), stop, look_up, ips_if_local)?;
        let own = self.peer.as_ref().and_then(|peer| look_up(&peer.value).ok()).unwrap_or_default();
        let own: Vec<IpAddr> = own.iter().map(SocketAddr::ip).collect();
        // A member port on localhost is reached only from this machine, which reaches the client
        // port too. A client port on a wildcard address is open everywhere. Neither needs a limit.
        let is_localhost = self.peer.as_ref().is_some_and(|peer| {
            let host = peer.value.rsplit_once(':').map(|(host, _)| host);
            matches!(host, Some("localhost" | "127.0.0.1" | "[::1]"))
        });
        if is_localhost || allowed.iter().any(IpAddr::is_unspecified) {
            return Ok(None);
        }
        // Tell the operator if the member port listens at an address where commands are refused.
        if !own.iter().all(|ip| allowed.contains(ip)) {
            refuse(&format!(" except at the address of the client port {}", client.value));
        }
        Ok(Some(allowed))
    }

    /// Fails if an option requires TLS.
    #[cfg(not(feature = "tls"))]
    pub(super) fn check_no_tls(&self, _: &Logger) -> Result<(), String> {
        let given = [
            self.secure_client.as_ref().map(|address| &*address.name),
            self.certificate.as_ref().map(|_| "--certificate"),
            self.key.as_ref().map(|_| "--key"),
            self.authorities.as_ref().map(|_| "--authorities"),
            self.zoo_cfg.quorum_tls.as_ref().map(|_| "sslQuorum"),
            self.member_tls.filter(|is_on| *is_on).map(|_| "--member-tls"),
        ];
        if self.zoo_cfg.unifies_client_port {
            console::log("warning: client.portUnification requires a build with the `tls` feature");
        }
        match given.into_iter().flatten().next() {
            Some(name) => Err(format!("{name} requires a build with the `tls` feature")),
            None => Ok(()),
        }
    }
}

/// Returns the IP addresses, unless none is local: a name may still resolve to another machine.
fn ips_if_local(addresses: &[SocketAddr]) -> io::Result<Vec<IpAddr>> {
    // A socket can be bound only to an address of this machine.
    let is_local = |mut address: SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    };
    if !addresses.iter().copied().any(is_local) {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    Ok(addresses.iter().map(SocketAddr::ip).collect())
}

/// Reads a secret, and warns if an editor has probably added to it.
pub(crate) fn read_secret(file: &Path) -> Result<ClusterSecret, TcpError> {
    let secret = ClusterSecret::from_file(file)?;
    if let Some(stray) = quorate::internal::stray_bytes(&secret) {
        console::log(format_args!(
            "warning: {} {stray}, which counts as part of the secret: all copies of the file must \
             be alike",
            file.display()
        ));
    }
    Ok(secret)
}

fn read_secrets(files: Option<&[PathBuf]>) -> Result<Vec<ClusterSecret>, TcpError> {
    files.unwrap_or_default().iter().map(|file| read_secret(file)).collect()
}

/// The steps that give an ensemble a secret.
pub(crate) const SECRET_STEPS: &str = "Run `(umask 077; openssl rand -hex 32 > secret)` once, copy \
    that file to all servers with its mode, and name it in --secret-file, or in the key \
    quorate.secretFile of zoo.cfg";
