//! The typed configuration of a server. Flags, environment variables and `zoo.cfg` all fill it.
//!
//! The options use ZooKeeper's words: an *ensemble* is a cluster, and an *observer* is a learner.
//! Each parser below takes the name under which the value was given, for its error.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Arg, Args, Command, builder::TypedValueParser, error::ErrorKind, parser::ValueSource};
use quorate::{ClusterId, NodeId, tcp::parse_peers, tree::DigestId, zookeeper::Word};

use super::{numbered, values};

/// The options of a server. `None` stands for the default.
#[derive(Args, Default, Debug)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Id of this server, 1 or more [zoo.cfg: the file myid]
    #[arg(long, env = "QUORATE_ID", value_name = "N", value_parser = Named(id))]
    #[arg(help_heading = SERVER)]
    pub(crate) id: Option<NodeId>,
    /// Data directory [zoo.cfg: dataDir, plus /quorate]
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR", help_heading = SERVER)]
    pub(crate) data: Option<PathBuf>,
    /// Address to listen on for ZooKeeper clients; the host * means all IPv4 and IPv6 addresses
    #[arg(long, env = "QUORATE_CLIENT", value_name = "HOST:PORT", value_parser = Named(address))]
    #[arg(help_heading = SERVER)]
    pub(crate) client: Option<ListenAddress>,
    /// Allow a new, empty cluster although the data directory holds ZooKeeper's data [default: no]
    #[arg(long, env = "QUORATE_BOOTSTRAP_EMPTY", value_name = "yes|no", help_heading = SERVER)]
    #[arg(value_parser = Named(values::yes), num_args = 0..=1, default_missing_value = "yes")]
    pub(crate) bootstrap_empty: Option<bool>,
    /// Vote although the last write to the log was damaged, and may be lost. Use it for one start,
    /// if the server asks for it [default: no]
    #[arg(long, env = "QUORATE_ACCEPT_CUT_TAIL", value_name = "yes|no", help_heading = SERVER)]
    #[arg(value_parser = Named(values::yes), num_args = 0..=1, default_missing_value = "yes")]
    pub(crate) accept_cut_tail: Option<bool>,

    /// Name of the ensemble; give each environment its own [default: zookeeper]
    #[arg(long, env = "QUORATE_CLUSTER_NAME", value_name = "NAME", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(cluster_name))]
    pub(crate) cluster_name: Option<String>,
    /// Address to listen on for other servers, and for the other `quorate` commands
    #[arg(long, env = "QUORATE_PEER", value_name = "HOST:PORT", value_parser = Named(address))]
    #[arg(help_heading = ENSEMBLE)]
    pub(crate) peer: Option<ListenAddress>,
    /// Peer addresses of all voting servers, including this one [default: this server only]
    #[arg(long, env = "QUORATE_PEERS", value_name = "ID=HOST:PORT,..", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(addresses))]
    pub(crate) peers: Option<Addresses>,
    /// Peer addresses of the servers that replicate without voting
    #[arg(long, env = "QUORATE_OBSERVERS", value_name = "ID=HOST:PORT,..", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(addresses))]
    pub(crate) observers: Option<Addresses>,
    /// Peer addresses of a running cluster to join, instead of bootstrapping one
    #[arg(long, env = "QUORATE_JOIN", value_name = "ID=HOST:PORT,..", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(addresses))]
    pub(crate) join: Option<Addresses>,
    /// Client addresses of all servers, to publish in /zookeeper/config
    #[arg(long, env = "QUORATE_CLIENTS", value_name = "ID=HOST:PORT,..", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(addresses))]
    pub(crate) clients: Option<Addresses>,
    /// For tests: empty servers start a cluster without `quorate init` [default: no]
    #[arg(long, env = "QUORATE_FOUND_AT_ONCE", value_name = "yes|no", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(values::yes))]
    pub(crate) found_at_once: Option<bool>,
    /// Accept ZooKeeper's `reconfig` from clients that have the permission [default: yes, but with
    /// skipACL only from the superuser]
    #[arg(long, env = "QUORATE_RECONFIG", value_name = "yes|no", help_heading = ENSEMBLE)]
    #[arg(value_parser = Named(values::yes))]
    pub(crate) reconfig: Option<bool>,

    // This is ZooKeeper's `tickTime`. The "ticks" of the next two options are multiples of it.
    /// Unit of the default session timeouts; it does not affect elections [default: 2000]
    #[arg(long, env = "QUORATE_TICK_MS", value_name = "MS", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::duration))]
    pub(crate) tick_ms: Option<Duration>,
    /// Minimum session timeout, at least 1 s [default: 2 ticks]
    #[arg(long, env = "QUORATE_SESSION_MIN_MS", value_name = "MS", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::duration))]
    pub(crate) session_min_ms: Option<Duration>,
    /// Maximum session timeout, at most one day [default: 20 ticks]
    #[arg(long, env = "QUORATE_SESSION_MAX_MS", value_name = "MS", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::duration))]
    pub(crate) session_max_ms: Option<Duration>,
    /// Time for which a container znode outlives its last child [default: 60000]
    #[arg(long, env = "QUORATE_CONTAINER_INTERVAL_MS", value_name = "MS", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::duration))]
    pub(crate) container_interval_ms: Option<Duration>,
    /// Maximum size of a packet and of a znode's data [default: 1048575]
    #[arg(long, env = "QUORATE_JUTE_MAXBUFFER", value_name = "BYTES", help_heading = LIMITS)]
    #[arg(value_parser = Named(packet_bytes))]
    pub(crate) jute_maxbuffer: Option<usize>,
    /// Reject writes that exceed a hard quota [default: yes]
    #[arg(long, env = "QUORATE_ENFORCE_QUOTA", value_name = "yes|no", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::yes))]
    pub(crate) enforce_quota: Option<bool>,
    /// Maximum number of client connections [default: 12000]
    #[arg(long, env = "QUORATE_CONNECTIONS", value_name = "N", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::number::<usize>))]
    pub(crate) connections: Option<usize>,
    /// Maximum number of client connections from one IP address [default: 10000]
    #[arg(long, env = "QUORATE_CONNECTIONS_OF_ADDRESS", value_name = "N", help_heading = LIMITS)]
    #[arg(value_parser = Named(values::number::<usize>))]
    pub(crate) connections_of_address: Option<usize>,

    /// Let a client port beyond loopback admit clients without a certificate. Anyone who reaches it
    /// can then do all that ACLs leave open [default: no] [zoo.cfg: quorate.allowAnonymousClients]
    #[arg(long, env = "QUORATE_ALLOW_ANONYMOUS_CLIENTS", value_name = "yes|no")]
    #[arg(value_parser = Named(values::yes), num_args = 0..=1, default_missing_value = "yes")]
    #[arg(help_heading = SECURITY)]
    pub(crate) allow_anonymous_clients: Option<bool>,
    // Four-letter words are ZooKeeper's monitoring commands on the client port.
    /// Enabled four-letter words, such as srvr,mntr [default: all but dump, wchc and wchp]
    #[arg(long, env = "QUORATE_WORDS", value_name = "WORD,..", help_heading = SECURITY)]
    #[arg(value_parser = Named(words))]
    pub(crate) words: Option<BTreeSet<Word>>,
    /// Superuser, with the Base64 of the SHA-1 of USER:PASSWORD
    #[arg(long, env = "QUORATE_SUPER_DIGEST", value_name = "USER:BASE64", help_heading = SECURITY)]
    #[arg(value_parser = Named(super_digest), hide_env_values = true)]
    pub(crate) super_digest: Option<SuperDigest>,
    /// File with the secret with which the servers authenticate each other
    #[arg(long, env = "QUORATE_SECRET_FILE", value_name = "FILE", help_heading = SECURITY)]
    pub(crate) secret_file: Option<PathBuf>,
    /// Files with further secrets of servers, which are accepted during a rotation
    #[arg(long, env = "QUORATE_ACCEPT_SECRET_FILE", value_name = "FILE,..")]
    #[arg(value_parser = Named(files), help_heading = SECURITY)]
    pub(crate) accept_secret_file: Option<Files>,
    /// Files with secrets that are accepted from remote clients, but not from servers
    #[arg(long, env = "QUORATE_CLIENT_SECRET_FILE", value_name = "FILE,..")]
    #[arg(value_parser = Named(files), help_heading = SECURITY)]
    pub(crate) client_secret_file: Option<Files>,
    // A rolling restart that introduces a secret or TLS needs this option, until all servers have
    // the secret or a certificate.
    /// Also accept servers without credentials, while a running cluster gets them [default: no]
    #[arg(long, env = "QUORATE_ACCEPT_UNPROVEN", value_name = "yes|no", help_heading = SECURITY)]
    #[arg(value_parser = Named(values::yes))]
    pub(crate) accept_unproven: Option<bool>,
    /// Certificate of this server and any intermediate certificates, in PEM format
    #[arg(long, env = "QUORATE_CERTIFICATE", value_name = "FILE", help_heading = SECURITY)]
    pub(crate) certificate: Option<PathBuf>,
    /// Unencrypted private key for --certificate, in PEM format
    #[arg(long, env = "QUORATE_KEY", value_name = "FILE", help_heading = SECURITY)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) key: Option<PathBuf>,
    /// Trusted CA certificates, in PEM format
    #[arg(long, env = "QUORATE_AUTHORITIES", value_name = "FILE", help_heading = SECURITY)]
    pub(crate) authorities: Option<PathBuf>,
    /// Use TLS between servers; `no` keeps --certificate for clients [default: yes with
    /// --certificate]
    #[arg(long, env = "QUORATE_MEMBER_TLS", value_name = "yes|no", help_heading = SECURITY)]
    #[arg(value_parser = Named(values::yes))]
    pub(crate) member_tls: Option<bool>,
    /// Address to listen on for ZooKeeper clients that use TLS; --client is then optional
    #[arg(long, env = "QUORATE_SECURE_CLIENT", value_name = "HOST:PORT", help_heading = SECURITY)]
    #[arg(value_parser = Named(address))]
    pub(crate) secure_client: Option<ListenAddress>,
    /// Accept TLS clients that present no certificate [default: no]
    #[arg(long, env = "QUORATE_CLIENTS_WITHOUT_CERTIFICATE", value_name = "yes|no")]
    #[arg(value_parser = Named(values::yes), help_heading = SECURITY)]
    pub(crate) clients_without_certificate: Option<bool>,

    #[arg(skip)]
    pub(crate) zoo_cfg: ZooCfgSettings,
}

/// The settings that have no flag.
#[derive(Default, Debug)]
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "most of them concern TLS"))]
pub(crate) struct ZooCfgSettings {
    /// The path of `zoo.cfg`.
    pub(crate) file: Option<PathBuf>,
    /// The `dynamicConfigFile`, which has the `server.N` lines.
    pub(crate) dynamic_file: Option<PathBuf>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) data_log_dir: Option<PathBuf>,
    /// The `ssl.*` keys.
    pub(crate) client_tls: TlsSettings,
    /// Whether `ssl.clientAuth` is `none`.
    pub(crate) ignores_client_certificates: bool,
    /// Whether `client.portUnification` is set, with which one port accepts both plaintext and TLS.
    pub(crate) unifies_client_port: bool,
    /// Whether `skipACL` is set, which turns off the ACL checks of ZooKeeper clients.
    pub(crate) skips_acls: bool,
    /// Whether this server's own `server.N` line has a host such as `0.0.0.0`. The server then does
    /// not know the name by which its peers list it, and cannot check that its certificate has
    /// that name.
    pub(crate) has_wildcard_host: bool,
    /// The `ssl.quorum.*` keys, if `sslQuorum` or `portUnification` puts them to use.
    pub(crate) quorum_tls: Option<TlsSettings>,
    /// The hosts of the `server.N` lines, or `None` without `ssl.quorum.hostnameVerification`.
    pub(crate) verified_hosts: Option<Vec<String>>,
}

/// The TLS keys of `zoo.cfg` that share a prefix.
#[derive(Default, Debug)]
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "there is no TLS"))]
pub(crate) struct TlsSettings {
    pub(crate) key_store: Option<PathBuf>,
    pub(crate) trust_store: Option<PathBuf>,
    pub(crate) disables_tls12: bool,
    pub(crate) disables_tls13: bool,
    pub(crate) cipher_suites: Option<Vec<String>>,
}

/// An address to listen on, with the name of the flag, variable or key that has set it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ListenAddress {
    pub(crate) name: String,
    pub(crate) value: String,
}

/// The superuser, as it was given and as an identity.
#[derive(Clone, Debug)]
pub(crate) struct SuperDigest {
    pub(crate) text: String,
    pub(crate) id: DigestId,
}

/// The `HOST:PORT` of each server.
pub(crate) type Addresses = BTreeMap<NodeId, String>;
/// A list that is given as one value. The alias hides the `Vec` from clap, which would otherwise
/// expect the option to be repeated.
type Files = Vec<PathBuf>;

impl Options {
    pub(crate) fn id(&self) -> Result<NodeId, String> {
        self.id.ok_or_else(|| "--id is missing: give each server its own number".to_owned())
    }

    pub(crate) fn cluster_name(&self) -> &str {
        self.cluster_name.as_deref().unwrap_or(super::CLUSTER)
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId::named(self.cluster_name())
    }

    pub(crate) fn data(&self) -> Result<&Path, String> {
        self.data.as_deref().ok_or_else(|| "--data is missing: name a data directory".to_owned())
    }

    /// Returns the voters. Without `--peers` and `--join`, that is this server if it has a peer
    /// address, so that others can join it.
    pub(crate) fn voters(&self) -> Addresses {
        match (&self.peers, &self.join, self.id.zip(self.peer.as_ref())) {
            (Some(peers), ..) => peers.clone(),
            (None, None, Some((id, peer))) => Addresses::from([(id, peer.value.clone())]),
            _ => Addresses::new(),
        }
    }

    /// Returns the peer addresses of all configured servers.
    pub(crate) fn servers(&self) -> Addresses {
        let mut all = self.voters();
        all.extend(
            self.observers
                .iter()
                .chain(&self.join)
                .flatten()
                .map(|(id, address)| (*id, address.clone())),
        );
        all
    }

    pub(crate) fn has_other_servers(&self) -> bool {
        self.servers().keys().any(|id| Some(*id) != self.id)
    }

    /// Returns whether the member `id` belongs to an observer. A server that has lost its store
    /// runs a member with another id than its number, so equal ids are not required.
    pub(crate) fn is_observer(&self, id: NodeId) -> bool {
        self.observers.iter().flatten().any(|(observer, _)| numbered::is_same_server(*observer, id))
    }
}

impl ListenAddress {
    /// Returns the name of the option and the address, as `listen` takes them.
    pub(crate) fn parts(&self) -> (&str, &str) {
        (&self.name, &self.value)
    }
}

/// A value parser whose errors name the flag or the environment variable that the user has set.
#[derive(Clone)]
pub(crate) struct Named<T>(pub(crate) fn(&str, &str) -> Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Named<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        self.parse_ref_(command, arg, value, ValueSource::CommandLine)
    }

    /// clap calls this variant, which also tells where the value comes from.
    fn parse_ref_(
        &self,
        _: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<T, clap::Error> {
        let name = match arg.and_then(Arg::get_env) {
            Some(variable) if source == ValueSource::EnvVariable => {
                variable.to_string_lossy().into_owned()
            }
            _ => format!("--{}", arg.and_then(Arg::get_long).unwrap_or_default()),
        };
        let text = value.to_str().ok_or_else(|| format!("{name} must be UTF-8 text"));
        let parsed = text.and_then(|text| self.0(&name, text));
        parsed.map_err(|why| clap::Error::raw(ErrorKind::ValueValidation, why + "\n"))
    }
}

pub(crate) fn id(name: &str, text: &str) -> Result<NodeId, String> {
    NodeId::new(values::number(name, text)?).ok_or_else(|| {
        format!("invalid id {text}: a valid {name} is 1 or more, below 2^62, and unique")
    })
}

/// Parses a name that can also be part of the DNS name in a certificate.
pub(crate) fn cluster_name(name: &str, text: &str) -> Result<String, String> {
    if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c)) {
        return Err(format!("{name} must consist of letters, digits, `-` and `.`, not `{text}`"));
    }
    Ok(text.to_owned())
}

pub(crate) fn address(name: &str, text: &str) -> Result<ListenAddress, String> {
    Ok(ListenAddress { name: name.to_owned(), value: values::address(name, text)?.to_owned() })
}

pub(crate) fn packet_bytes(name: &str, text: &str) -> Result<usize, String> {
    match values::size(name, text)? {
        bytes @ ..=PACKET_BYTES_MAX => Ok(bytes),
        bytes => Err(format!("{name} must be at most {PACKET_BYTES_MAX} bytes, not {bytes}")),
    }
}

pub(crate) fn super_digest(name: &str, text: &str) -> Result<SuperDigest, String> {
    let (user, hash) =
        text.split_once(':').ok_or_else(|| format!("{name} must have the form USER:BASE64"))?;
    let id = DigestId::new(user, hash).map_err(|error| format!("{name}: {error}"))?;
    Ok(SuperDigest { text: text.to_owned(), id })
}

fn addresses(name: &str, text: &str) -> Result<Addresses, String> {
    parse_peers(text).map_err(|error| format!("{name}: {error}"))
}

fn files(name: &str, text: &str) -> Result<Files, String> {
    if text.is_empty() {
        return Err(format!("{name} must name at least one file"));
    }
    Ok(text.split(',').map(|part| part.trim().into()).collect())
}

fn words(name: &str, text: &str) -> Result<BTreeSet<Word>, String> {
    let mut words = BTreeSet::new();
    for word in text.split([',', ';', ' ']) {
        let unknown = || format!("{name}: no word is `{word}`; use words such as srvr");
        // `Word::list` expands `*` to all words.
        words.extend(Word::list(word).ok_or_else(unknown)?);
    }
    Ok(words)
}

/// The highest value of `Limits::payload_bytes_max`.
pub(crate) const PACKET_BYTES_MAX: usize = 64 << 20;

// The headings under which `--help` lists the options.
const SERVER: &str = "Server";
const ENSEMBLE: &str = "Ensemble";
const LIMITS: &str = "Sessions and limits";
const SECURITY: &str = "Security";
