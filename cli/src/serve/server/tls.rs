//! The certificates of the member port and of the TLS client port. Flags override `zoo.cfg`.
//!
//! In `zoo.cfg`, the keys `ssl.*` are for clients, and `ssl.quorum.*` for the connections between
//! servers. A *key store* has a certificate with its key, and a *trust store* has the CAs. The
//! *member name*, `member.CLUSTER`, marks the certificate of a member.

use std::path::PathBuf;

use quorate::{
    tls::{Certificates, MemberCertificates, TlsError, TlsVersion},
    zookeeper::SecurePort,
};
use slog::Logger;

use super::{Failure, Options, TlsSettings, listen::look_up};
use crate::console;

impl Options {
    /// Returns the configuration of the TLS client port, if there is one.
    pub(super) fn secure_port(&self, logger: &Logger) -> Result<Option<SecurePort>, Failure> {
        let allows_no_certificate = self.clients_without_certificate == Some(true);
        // With `ssl.clientAuth=none`, no certificate of a client is checked, so no CA is needed.
        let verifies = !(allows_no_certificate && self.zoo_cfg.ignores_client_certificates);
        let load =
            |needed_by: &str| self.load(needed_by, "ssl.", &self.zoo_cfg.client_tls, verifies);
        // A unified port accepts both plaintext and TLS.
        let is_unified = self.zoo_cfg.unifies_client_port && self.client.is_some();
        let mut port = match &self.secure_client {
            Some(address) => {
                let (name, value) = address.parts();
                let addresses =
                    look_up(value).map_err(|error| format!("{name} {value}: {error}"))?;
                SecurePort::new(addresses, load(name)?)
            }
            None if !is_unified => return Ok(None),
            // There is only the unified port. A failure is only a warning, because that port can
            // still serve the plaintext clients.
            None => match load("client.portUnification") {
                Ok(certificates) => SecurePort::new([], certificates),
                Err(why) => {
                    console::log(format_args!("warning: the client port refuses TLS: {why}"));
                    return Ok(None);
                }
            },
        };
        if is_unified {
            console::log(
                "warning: client.portUnification lets clients choose between TLS and plaintext: to \
                 require TLS, replace clientPort by secureClientPort",
            );
        }
        port.shares_plain_ports = is_unified;
        port.takes_anybody = allows_no_certificate;
        port.logger = logger.clone();
        Ok(Some(port))
    }

    /// Returns the certificates with which members authenticate each other, if they do.
    pub(super) fn member_certificates(&self) -> Result<Option<MemberCertificates>, Failure> {
        if self.member_tls == Some(false) {
            return Ok(None);
        }
        let Some(settings) = &self.zoo_cfg.quorum_tls else {
            let shared = self.shared_certificates()?;
            return Ok(shared
                .map(|certificates| MemberCertificates::new(certificates, self.cluster_name()))
                .transpose()?);
        };
        // The last argument, `verifies_peers`, is always true between members.
        let certificates = self.load("sslQuorum", "ssl.quorum.", settings, true)?;
        // --certificate serves the client port too, so clients may have certificates from the same
        // CA for the same hosts. If that certificate has the member name, only that name admits a
        // peer. A key store in `ssl.quorum.*` is for servers only, and keeps ZooKeeper's rules
        // below.
        let needs_member_name =
            self.certificate.is_some() && certificates.has_member_name(self.cluster_name());
        let members = MemberCertificates::new(certificates, self.cluster_name())?;
        // Otherwise, as in ZooKeeper, a certificate for a host of the `server.N` lines also admits
        // a peer. With `ssl.quorum.hostnameVerification=false` (`None`), any from the CA does.
        Ok(Some(match &self.zoo_cfg.verified_hosts {
            _ if needs_member_name => members,
            // This server's own line has a host such as `0.0.0.0`, so it does not know the name by
            // which its peers list it, and cannot check its own certificate for that name.
            Some(hosts) if self.zoo_cfg.has_wildcard_host => {
                quorate::internal::with_unknown_own_name(members.accept_hosts(hosts))
            }
            Some(hosts) => members.accept_hosts(hosts),
            None => members.accept_any_name(),
        }))
    }

    /// Returns the certificates of the client port, if members use them too.
    fn shared_certificates(&self) -> Result<Option<Certificates>, Failure> {
        let TlsSettings { key_store, trust_store, .. } = &self.zoo_cfg.client_tls;
        // Only the files are shared. The versions and cipher suites are meant for clients.
        let files = TlsSettings {
            key_store: key_store.clone(),
            trust_store: trust_store.clone(),
            ..TlsSettings::default()
        };
        let load = |needed_by| self.load(needed_by, "ssl.", &files, true);
        if self.member_tls == Some(true) {
            return load("--member-tls").map(Some);
        }
        if self.certificate.is_some() || self.key.is_some() {
            return load("TLS between servers").map(Some);
        }
        // A key store in PEM format turns TLS between members on, regardless of `sslQuorum`, if its
        // certificate has the member name. Such a certificate was issued for that purpose.
        let is_pem =
            files.key_store.as_ref().is_some_and(|path| path.extension() == Some("pem".as_ref()));
        if is_pem && (files.trust_store.is_some() || self.authorities.is_some()) {
            let certificates = load("ssl.keyStore.location")?;
            let is_for_members = certificates.has_member_name(self.cluster_name());
            if is_for_members {
                console::log(format_args!(
                    "the member port uses TLS, because the certificate in ssl.keyStore.location \
                     has the name member.{}; `--member-tls no` turns that off",
                    self.cluster_name()
                ));
            }
            return Ok(is_for_members.then_some(certificates));
        }
        // No port would use the CAs, and the operator would wrongly rely on TLS.
        if self.authorities.is_some() && self.secure_client.is_none() {
            return Err("--authorities requires --certificate and --key".into());
        }
        Ok(None)
    }

    /// Loads the certificates for the setting `needed_by`, which errors name. The zoo.cfg keys of
    /// `settings` start with `prefix`. The CAs are required only if `verifies_peers`.
    fn load(
        &self,
        needed_by: &str,
        prefix: &str,
        settings: &TlsSettings,
        verifies_peers: bool,
    ) -> Result<Certificates, Failure> {
        // Returns the file from the flag or else from zoo.cfg, with the name of that setting for
        // errors.
        let choose =
            |flag: &str, given: &Option<PathBuf>, store: &str, stored: &Option<PathBuf>| {
                let key = format!("{prefix}{store}.location");
                match (given, stored) {
                    (Some(path), _) => Ok((flag.to_owned(), path.clone())),
                    (None, Some(path)) => Ok((key, path.clone())),
                    (None, None) if self.zoo_cfg.file.is_none() => {
                        Err(format!("{needed_by} requires {flag}"))
                    }
                    (None, None) => Err(format!("{needed_by} requires {key} or {flag}")),
                }
            };
        let mut files = vec![
            choose("--certificate", &self.certificate, "keyStore", &settings.key_store)?,
            choose("--key", &self.key, "keyStore", &settings.key_store)?,
        ];
        let mut builder = Certificates::builder(&files[0].1, &files[1].1);
        if verifies_peers {
            let file =
                choose("--authorities", &self.authorities, "trustStore", &settings.trust_store)?;
            builder = builder.authorities(&file.1);
            files.push(file);
        }
        let tls12 = (!settings.disables_tls12).then_some(TlsVersion::Tls12);
        let tls13 = (!settings.disables_tls13).then_some(TlsVersion::Tls13);
        builder = builder.versions(tls12.into_iter().chain(tls13));
        if let Some(names) = &settings.cipher_suites {
            // The builder silently skips unknown names, and fails only if none is left. Each name
            // is therefore tried alone, to find those to warn of.
            let is_unsupported = |name: &&str| {
                let alone = builder.clone().cipher_suites([*name]).load();
                matches!(alone, Err(TlsError::NoCipherSuite { .. }))
            };
            let unsupported: Vec<_> =
                names.iter().map(String::as_str).filter(is_unsupported).collect();
            if !unsupported.is_empty() {
                console::log(format_args!(
                    "warning: {prefix}ciphersuites: ignoring unsupported {}",
                    unsupported.join(", ")
                ));
            }
            builder = builder.cipher_suites(names);
        }
        builder.load().map_err(|error| {
            let name = match &error {
                TlsError::File { path, .. } | TlsError::Certificate { path, .. } => files
                    .iter()
                    .find(|(_, file)| *file == *path)
                    .map(|(setting, _)| setting.clone()),
                TlsError::NoCipherSuite { .. } => Some(format!("{prefix}ciphersuites")),
                _ => None,
            };
            format!("{}: {error}", name.as_deref().unwrap_or(needed_by)).into()
        })
    }
}
