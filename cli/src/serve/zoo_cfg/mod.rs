//! Reads `zoo.cfg` as Apache ZooKeeper does.
//!
//! Invariant: each key is applied, is reported in a *remark* (a message for the operator), or stops
//! the start. A key that restricts access and cannot be enforced stops the start, unless
//! `--ignore-setting` names it, or the feature that it restricts is off.

mod ensemble;
mod keys;
mod remarks;
mod security;
mod server_line;
mod spelling;
#[cfg(test)]
mod tests;
mod unused;

use std::path::{Component, Path, PathBuf};

use quorate::zookeeper::Word;

use super::server::{self, ListenAddress, Options, PACKET_BYTES_MAX, existing::STORE_DIR};
use crate::{failure::Failure, properties};
pub(crate) use ensemble::read_myid;
use keys::Keys;
use security::Restriction;

/// The configuration that results from a `zoo.cfg` and the flags.
#[derive(Debug)]
pub(crate) struct ZooCfg {
    pub(crate) options: Options,
    /// The address for Prometheus.
    pub(crate) http: Option<ListenAddress>,
    /// Messages for the operator about keys that have no effect.
    pub(super) remarks: Vec<String>,
    /// The restrictions that the server cannot enforce.
    restrictions: Vec<Restriction>,
}

impl ZooCfg {
    /// Reads `file` without the keys in `ignored`, and fills in what `flags` leave open.
    pub(crate) fn read(
        file: &Path,
        ignored: &[String],
        mut flags: Options,
    ) -> Result<Self, Failure> {
        let mut keys = Keys::new(properties::read(file)?);
        let dynamic_file = keys.text("dynamicConfigFile").map(PathBuf::from);
        if let Some(dynamic_file) = &dynamic_file {
            properties::check("dynamicConfigFile", &dynamic_file.to_string_lossy())
                .map_err(|why| Failure::in_file(file, why))?;
            let lines = properties::read(dynamic_file)?;
            // Check this file's `server.N` lines on their own first, so that an error names this
            // file.
            let is_read =
                |(key, _): &&(String, String)| !ignored.iter().any(|other| other.trim() == key);
            let mut alone = Keys::new(lines.iter().filter(is_read).cloned().collect());
            ensemble::read_servers(&mut alone)
                .map_err(|why| Failure::in_file(dynamic_file, why))?;
            keys.extend(lines);
        }
        flags.zoo_cfg.file = Some(file.to_owned());
        flags.zoo_cfg.dynamic_file = dynamic_file;
        match (Self::parse(keys, ignored, flags), properties::swallowed_setting(file)) {
            (Ok(mut cfg), hint) => {
                cfg.remarks.extend(hint.map(|hint| format!("warning: {hint}")));
                Ok(cfg)
            }
            (Err(why), Some(hint)) => Err(Failure::in_file(file, format!("{why}; {hint}"))),
            (Err(why), None) => Err(Failure::in_file(file, why)),
        }
    }

    fn parse(mut keys: Keys, ignored: &[String], options: Options) -> Result<Self, String> {
        let values = keys.unread().clone();
        let cfg = Self::read_keys(&mut keys, ignored, options);
        // Only a value that is used must have been decoded. That cause explains any other error.
        for (key, value) in &values {
            if !keys.contains(key) && !ignored.iter().any(|other| other.trim() == key) {
                properties::check(key, value)?;
            }
        }
        cfg
    }

    fn read_keys(keys: &mut Keys, ignored: &[String], options: Options) -> Result<Self, String> {
        let mut cfg = Self { options, http: None, remarks: Vec::new(), restrictions: Vec::new() };
        // `text` removes the key, so no later step sees it.
        for key in ignored.iter().map(|key| key.trim()).filter(|key| keys.text(key).is_some()) {
            cfg.remarks.push(format!("{key}: ignored because of --ignore-setting"));
        }
        // Reading removes the keys and fills the options, so the warnings at the end need copies of
        // the values, and of what the flags had set.
        let mut values = keys.unread().clone();
        let overridden = unused::overridden_keys(&cfg.options);
        cfg.read_directories(keys)?;
        // These are the hosts of all `server.N` lines.
        let hosts = cfg.read_ensemble(keys)?;
        // The keys `quorate.*` are quorate's own. ZooKeeper takes an unknown key for a system
        // property, so it can still read the file.
        let name = keys.parse("quorate.clusterName", server::cluster_name)?;
        fill(&mut cfg.options.cluster_name, name);
        let secret_file = keys.text("quorate.secretFile");
        // A template that leaves the value out must not start a server without authentication.
        if secret_file.as_deref() == Some("") {
            return Err("quorate.secretFile must not be empty".to_owned());
        }
        fill(&mut cfg.options.secret_file, secret_file.map(PathBuf::from));
        cfg.read_limits(keys)?;
        cfg.read_words(keys);
        cfg.read_metrics(keys)?;
        cfg.read_security(keys, &values, hosts)?;
        for key in &keys.repeated {
            cfg.remarks.push(format!("warning: {key} has several values; only the last counts"));
        }
        // `keys` now has only the keys that were not read, which get remarks of their own.
        values.retain(|key, _| !keys.contains(key));
        cfg.warn_of_unused(&values, &overridden);
        cfg.remarks.extend(remarks::about(keys.unread().keys().cloned()));
        Ok(cfg)
    }

    fn read_directories(&mut self, keys: &mut Keys) -> Result<(), String> {
        let options = &mut self.options;
        let data_dir = match keys.text("dataDir") {
            Some(dir) if dir.is_empty() => return Err("dataDir must not be empty".to_owned()),
            None if options.data.is_none() => return Err("dataDir is missing".to_owned()),
            dir => dir.map(PathBuf::from),
        };
        let data_log_dir = keys.path("dataLogDir");
        check_drive("dataDir", data_dir.as_deref())?;
        check_drive("dataLogDir", data_log_dir.as_deref())?;
        check_literal("dataDir", data_dir.as_deref())?;
        check_literal("dataLogDir", data_log_dir.as_deref())?;
        let creates = keys.boolean("datadir.autocreate")?.unwrap_or(true);
        if let Some(dir) = data_dir.as_ref().filter(|dir| !creates && !dir.is_dir()) {
            return Err(format!("datadir.autocreate is false, but {} is missing", dir.display()));
        }
        // Use a subdirectory, so that ZooKeeper's own files are left untouched.
        fill(&mut options.data, data_dir.as_ref().map(|dir| dir.join(STORE_DIR)));
        options.zoo_cfg.data_dir = data_dir;
        options.zoo_cfg.data_log_dir = data_log_dir;
        if options.zoo_cfg.data_log_dir.is_some() {
            let remark = "dataLogDir: only imported; the log and snapshots share one directory";
            self.remarks.push(remark.to_owned());
        }
        Ok(())
    }

    fn read_limits(&mut self, keys: &mut Keys) -> Result<(), String> {
        let options = &mut self.options;
        let min = keys.milliseconds("minSessionTimeout")?;
        let max = keys.milliseconds("maxSessionTimeout")?;
        if let Some((min, max)) = min.zip(max).filter(|(min, max)| min > max) {
            return Err(format!(
                "minSessionTimeout ({}) must not be larger than maxSessionTimeout ({})",
                min.as_millis(),
                max.as_millis()
            ));
        }
        fill(&mut options.session_min_ms, min);
        fill(&mut options.session_max_ms, max);
        fill(&mut options.tick_ms, keys.milliseconds("tickTime")?);
        let per_address = keys.parse("maxClientCnxns", keys::connections)?;
        fill(&mut options.connections_of_address, per_address);
        fill(&mut options.connections, keys.property("maxCnxns", keys::connections)?);
        // This is ZooKeeper's limit on a packet and on a znode's data. `property` reads a number
        // that may also be hexadecimal or octal, as ZooKeeper does for these keys.
        let packet_bytes = keys.property("jute.maxbuffer", server::values::size)?;
        if let Some(bytes) = packet_bytes.filter(|bytes| *bytes > PACKET_BYTES_MAX) {
            self.remarks.push(format!(
                "warning: jute.maxbuffer is {bytes}, but packets are limited to {PACKET_BYTES_MAX} \
                 bytes: a larger one closes its connection"
            ));
        }
        fill(&mut options.jute_maxbuffer, packet_bytes.map(|bytes| bytes.min(PACKET_BYTES_MAX)));
        fill(&mut options.enforce_quota, keys.boolean("enforceQuota")?);
        let interval = keys.milliseconds("znode.container.checkIntervalMs")?;
        fill(&mut options.container_interval_ms, interval);
        Ok(())
    }

    /// Reads the list of the enabled four-letter words, which are ZooKeeper's monitoring commands.
    fn read_words(&mut self, keys: &mut Keys) {
        const KEY: &str = "4lw.commands.whitelist";
        let Some(list) = keys.text(KEY) else { return };
        // ZooKeeper always enables `srvr`, which its scripts need.
        let mut words = std::collections::BTreeSet::from([Word::Srvr]);
        for name in list.split(',').map(str::trim) {
            match Word::list(name) {
                Some(known) => words.extend(known),
                None => self.remarks.push(format!("{KEY}: ignoring unknown word {name}")),
            }
        }
        fill(&mut self.options.words, Some(words));
    }

    fn read_metrics(&mut self, keys: &mut Keys) -> Result<(), String> {
        const PORT: &str = "metricsProvider.httpPort";
        let class = keys.text("metricsProvider.className");
        let host = keys.text("metricsProvider.httpHost");
        let wants_https = keys.contains("metricsProvider.httpsPort");
        // A port alone is enough. The class for Prometheus also implies its default port.
        let port = match (class, keys.port(PORT)?) {
            (Some(class), _) if !class.ends_with(".PrometheusMetricsProvider") => {
                let remark = format!("metricsProvider.className: {class} is ignored; use --http");
                self.remarks.push(remark);
                None
            }
            // If only an HTTPS port is set, the default port must not expose the metrics without
            // TLS.
            (Some(_), None) if !wants_https => Some(PROMETHEUS_PORT),
            (_, port) => port,
        };
        self.http = port.map(|port| listen_address(PORT, host.as_deref(), port));
        Ok(())
    }
}

/// Refuses a path with a drive that has lost its backslashes. Windows would place it in the working
/// directory.
fn check_drive(key: &str, path: Option<&Path>) -> Result<(), String> {
    let has_drive = |path: &Path| matches!(path.components().next(), Some(Component::Prefix(_)));
    match path {
        Some(path) if has_drive(path) && !path.has_root() => Err(format!(
            "{key} is {}, because a backslash starts an escape: use slashes, as in C:/data",
            path.display()
        )),
        _ => Ok(()),
    }
}

/// Refuses a path with what looks like a comment or a quote, which the syntax makes a part of the
/// name. The server would miss the data in the directory that was meant. A directory that exists
/// under that name is accepted, because it may hold data.
fn check_literal(key: &str, path: Option<&Path>) -> Result<(), String> {
    let Some(path) = path.filter(|path| !path.is_dir()) else { return Ok(()) };
    let text = path.to_string_lossy();
    let has_comment = text.split_whitespace().skip(1).any(|word| word.starts_with(['#', '!']));
    if has_comment || text.starts_with(['\'', '"']) {
        return Err(format!(
            "{key} is `{text}`, because the value extends to the end of the line: move any comment \
             to a line of its own, and remove any quotes. If the directory has that name, create it"
        ));
    }
    Ok(())
}

/// Sets an option that no flag has set.
fn fill<T>(option: &mut Option<T>, value: Option<T>) {
    if option.is_none() {
        *option = value;
    }
}

/// Returns an address to listen on. As in Java, either wildcard host covers IPv4 and IPv6.
fn listen_address(key: &str, host: Option<&str>, port: u16) -> ListenAddress {
    let host = host.filter(|host| !server_line::is_wildcard(host)).unwrap_or("*");
    ListenAddress { name: key.to_owned(), value: server_line::join(host, port) }
}

/// The default port of ZooKeeper's `PrometheusMetricsProvider`.
const PROMETHEUS_PORT: u16 = 7000;
