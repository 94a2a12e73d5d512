//! Which cluster is asked, and who asks.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate::{client::Client, tcp::ClusterSecret};

use crate::ended::Ended;

#[derive(Args)]
#[command(next_help_heading = "The cluster")]
pub(crate) struct Cluster {
    /// Where members listen for each other; one is enough
    #[arg(long, global = true, value_name = "HOST:PORT,..", value_delimiter = ',')]
    #[arg(env = "QUORATE_CONNECT", default_value = "127.0.0.1:7001")]
    connect: Vec<String>,
    /// A client secret of the cluster, or the members' secret
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_SECRET_FILE")]
    secret_file: Option<PathBuf>,
    /// A certificate of the members' authorities, in PEM; goes with the next three
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CERTIFICATE")]
    certificate: Option<PathBuf>,
    /// Its key
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_KEY")]
    key: Option<PathBuf>,
    /// The authorities
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_AUTHORITIES")]
    authorities: Option<PathBuf>,
    /// The name of the cluster; members of other clusters are rejected
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_CLUSTER")]
    cluster: Option<String>,
    /// A user, as lists of rights know them; goes with the next one
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_USER")]
    user: Option<String>,
    /// The user's password
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
    /// Options by their names, `connect = host:port`; for `serve`, ZooKeeper's zoo.cfg
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON: one value a line
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Cluster {
    /// The handles of a client outside the cluster.
    pub(crate) fn client(&self) -> Result<Client, Ended> {
        let addresses = self.connect.iter().map(|it| it.trim()).filter(|it| !it.is_empty());
        let mut connect = Client::connect(addresses);
        if let Some(file) = &self.secret_file {
            connect = connect.secret(ClusterSecret::from_file(file).map_err(Ended::usage)?);
        }
        // With certificates, the TLS handshake checks the name, for members of any release.
        if let Some(name) = self.cluster.as_ref().filter(|_| self.certificate.is_none()) {
            connect = connect.cluster(name);
        }
        if let Some(user) = &self.user {
            let file = self.need("--user", "--password-file", self.password_file.as_deref())?;
            let named = |error| Ended::usage(format!("{}: {error}", file.display()));
            let password = std::fs::read_to_string(file).map_err(named)?;
            connect = connect.user(user, password.trim_end_matches(['\r', '\n']));
        }
        #[cfg(feature = "tls")]
        if let Some(certificate) = &self.certificate {
            use quorate::tls::{Certificates, MemberCertificates};
            let of = "--certificate";
            let key = self.need(of, "--key", self.key.as_deref())?;
            let authorities = self.need(of, "--authorities", self.authorities.as_deref())?;
            let cluster = self.need(of, "--cluster", self.cluster.as_deref())?;
            let certificates = Certificates::from_files(certificate, key, authorities);
            let certificates = certificates.map_err(Ended::usage)?;
            let certificates = MemberCertificates::new(certificates, cluster);
            connect = connect.tls(certificates.map_err(Ended::usage)?);
        }
        #[cfg(not(feature = "tls"))]
        if self.certificate.is_some() {
            return Err(Ended::usage("--certificate needs the feature `tls`"));
        }
        connect.start().map_err(Ended::usage)
    }

    /// What members prove to each other, as the server's options.
    pub(crate) fn trust(&self) -> Vec<String> {
        let files = [
            ("--secret-file", &self.secret_file),
            ("--certificate", &self.certificate),
            ("--key", &self.key),
            ("--authorities", &self.authorities),
        ];
        let given = files.into_iter().filter_map(|(name, file)| Some((name, file.as_ref()?)));
        given.flat_map(|(name, file)| [name.to_owned(), file.display().to_string()]).collect()
    }

    fn need<'a, T: ?Sized>(
        &self,
        option: &str,
        other: &str,
        value: Option<&'a T>,
    ) -> Result<&'a T, Ended> {
        value.ok_or_else(|| Ended::usage(format!("{option} needs {other}")))
    }
}

/// A path of the tree.
pub(crate) fn path(text: &str) -> Result<quorate::Path, String> {
    text.parse::<quorate::Path>().map_err(|error| error.to_string())
}

/// A time as people type it: `30s`, `1.5 min`, `500ms`; seconds without a unit.
pub(crate) fn time(text: &str) -> Result<std::time::Duration, String> {
    let unit_at = text.find(char::is_alphabetic).unwrap_or(text.len());
    let (count, unit) = text.split_at(unit_at);
    let seconds = match unit.trim().to_lowercase().as_str() {
        "" | "s" | "sec" | "seconds" => 1.0,
        "ms" => 0.001,
        "m" | "min" | "minutes" => 60.0,
        "h" | "hours" => 3_600.0,
        _ => return Err("a time is `30s`, `500ms` or `2min`".to_owned()),
    };
    let count: Option<f64> = count.trim().parse().ok();
    let time = count.map(|count| std::time::Duration::try_from_secs_f64(count * seconds));
    time.and_then(Result::ok).ok_or_else(|| "a time is `30s`, `500ms` or `2min`".to_owned())
}

/// A directory that is there.
pub(crate) fn directory(path: &Path) -> Result<&Path, Ended> {
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => Ok(path),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Ended::failed(format!("{}: {error}", path.display())))
        }
        _ => Err(Ended::failed(format!("{}: there is no such directory", path.display()))),
    }
}
