//! Connection and authentication options, and parsers for argument values.

use std::{
    path::{Path, PathBuf},
    sync::Once,
};

use clap::{Args, builder::BoolishValueParser};
use quorate::{
    NodeId,
    client::Client,
    tcp::{ClusterSecret, Connect},
};

use crate::{failure::Failure, print};

#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Cluster {
    /// Peer addresses of members (not ZooKeeper client ports); one is enough
    #[arg(long, global = true, value_name = "HOST:PORT,..", value_delimiter = ',')]
    #[arg(env = "QUORATE_CONNECT", default_value = "127.0.0.1:7001")]
    connect: Vec<String>,
    /// File with a client secret, or with the secret of the members
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// TLS certificate in PEM format, issued by a CA that the members trust; requires --key,
    /// --authorities and --cluster
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CERTIFICATE")]
    pub(crate) certificate: Option<PathBuf>,
    /// Private key for --certificate, in PEM format
    // The parser would print a key that is passed in place of its file, as an unknown option.
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_KEY")]
    #[arg(allow_hyphen_values = true)]
    key: Option<PathBuf>,
    /// Trusted CA certificates, in PEM format; a client also requires --certificate
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_AUTHORITIES")]
    authorities: Option<PathBuf>,
    /// Name of the cluster; members of other clusters are rejected
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_CLUSTER")]
    cluster: Option<String>,
    // A member's certificate normally has the DNS name `member.` plus the name of its cluster.
    /// Host names or IP addresses in the members' certificates, if those lack `member.CLUSTER`
    #[arg(long, global = true, value_name = "HOST,..", value_delimiter = ',')]
    #[arg(env = "QUORATE_MEMBER_HOSTS")]
    member_hosts: Vec<String>,
    /// User name for ACL checks; requires --password-file
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_USER")]
    user: Option<String>,
    /// File with the password for --user
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
    /// File with default options, such as `connect = host:port`; for `serve` and `import`, a
    /// ZooKeeper zoo.cfg
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON, one value per line
    #[arg(long, global = true, value_parser = BoolishValueParser::new())]
    pub(crate) json: bool,
}

impl Cluster {
    /// Starts a remote client with these options.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        self.connector(&self.addresses())?.start().map_err(Failure::usage)
    }

    /// Returns the value of `--cluster`.
    pub(crate) fn name(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns the addresses in `--connect`.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        self.connect
            .iter()
            .map(|address| address.trim())
            .filter(|address| !address.is_empty())
            .collect()
    }

    /// Like [`connector`](Self::connector), for a client that stays with the member at `address`,
    /// even if that has no leader.
    pub(crate) fn connector_of_member(&self, address: &str) -> Result<Connect, Failure> {
        self.connector(&[address]).map(quorate::internal::pinned)
    }

    /// Returns the builder of a client that connects to `addresses` with these credentials.
    pub(crate) fn connector(&self, addresses: &[&str]) -> Result<Connect, Failure> {
        // Incomplete credentials must not result in a plaintext or anonymous connection.
        if self.authorities.is_some() {
            self.require("--authorities", "--certificate", self.certificate.as_ref())?;
        }
        if self.key.is_some() {
            self.require("--key", "--certificate", self.certificate.as_ref())?;
        }
        if !self.member_hosts.is_empty() {
            self.require("--member-hosts", "--certificate", self.certificate.as_ref())?;
        }
        let login = self.login()?;
        let mut connect = Client::connect(addresses);
        if let Some(file) = &self.secret_file {
            let secret: Result<ClusterSecret, _> = crate::serve::server::trust::read_secret(file);
            connect = connect.secret(secret.map_err(Failure::usage)?);
        }
        // With certificates, the TLS handshake already checks the cluster's name.
        if self.certificate.is_none() {
            if let Some(name) = &self.cluster {
                connect = connect.cluster(name);
            }
        }
        if let Some((user, password)) = login {
            connect = connect.user(user, &password);
        }
        #[cfg(feature = "tls")]
        if let Some(certificate) = &self.certificate {
            use quorate::tls::{Certificates, MemberCertificates};
            let option = "--certificate";
            let key = self.require(option, "--key", self.key.as_deref())?;
            let authorities = self.require(option, "--authorities", self.authorities.as_deref())?;
            let cluster = self.require(option, "--cluster", self.cluster.as_deref())?;
            let certificates = Certificates::from_files(certificate, key, authorities);
            let certificates = certificates.map_err(Failure::usage)?;
            let certificates = MemberCertificates::new(certificates, cluster);
            let certificates =
                certificates.map(|certificates| certificates.accept_hosts(&self.member_hosts));
            connect = connect.tls(certificates.map_err(Failure::usage)?);
        }
        #[cfg(not(feature = "tls"))]
        if self.certificate.is_some() {
            return Err(Failure::usage("--certificate requires a build with the `tls` feature"));
        }
        Ok(connect)
    }

    /// Returns the user in `--user`, and the password in `--password-file`.
    pub(crate) fn login(&self) -> Result<Option<(&str, String)>, Failure> {
        if self.password_file.is_some() {
            self.require("--password-file", "--user", self.user.as_ref())?;
        }
        let Some(user) = &self.user else { return Ok(None) };
        let file = self.require("--user", "--password-file", self.password_file.as_deref())?;
        Ok(Some((user, read_password(file)?)))
    }

    /// Returns the `value` of the option `other`, without which `option` must not be used.
    fn require<'a, T: ?Sized>(
        &self,
        option: &str,
        other: &str,
        value: Option<&'a T>,
    ) -> Result<&'a T, Failure> {
        value.ok_or_else(|| Failure::usage(format!("{option} requires {other}")))
    }
}

/// Reads a password without its line ending, and warns of invisible characters that it keeps.
pub(crate) fn read_password(file: &Path) -> Result<String, Failure> {
    // A command may start one client for each member, and reads the file for each.
    static WARNED: Once = Once::new();
    let password = quorate::tcp::read_password(file).map_err(Failure::usage)?;
    let oddity = if password.starts_with('\u{feff}') {
        Some("starts with a byte order mark")
    } else if password.ends_with(char::is_whitespace) {
        Some("ends with a space or other whitespace")
    } else if password.starts_with(char::is_whitespace) {
        Some("starts with whitespace")
    } else {
        None
    };
    if let Some(oddity) = oddity {
        let file = file.display();
        WARNED.call_once(|| {
            print::note(format_args!("warning: {file} {oddity}, which is part of the password"));
        });
    }
    Ok(password)
}

/// Parses a znode path.
pub(crate) fn path(text: &str) -> Result<quorate::Path, String> {
    text.parse::<quorate::Path>().map_err(|error| format!("invalid path {text:?}: {error}"))
}

/// Parses a member id.
pub(crate) fn member_id(text: &str) -> Result<NodeId, String> {
    let id = text.parse().ok().and_then(NodeId::new);
    id.ok_or_else(|| "must be a member id, which is a number of at least 1".to_owned())
}

/// Parses a duration such as `30s`, `1.5 min` or `1h30m`. The default unit is seconds.
pub(crate) fn time(text: &str) -> Result<std::time::Duration, String> {
    crate::serve::server::values::exact_duration(text, std::time::Duration::from_secs(1))
        .ok_or_else(|| "must be a duration such as `30s`, `500ms`, `1h30m` or `2 days`".to_owned())
}

/// Checks that `path` is an existing directory.
pub(crate) fn directory(path: &Path) -> Result<&Path, Failure> {
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => Ok(path),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::failed(format!("{}: {error}", path.display())))
        }
        _ => Err(Failure::failed(format!("{}: no such directory", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn durations_are_read_as_they_are_typed_and_printed() {
        for (text, ms) in [
            ("90", 90_000),
            (".5s", 500),
            ("5M", 300_000),
            ("1 minute", 60_000),
            ("1h30m", 5_400_000),
            (" 1 hour 0.5 mins ", 3_630_000),
            ("2d", 172_800_000),
        ] {
            assert_eq!(time(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        // Each of these is a whole number of the unit in which `format::duration` prints it.
        for duration in
            [0, 300, 119_000, 180_000, 7_200_000, 259_200_000].map(Duration::from_millis)
        {
            assert_eq!(time(&crate::format::duration(duration)), Ok(duration));
        }
        for text in ["", "h", "1h30", "1h-5m", "1 5s", "inf", "1\u{e9}", &"9".repeat(400)] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
