//! Warnings about keys that the server reads, but whose values have no effect.
//!
//! They never quote a value, which may be a password.

use std::collections::BTreeMap;

use super::{ZooCfg, security::HARMLESS_TLS_KEYS};
use crate::serve::server::{Options, values};

/// The values of the keys that were read, by key.
type Values = BTreeMap<String, String>;

impl ZooCfg {
    /// Adds one warning for each reason. Call it after all `values` have been applied. `overridden`
    /// has the keys that flags replace.
    pub(super) fn warn_of_unused(&mut self, values: &Values, overridden: &[&str]) {
        let mut keys_by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (key, value) in values {
            // A restriction of access that cannot be enforced may stop the start, so
            // `check_restrictions` reports it instead.
            if self.restrictions.iter().any(|restriction| restriction.key == *key) {
                continue;
            }
            let reason = if overridden.contains(&key.as_str()) {
                Some("a flag or an environment variable takes precedence")
            } else if value.is_empty() && key != "4lw.commands.whitelist" {
                // The whitelist is exempt: an empty one disables ZooKeeper's monitoring commands.
                Some("the value is empty")
            } else if key.starts_with("ssl.") {
                self.why_tls_key_is_unused(key, value, values)
            } else {
                self.why_unused(key, value, values)
            };
            if let Some(reason) = reason {
                keys_by_reason.entry(reason).or_default().push(key);
            }
        }
        for (reason, keys) in keys_by_reason {
            // This reason is given for the clients' key store and trust store. Without `sslQuorum`,
            // the member port may use those files too, so the warning is limited to clients.
            let scope = if reason == NO_CLIENT_USE { " for clients" } else { "" };
            self.remarks.push(format!("warning: {}: ignored{scope}; {reason}", keys.join(", ")));
        }
    }

    /// Returns why a key other than `ssl.*` has no effect, or `None` if it has one.
    fn why_unused(&self, key: &str, value: &str, all: &Values) -> Option<&'static str> {
        let options = &self.options;
        let is = |word: &str| value.eq_ignore_ascii_case(word);
        let is_on = values::yes(key, value) == Ok(true);
        let has_servers = || all.keys().any(|key| key.starts_with("server."));
        Some(match key {
            "client.portUnification" if is("false") => return None,
            "client.portUnification" if !is("true") => "the value must be `true` or `false`",
            "client.portUnification" | "clientPortAddress" if options.client.is_none() => {
                "there is no clientPort"
            }
            "secureClientPortAddress" if options.secure_client.is_none() => NO_SECURE_PORT,
            "sslQuorum" if is_on && options.peer.is_none() => NO_SERVERS,
            "quorate.secretFile" if options.peer.is_none() => NO_SERVERS,
            "quorumListenOnAllIPs" if is_on && !has_servers() => NO_SERVERS,
            "portUnification" if is_on && options.zoo_cfg.quorum_tls.is_none() => {
                "ssl.quorum.keyStore.location is not set"
            }
            "portUnification" if is_on && options.accept_unproven != Some(true) => {
                "servers without TLS are refused, unless you pass `--accept-unproven yes`"
            }
            "metricsProvider.httpHost" | "metricsProvider.httpPort" if self.http.is_none() => {
                "metrics need a port, and no className other than that for Prometheus"
            }
            _ => return None,
        })
    }

    /// Returns why a key `ssl.*` (for clients) or `ssl.quorum.*` (between servers) has no effect,
    /// or `None` if it has one.
    fn why_tls_key_is_unused(&self, key: &str, value: &str, all: &Values) -> Option<&'static str> {
        let settings = &self.options.zoo_cfg;
        let is_for_quorum = key.starts_with("ssl.quorum.");
        let prefix = if is_for_quorum { "ssl.quorum." } else { "ssl." };
        let name = key.strip_prefix(prefix)?;
        let has_tls_clients = self.options.secure_client.is_some() || settings.unifies_client_port;
        let protocols = all.get(&format!("{prefix}enabledProtocols"));
        Some(match name {
            _ if is_for_quorum && settings.quorum_tls.is_none() => "sslQuorum is not true",
            "keyStore.location" | "trustStore.location" if !is_for_quorum && !has_tls_clients => {
                NO_CLIENT_USE
            }
            _ if !is_for_quorum && !has_tls_clients => NO_SECURE_PORT,
            "trustStore.location" if !is_for_quorum && settings.ignores_client_certificates => {
                NO_CLIENT_USE
            }
            "clientAuth" if is_for_quorum && !value.eq_ignore_ascii_case("need") => {
                "servers always present certificates"
            }
            "clientHostnameVerification" if is_for_quorum => {
                "ssl.quorum.hostnameVerification applies in both directions"
            }
            "hostnameVerification" if !is_for_quorum => "host names of clients are not checked",
            "protocol" if protocols.is_some_and(|list| !list.is_empty()) => {
                "enabledProtocols takes precedence"
            }
            // PEM is the only format that is read, so this value is in effect.
            "keyStore.type" | "trustStore.type" if value.eq_ignore_ascii_case("PEM") => {
                return None;
            }
            // The remaining keys are applied, except for those in this list, which are ignored
            // because they restrict nothing.
            _ if !HARMLESS_TLS_KEYS.contains(&name) => return None,
            _ if name.contains("Store.") => "stores are read as unencrypted PEM files",
            _ => "only Java's TLS has this setting",
        })
    }
}

/// Returns the keys whose values `flags` replace.
pub(super) fn overridden_keys(flags: &Options) -> Vec<&'static str> {
    // A key store has both the certificate and the key, so only both flags together replace it.
    let has_key_store = flags.certificate.is_some() && flags.key.is_some();
    let keys = [
        ("4lw.commands.whitelist", flags.words.is_some()),
        ("DigestAuthenticationProvider.superDigest", flags.super_digest.is_some()),
        ("clientPort", flags.client.is_some()),
        ("clientPortAddress", flags.client.is_some()),
        ("enforceQuota", flags.enforce_quota.is_some()),
        ("jute.maxbuffer", flags.jute_maxbuffer.is_some()),
        ("maxClientCnxns", flags.connections_of_address.is_some()),
        ("maxCnxns", flags.connections.is_some()),
        ("maxSessionTimeout", flags.session_max_ms.is_some()),
        ("minSessionTimeout", flags.session_min_ms.is_some()),
        ("quorate.allowAnonymousClients", flags.allow_anonymous_clients.is_some()),
        ("quorate.clusterName", flags.cluster_name.is_some()),
        ("quorate.secretFile", flags.secret_file.is_some()),
        ("quorumListenOnAllIPs", flags.peer.is_some()),
        ("reconfigEnabled", flags.reconfig.is_some()),
        ("secureClientPort", flags.secure_client.is_some()),
        ("secureClientPortAddress", flags.secure_client.is_some()),
        // If the flag allows clients without a certificate, the key still chooses between `want`
        // and `none`.
        ("ssl.clientAuth", flags.clients_without_certificate == Some(false)),
        ("ssl.keyStore.location", has_key_store),
        ("ssl.quorum.keyStore.location", has_key_store),
        ("ssl.quorum.trustStore.location", flags.authorities.is_some()),
        ("ssl.trustStore.location", flags.authorities.is_some()),
        // If the flag turns TLS on, the key still selects the `ssl.quorum.*` certificates.
        ("sslQuorum", flags.member_tls == Some(false)),
        ("tickTime", flags.tick_ms.is_some()),
        ("znode.container.checkIntervalMs", flags.container_interval_ms.is_some()),
    ];
    keys.into_iter().filter(|(_, is_overridden)| *is_overridden).map(|(key, _)| key).collect()
}

const NO_SECURE_PORT: &str = "there is no secureClientPort";
const NO_CLIENT_USE: &str = "there is no secureClientPort, or ssl.clientAuth is `none`";
const NO_SERVERS: &str = "there is no server.N line";
