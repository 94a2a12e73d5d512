//! The keys that restrict access. Each is applied, or recorded as a reason not to start.
//!
//! *Port unification* lets one port accept both plaintext and TLS: `client.portUnification` for
//! clients, `portUnification` for servers.

use std::collections::BTreeMap;

use super::{Keys, ZooCfg, fill, spelling};
use crate::serve::server::{self, TlsSettings};

/// A setting that the server cannot enforce.
#[derive(Debug)]
pub(super) struct Restriction {
    pub(super) key: String,
    why: String,
    scope: Scope,
}

/// The condition under which ignoring a restriction would leave the server more open.
#[derive(Clone, Copy, Debug)]
enum Scope {
    Always,
    /// The server has a TLS port for clients.
    ClientTls,
    /// The members use TLS with the `ssl.quorum.*` keys.
    QuorumTls,
    /// The member port is open, and admits servers that have neither a secret nor a certificate,
    /// which are called *unproven*.
    UnauthenticatedMembers,
    /// The server has an HTTP port for metrics.
    Http,
}

impl ZooCfg {
    /// Fails if the server would be more open than the file allows. The error names the keys.
    pub(crate) fn check_restrictions(&self, serves_http: bool) -> Result<(), String> {
        let options = &self.options;
        let allows_tls = options.member_tls != Some(false);
        let has_quorum_tls = allows_tls && options.zoo_cfg.quorum_tls.is_some();
        let applies = |restriction: &&Restriction| match restriction.scope {
            Scope::Always => true,
            Scope::ClientTls => options.secure_client.is_some(),
            Scope::QuorumTls => has_quorum_tls,
            Scope::UnauthenticatedMembers => {
                // `peer` is the address of the member port.
                options.peer.is_some()
                    && (!options.has_member_credentials() || options.accept_unproven == Some(true))
            }
            Scope::Http => serves_http,
        };
        let violated: Vec<_> = self.restrictions.iter().filter(applies).collect();
        if violated.is_empty() {
            return Ok(());
        }
        let reasons = violated.iter().map(|restriction| {
            format!("{} cannot be enforced: {}. ", restriction.key, restriction.why)
        });
        let keys: Vec<_> = violated.iter().map(|restriction| &*restriction.key).collect();
        let reasons = reasons.collect::<String>();
        let keys = keys.join(",");
        Err(format!("{reasons}To start without this protection, pass --ignore-setting {keys}"))
    }

    /// Returns a warning for each restriction. Call it after
    /// [`check_restrictions`](Self::check_restrictions) has found that none of them applies.
    pub(in crate::serve) fn unused_restrictions(&self) -> impl Iterator<Item = String> {
        let warning =
            |Restriction { key, why, .. }: &Restriction| format!("warning: {key}: ignored; {why}");
        self.restrictions.iter().map(warning)
    }

    /// Reads all keys that concern access, after all others. `values` has the whole file, and
    /// `hosts` are those of the `server.N` lines.
    pub(super) fn read_security(
        &mut self,
        keys: &mut Keys,
        values: &BTreeMap<String, String>,
        hosts: Vec<String>,
    ) -> Result<(), String> {
        let anonymous = keys.boolean("quorate.allowAnonymousClients")?;
        fill(&mut self.options.allow_anonymous_clients, anonymous);
        let digest =
            keys.parse("DigestAuthenticationProvider.superDigest", server::super_digest)?;
        fill(&mut self.options.super_digest, digest);
        fill(&mut self.options.reconfig, keys.boolean("reconfigEnabled")?);
        self.read_skip_acl(keys);
        for (key, restricts, why, scope) in SWITCHES {
            if keys.boolean(key)? == Some(restricts) {
                self.restrict(key, why, scope);
            }
        }
        for (key, harmless, why, scope) in CHOICES {
            let is_harmless =
                |text: &String| harmless.iter().any(|value| value.eq_ignore_ascii_case(text));
            if keys.text(key).is_some_and(|text| !text.is_empty() && !is_harmless(&text)) {
                self.restrict(key, why, scope);
            }
        }
        for (key, _) in keys.with_prefix("metricsProvider.ssl.") {
            self.restrict(&key, "metrics are served without TLS", Scope::Http);
        }
        // Reading a prefix consumes all its keys. `ssl.` includes `ssl.quorum.`, so the latter
        // comes first.
        self.read_quorum_tls(keys, hosts)?;
        self.read_client_tls(keys)?;
        self.read_misspelled(keys, values);
        self.read_port_unification(keys);
        Ok(())
    }

    /// Reads the remaining lines that name a key which restricts access in another spelling.
    /// ZooKeeper ignores them too, but the operator expects the restriction.
    fn read_misspelled(&mut self, keys: &mut Keys, values: &BTreeMap<String, String>) {
        let switches = SWITCHES.iter().map(|(key, .., scope)| (*key, *scope));
        let choices = CHOICES.iter().map(|(key, .., scope)| (*key, *scope));
        let known: Vec<_> = switches.chain(choices).chain(OTHER_RESTRICTIONS).collect();
        for (key, value) in keys.unread().clone() {
            let meant = |name| known.iter().find(|(known, _)| spelling::matches(name, known));
            let Some(&(proper, scope)) = spelling::names(&key, &value).find_map(meant) else {
                continue;
            };
            // The line only repeats one that is spelled correctly.
            if values.get(proper) == Some(&value) {
                continue;
            }
            keys.text(&key);
            let rest = if proper.ends_with('.') { "NAME" } else { "" };
            let why = format!("it is read only as a line `{proper}{rest}=VALUE`");
            self.restrict(&key, &why, scope);
        }
    }

    fn read_skip_acl(&mut self, keys: &mut Keys) {
        // ZooKeeper takes only `yes`, so any other value leaves the ACLs in force.
        match keys.text("skipACL").as_deref() {
            None | Some("" | "no" | "false") => {}
            Some("yes") => {
                self.options.zoo_cfg.skips_acls = true;
                let membership = if self.options.reconfig == Some(true) {
                    "and reconfigEnabled lets it change the membership"
                } else {
                    "but not the membership unless reconfigEnabled is true"
                };
                self.remarks.push(format!("{SKIPS_ACLS}, {membership}"));
            }
            Some(other) => {
                self.remarks.push(format!("skipACL: ignored; it must be `yes`, not `{other}`"));
            }
        }
    }

    /// Lets the client port accept TLS too, unless a restriction on TLS clients cannot be enforced.
    /// With `secureClientPort`, such a restriction stops the start instead.
    fn read_port_unification(&mut self, keys: &mut Keys) {
        const KEY: &str = "client.portUnification";
        if !keys.text(KEY).is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return;
        }
        let is_for_tls = |restriction: &&Restriction| matches!(restriction.scope, Scope::ClientTls);
        match self.restrictions.iter().find(is_for_tls) {
            Some(Restriction { key, why, .. }) => self.remarks.push(format!(
                "warning: {KEY}: the client port refuses TLS, because {key} cannot be enforced: \
                 {why}. To accept TLS without this protection, pass --ignore-setting {key}"
            )),
            None => self.options.zoo_cfg.unifies_client_port = true,
        }
    }

    fn read_quorum_tls(&mut self, keys: &mut Keys, hosts: Vec<String>) -> Result<(), String> {
        let is_required = keys.boolean("sslQuorum")?.unwrap_or(false);
        let is_unified = keys.boolean("portUnification")?.unwrap_or(false);
        let verifies_hosts = keys.boolean("ssl.quorum.hostnameVerification")?.unwrap_or(true);
        // These keys are read and dropped: members always present certificates, and their names are
        // checked in both directions.
        keys.text("ssl.quorum.clientAuth");
        keys.text("ssl.quorum.clientHostnameVerification");
        let settings = self.read_tls(keys, "ssl.quorum.", Scope::QuorumTls)?;
        let options = &mut self.options;
        // `portUnification` alone turns TLS on too, if there is a certificate for it.
        if is_required || is_unified && settings.key_store.is_some() {
            options.zoo_cfg.quorum_tls = Some(settings);
            options.zoo_cfg.verified_hosts = verifies_hosts.then_some(hosts);
            // Port unification admits servers without TLS, as `--accept-unproven` does. With a
            // secret, that flag would also admit servers that lack the secret, so it is implied
            // only if there is none.
            let is_permissive = is_unified && options.secret_file.is_none();
            fill(&mut options.accept_unproven, is_permissive.then_some(true));
        }
        Ok(())
    }

    fn read_client_tls(&mut self, keys: &mut Keys) -> Result<(), String> {
        let mode = keys.text("ssl.clientAuth").unwrap_or_default();
        let (is_optional, is_ignored) = match &*mode.to_ascii_lowercase() {
            "" | "need" => (false, false),
            "want" => (true, false),
            "none" => (true, true),
            _ => {
                return Err(format!(
                    "ssl.clientAuth must be `need`, `want` or `none`, not `{mode}`"
                ));
            }
        };
        fill(&mut self.options.clients_without_certificate, Some(is_optional));
        self.options.zoo_cfg.ignores_client_certificates = is_ignored;
        // This key is read and dropped: it configures ZooKeeper's clients, not its servers.
        keys.text("ssl.hostnameVerification");
        self.options.zoo_cfg.client_tls = self.read_tls(keys, "ssl.", Scope::ClientTls)?;
        Ok(())
    }

    /// Reads all remaining keys that start with `prefix`.
    fn read_tls(
        &mut self,
        keys: &mut Keys,
        prefix: &str,
        scope: Scope,
    ) -> Result<TlsSettings, String> {
        let key = |name: &str| format!("{prefix}{name}");
        let mut settings = TlsSettings {
            key_store: keys.path(&key("keyStore.location")),
            trust_store: keys.path(&key("trustStore.location")),
            cipher_suites: list(keys, &key("ciphersuites")),
            ..TlsSettings::default()
        };
        // Either key may list the versions of TLS, and `enabledProtocols` takes precedence. The
        // name `TLS` stands for all versions.
        let [enabled, protocol] =
            ["enabledProtocols", "protocol"].map(|name| Some((key(name), list(keys, &key(name))?)));
        if let Some((key, names)) = enabled.or(protocol) {
            let enables = |version| names.iter().any(|name| name == version || name == "TLS");
            match (enables("TLSv1.2"), enables("TLSv1.3")) {
                (false, false) => {
                    self.restrict(&key, "only TLSv1.2 and TLSv1.3 are supported", scope)
                }
                (tls12, tls13) => {
                    for name in &names {
                        if !["", "TLS", "TLSv1.2", "TLSv1.3"].contains(&name.as_str()) {
                            self.remarks
                                .push(format!("warning: {key}: ignoring unsupported {name}"));
                        }
                    }
                    settings.disables_tls12 = !tls12;
                    settings.disables_tls13 = !tls13;
                }
            }
        }
        for name in ["crl", "ocsp"] {
            if keys.boolean(&key(name))? == Some(true) {
                self.restrict(&key(name), "certificates are not checked for revocation", scope);
            }
        }
        // Any other key may restrict access, so it counts as a restriction unless it is known not
        // to.
        for (key, value) in keys.with_prefix(prefix) {
            if !value.is_empty() && !HARMLESS_TLS_KEYS.contains(&&key[prefix.len()..]) {
                self.restrict(&key, "this TLS setting is not supported", scope);
            }
        }
        Ok(settings)
    }

    fn restrict(&mut self, key: &str, why: &str, scope: Scope) {
        self.restrictions.push(Restriction { key: key.to_owned(), why: why.to_owned(), scope });
    }
}

/// Reads a comma-separated list. An empty one counts as absent.
fn list(keys: &mut Keys, key: &str) -> Option<Vec<String>> {
    let text = keys.text(key).filter(|text| !text.is_empty())?;
    Some(text.split(',').map(|name| name.trim().to_owned()).collect())
}

/// Boolean keys, each with the value that restricts access, the reason why that cannot be enforced,
/// and the scope.
const SWITCHES: [(&str, bool, &str, Scope); 6] = [
    ("sessionRequireClientSASLAuth", true, NO_SASL, Scope::Always),
    ("enforce.auth.enabled", true, NO_REQUIRED_AUTH, Scope::Always),
    ("DigestAuthenticationProvider.enabled", false, "`digest` is always enabled", Scope::Always),
    ("quorum.auth.serverRequireSasl", true, NO_QUORUM_SASL, Scope::UnauthenticatedMembers),
    ("quorum.auth.learnerRequireSasl", true, NO_QUORUM_SASL, Scope::UnauthenticatedMembers),
    (
        "ssl.clientHostnameVerification",
        true,
        "host names of clients are not checked",
        Scope::ClientTls,
    ),
];

/// Keys that restrict access, each with the values that do not, the reason why any other cannot be
/// enforced, and the scope.
const CHOICES: [(&str, &[&str], &str, Scope); 4] = [
    ("requireClientAuthScheme", &[], NO_REQUIRED_AUTH, Scope::Always),
    (
        "DigestAuthenticationProvider.digestAlg",
        &["SHA1", "SHA-1"],
        "digests use SHA-1",
        Scope::Always,
    ),
    ("ssl.authProvider", &["x509"], NO_CLASSES, Scope::ClientTls),
    ("authProvider.x509", &[X509_PROVIDER], NO_CLASSES, Scope::ClientTls),
];

/// The other keys that can restrict access, with their scope. One that ends in a dot is a prefix,
/// and the first match counts.
const OTHER_RESTRICTIONS: [(&str, Scope); 12] = [
    ("4lw.commands.whitelist", Scope::Always),
    ("clientPortAddress", Scope::Always),
    ("metricsProvider.httpHost", Scope::Http),
    ("metricsProvider.ssl.", Scope::Http),
    ("quorate.clusterName", Scope::Always),
    ("quorate.secretFile", Scope::Always),
    ("reconfigEnabled", Scope::Always),
    ("secureClientPort", Scope::Always),
    ("secureClientPortAddress", Scope::ClientTls),
    ("ssl.quorum.", Scope::QuorumTls),
    ("ssl.", Scope::ClientTls),
    ("sslQuorum", Scope::Always),
];

/// TLS keys without their prefix that restrict nothing. The type of a store is not needed, because
/// stores are always read as PEM.
pub(super) const HARMLESS_TLS_KEYS: [&str; 8] = [
    "keyStore.type",
    "keyStore.password",
    "keyStore.passwordPath",
    "trustStore.type",
    "trustStore.password",
    "trustStore.passwordPath",
    "handshakeDetectionTimeoutMillis",
    "sslProvider",
];

const SKIPS_ACLS: &str = "warning: skipACL lets every ZooKeeper client read and change all znodes \
    outside /quorate";
const NO_SASL: &str = "SASL is not supported; require client certificates with secureClientPort \
    and no clientPort instead";
const NO_REQUIRED_AUTH: &str = "clients can open a session without authenticating; require client \
    certificates with secureClientPort and no clientPort instead";
const NO_QUORUM_SASL: &str = "SASL is not supported; authenticate the servers with --secret-file \
    or sslQuorum instead, without accepting unproven ones";
const NO_CLASSES: &str = "custom Java classes cannot be loaded";
const X509_PROVIDER: &str = "org.apache.zookeeper.server.auth.X509AuthenticationProvider";
