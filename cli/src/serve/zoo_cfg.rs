//! Translates `zoo.cfg` into server options. Each key is either applied or reported in a remark.

use std::{collections::BTreeMap, path::Path};

use super::{Failure, properties};

/// A translated `zoo.cfg`.
#[derive(Debug, Default)]
pub(super) struct ZooCfg {
    /// Server options, each followed by its value.
    pub(super) options: Vec<String>,
    /// Messages for the operator about the remaining keys.
    pub(super) remarks: Vec<String>,
}

/// A `server.N` line.
#[derive(Debug)]
struct Server {
    host: String,
    peer_port: u16,
    client: Option<String>,
}

impl ZooCfg {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let named = |why: String| Failure::usage(format!("{}: {why}", file.display()));
        let mut lines = properties::read(file)?;
        if let Some((_, dynamic)) = lines.iter().find(|(name, _)| name == "dynamicConfigFile") {
            lines.extend(properties::read(Path::new(dynamic))?);
        }
        let data = lines.iter().rfind(|(name, _)| name == "dataDir").map(|it| it.1.clone());
        let data = data.ok_or_else(|| named("dataDir is missing".to_owned()))?;
        let id_file = Path::new(&data).join("myid");
        let id = match std::fs::read(&id_file) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).trim().parse().ok(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(named(format!("cannot read {}: {error}", id_file.display()))),
        };
        Self::of(&lines, &data, id).map_err(|why| {
            let id_file = id_file.display();
            named(why.unwrap_or_else(|| format!("{id_file} must contain the id of this server")))
        })
    }

    /// Translates the lines. Fails with `None` if there are `server.N` lines but `id` is missing.
    fn of(lines: &[(String, String)], data: &str, id: Option<u64>) -> Result<Self, Option<String>> {
        let (mut cfg, mut servers, mut unused) = (Self::default(), BTreeMap::new(), Vec::new());
        let (mut port, mut secure_port) = (None, None);
        let (mut address, mut secure_address) = (ANY, ANY);
        let mut on_all = false;
        for (name, value) in lines {
            match &**name {
                "dataDir" | "dynamicConfigFile" => {}
                "clientPort" => port = Some(value),
                "clientPortAddress" => address = value,
                "secureClientPort" => secure_port = Some(value),
                "secureClientPortAddress" => secure_address = value,
                "quorumListenOnAllIPs" => on_all = value == "true",
                // 0 means unlimited.
                "maxClientCnxns" | "maxCnxns" if value == "0" => {}
                "ssl.clientAuth" => {
                    cfg.set(
                        "--clients-without-certificate",
                        if value == "need" { "no" } else { "yes" },
                    );
                }
                "ssl.keyStore.location" if value.ends_with(".pem") => {
                    cfg.set("--certificate", value);
                    cfg.set("--key", value);
                }
                "ssl.trustStore.location" if value.ends_with(".pem") => {
                    cfg.set("--authorities", value);
                }
                name if name.starts_with("server.") => {
                    let id = name["server.".len()..].parse::<u64>().ok().filter(|it| *it > 0);
                    let wrong = || Some(format!("{name}={value}: N in server.N must be 1 or more"));
                    servers.insert(id.ok_or_else(wrong)?, server(name, value)?);
                }
                name => match MAPPED_KEYS.iter().find(|it| it.0 == name) {
                    Some((_, option)) => cfg.set(option, value),
                    None => cfg.remark(name, &mut unused),
                },
            }
        }
        let id = if servers.is_empty() { id.unwrap_or(1) } else { id.ok_or(None)? };
        cfg.set("--id", &id.to_string());
        // Use a subdirectory, so that ZooKeeper's own files are left untouched.
        cfg.set("--data", &format!("{}/quorate", data.trim_end_matches('/')));
        let own = servers.get(&id);
        match (port, own.and_then(|it| it.client.clone())) {
            (Some(port), _) => cfg.set("--client", &format!("{address}:{port}")),
            (None, Some(client)) => cfg.set("--client", &client),
            (None, None) => return Err(Some("clientPort is missing".to_owned())),
        }
        if let Some(port) = secure_port {
            cfg.set("--secure-client", &format!("{secure_address}:{port}"));
        }
        if !servers.is_empty() {
            let own =
                own.ok_or_else(|| Some(format!("myid is {id}, but there is no server.{id}")))?;
            let host = if on_all { ANY } else { &own.host };
            cfg.set("--peer", &format!("{host}:{}", own.peer_port));
            cfg.set("--peers", &list(&servers, |it| Some(format!("{}:{}", it.host, it.peer_port))));
            if servers.values().all(|it| it.client.is_some()) {
                cfg.set("--clients", &list(&servers, |it| it.client.clone()));
            }
        }
        if servers.is_empty() {
            cfg.remarks.push(format!("no server.{id}: {NO_PEER_PORT}"));
        }
        if !unused.is_empty() {
            cfg.remarks.push(format!("not needed here: {}", unused.join(", ")));
        }
        Ok(cfg)
    }

    fn set(&mut self, option: &str, value: &str) {
        self.options.extend([option.to_owned(), value.to_owned()]);
    }

    fn remark(&mut self, name: &str, unused: &mut Vec<String>) {
        let matches = |it: &&(&str, &str)| match it.0.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == it.0,
        };
        match IGNORED_KEYS.iter().find(matches) {
            Some((_, "")) => unused.push(name.to_owned()),
            Some((_, what)) => self.remarks.push(format!("{name}: {what}")),
            None => self.remarks.push(format!("ignoring unknown key {name}")),
        }
    }
}

/// The remark for a server without a peer address.
const NO_PEER_PORT: &str = "ZooKeeper clients are served, but `quorate status` and the other \
    commands need a peer port; add `server.1=127.0.0.1:2888:3888` to open one";

/// Parses `HOST:PORT:PORT[:participant][;[HOST:]PORT]`.
fn server(name: &str, value: &str) -> Result<Server, Option<String>> {
    let wrong = |why: &str| Some(format!("{name}={value}: {why}"));
    if value.contains('|') {
        return Err(wrong("multiple addresses per server are not supported"));
    }
    let (peers, client) = value.split_once(';').map_or((value, None), |it| (it.0, Some(it.1)));
    let (peers, role) = match peers.rsplit_once(':') {
        Some((rest, role)) if role.parse::<u16>().is_err() => (rest, role),
        _ => (peers, "participant"),
    };
    if role != "participant" {
        return Err(wrong("an observer must join an existing cluster: start it with --join"));
    }
    let form = || wrong("must have the form HOST:PORT:PORT");
    let (rest, _election) = peers.rsplit_once(':').ok_or_else(form)?;
    let (host, port) = rest.rsplit_once(':').ok_or_else(form)?;
    let peer_port = port.parse().map_err(|_| form())?;
    let client = client.map(|it| match it.rsplit_once(':') {
        Some((address, port)) if address != ANY => format!("{address}:{port}"),
        Some((_, port)) => format!("{host}:{port}"),
        None => format!("{host}:{it}"),
    });
    Ok(Server { host: host.to_owned(), peer_port, client })
}

fn list(servers: &BTreeMap<u64, Server>, of: impl Fn(&Server) -> Option<String>) -> String {
    let each = servers.iter().filter_map(|(id, it)| Some(format!("{id}={}", of(it)?)));
    each.collect::<Vec<_>>().join(",")
}

const ANY: &str = "0.0.0.0";
/// Keys that map directly to a server option.
const MAPPED_KEYS: &[(&str, &str)] = &[
    ("tickTime", "--tick-ms"),
    ("minSessionTimeout", "--session-min-ms"),
    ("maxSessionTimeout", "--session-max-ms"),
    ("maxClientCnxns", "--connections-of-address"),
    ("maxCnxns", "--connections"),
    ("jute.maxbuffer", "--jute-maxbuffer"),
    ("enforceQuota", "--enforce-quota"),
    ("4lw.commands.whitelist", "--words"),
    ("DigestAuthenticationProvider.superDigest", "--super-digest"),
];
/// Ignored keys, each with an explanation. It is empty for keys that need no replacement.
const IGNORED_KEYS: &[(&str, &str)] = &[
    ("initLimit", ""),
    ("syncLimit", ""),
    ("connectToLearnerMasterLimit", ""),
    ("cnxTimeout", ""),
    ("electionAlg", ""),
    ("leaderServes", ""),
    ("standaloneEnabled", ""),
    ("reconfigEnabled", ""),
    ("snapCount", ""),
    ("preAllocSize", ""),
    ("commitLogCount", ""),
    ("globalOutstandingLimit", ""),
    ("extendedTypesEnabled", ""),
    ("autopurge.*", ""),
    ("fsync.*", ""),
    ("snapshot.*", ""),
    ("peerType", ""),
    ("dataLogDir", "ignored; the log and snapshots share one directory under dataDir"),
    ("admin.*", "ignored; there is no AdminServer, so use the four-letter words"),
    ("metricsProvider.*", "ignored; `mntr` reports metrics under ZooKeeper's names"),
    ("skipACL", "ignored; ACLs are always enforced"),
    ("forceSync", "ignored; every write is synced"),
    ("authProvider.*", "ignored; the supported schemes are `digest`, `ip` and `x509`"),
    ("group.*", "ignored; each server has one vote, and there are no groups"),
    ("weight.*", "ignored; each server has one vote"),
    ("sslQuorum", "ignored; members authenticate with --secret-file or --certificate"),
    ("ssl.quorum.*", "ignored; members authenticate with --secret-file or --certificate"),
    ("quorum.auth.*", "ignored; members authenticate with --secret-file or --certificate"),
    ("ssl.*", "ignored; pass PEM files with --certificate, --key and --authorities"),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn cfg(text: &str, id: Option<u64>) -> Result<ZooCfg, Option<String>> {
        let lines = text.lines().filter_map(|it| it.split_once('='));
        let lines: Vec<_> = lines.map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        ZooCfg::of(&lines, "/var/lib/zookeeper/", id)
    }

    #[test]
    fn one_server_needs_no_number() {
        let found = cfg("tickTime=2000\ninitLimit=10\nsyncLimit=5\nclientPort=2181", None);
        let found = found.expect("it is Debian's");
        let options = found.options.join(" ");
        assert_eq!(
            options,
            "--tick-ms 2000 --id 1 --data /var/lib/zookeeper/quorate --client 0.0.0.0:2181"
        );
        let alone = format!("no server.1: {NO_PEER_PORT}");
        assert_eq!(found.remarks, [&alone, "not needed here: initLimit, syncLimit"]);
    }

    #[test]
    fn an_ensemble_is_one_with_and_without_ports_for_clients() {
        let text = "clientPort=2181\nserver.1=a:2888:3888\nserver.2=b:2888:3888:participant";
        let found = cfg(text, Some(2)).expect("both forms are right").options.join(" ");
        assert!(found.ends_with("--peer b:2888 --peers 1=a:2888,2=b:2888"), "{found}");
        let text = "server.1=a:2888:3888;2181\nserver.2=[::1]:2888:3888;0.0.0.0:2182";
        let found = cfg(text, Some(2)).expect("both forms are right").options.join(" ");
        assert!(found.contains("--client [::1]:2182 --peer [::1]:2888"), "{found}");
        assert!(found.ends_with("--clients 1=a:2181,2=[::1]:2182"), "{found}");
    }

    #[test]
    fn what_is_wrong_or_unknown_is_named() {
        let several = "clientPort=2181\nserver.1=a:2888:3888";
        assert!(matches!(cfg(several, None), Err(None)), "it needs its number");
        let refused = |text: &str| match cfg(text, Some(1)) {
            Err(Some(why)) => why,
            other => panic!("{text}: {other:?}"),
        };
        assert!(refused("clientPort=1\nserver.1=a:2888:3888:observer").contains("--join"));
        assert!(refused("clientPort=1\nserver.1=a").contains("HOST:PORT:PORT"));
        assert!(refused("clientPort=1\nserver.2=a:1:2").contains("no server.1"));
        assert!(refused("tickTime=1").contains("clientPort"));
        let found = cfg("clientPort=2181\nfoo=1\ndataLogDir=/log", None).expect("it serves");
        assert_eq!(found.remarks.len(), 3, "{:?}", found.remarks);
    }
}
