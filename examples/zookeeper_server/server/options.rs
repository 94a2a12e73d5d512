//! Parses the command line, and starts the member that it describes.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use quorate::{
    ClusterId, Config, ConfigBuilder, NodeId,
    driver::{self, Driver, Host, Inbox, MemoryNetwork},
    tcp::{TcpError, TcpTransport},
    wal::OsFs,
    zookeeper::{ListenerOptions, ServerAddress, Word},
};

use super::{
    Failure, arguments,
    listen::{listen, look_up},
    log::Log,
    peers::Peers,
    values,
};

/// The parsed command line.
pub(crate) struct Options<'a> {
    pub(crate) values: BTreeMap<&'a str, &'a str>,
    pub(crate) log: Log,
}

/// The way in which the member is started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Start {
    AsConfigured,
    /// It joins a cluster, even if the options make it a founder.
    Joining,
}

impl<'a> Options<'a> {
    pub(crate) fn of(arguments: &'a [String]) -> Result<Self, Failure> {
        Ok(Self { values: arguments::options(arguments, &super::usage())?, log: Log::new() })
    }

    pub(crate) fn need(&self, name: &str) -> Result<&'a str, Failure> {
        self.values.get(name).copied().ok_or_else(|| format!("{name} is missing: {USAGE}").into())
    }

    /// Returns the listen address in the required option `name`.
    pub(crate) fn address(&self, name: &str) -> Result<&'a str, Failure> {
        Ok(values::address(name, self.need(name)?)?)
    }

    pub(crate) fn id(&self) -> Result<NodeId, Failure> {
        let id = self.need("--id")?;
        let id = NodeId::new(arguments::number("--id", id)?);
        Ok(id.ok_or("invalid id 0: a valid --id is 1 or more, and unique in the cluster")?)
    }

    pub(crate) fn ms(&self, name: &str, default: u64) -> Result<Duration, Failure> {
        let given = self.values.get(name).map(|it| values::duration(name, it));
        Ok(given.unwrap_or(Ok(Duration::from_millis(default)))?)
    }

    pub(crate) fn yes(&self, name: &str, default: bool) -> Result<bool, Failure> {
        let given = self.values.get(name).map(|it| values::yes(name, it));
        Ok(given.unwrap_or(Ok(default))?)
    }

    /// Starts the member. A server without a peer address has no TCP transport.
    pub(crate) fn start(
        &self,
        start: Start,
        stop: &AtomicBool,
    ) -> Result<(Driver, Option<Peers>), Failure> {
        let (id, cluster) = (self.id()?, ClusterId::named("zookeeper"));
        let (mut peers, members, inbox) = (self.peers()?, self.addresses("--join")?, Inbox::new());
        let founders = if peers.is_empty() { vec![id] } else { peers.keys().copied().collect() };
        let joining = self.configure(Config::joining(cluster, id))?;
        let config = match start == Start::AsConfigured && members.is_empty() {
            true => self.configure(Config::founding(cluster, id, founders))?,
            false => joining.clone(),
        };
        peers.extend(members);
        let data = self.need("--data")?.as_ref();
        if peers.is_empty() {
            let line = MemoryNetwork::new().connect(id, inbox.clone());
            return Ok((Driver::spawn(Host::open(config, data, line, inbox)?)?, None));
        }
        let trust = self.trust()?;
        let bind = |found: &[_]| {
            let (inbox, trust) = (inbox.clone(), trust.clone());
            TcpTransport::bind_with(id, cluster, found, inbox, trust).map_err(|error| match error {
                TcpError::Listen { source } => source,
                other => io::Error::other(other),
            })
        };
        let transport = listen(("--peer", self.address("--peer")?), stop, look_up, bind)?;
        peers.remove(&id);
        for (peer, address) in &peers {
            transport.connect(*peer, address)?;
        }
        let others = Peers::new(transport.handle(), id, peers.into_iter());
        let (log, mut restored) = driver::Log::open(Arc::new(OsFs), data, cluster, id)?;
        if start == Start::Joining {
            restored.abandon_bootstrap();
        }
        // A server that has joined a restored cluster is still listed as a founder.
        let is_listed = self.values.contains_key("--peers");
        let config = if is_listed && restored.is_joiner() { joining } else { config };
        Ok((Driver::spawn(Host::new(config, log, restored, transport, inbox)?)?, Some(others)))
    }

    fn configure(&self, config: ConfigBuilder) -> Result<Config, Failure> {
        // A server without a peer address cannot have had other members.
        let alone = !self.values.contains_key("--peer");
        let at_once = alone || self.yes("--found-at-once", false)?;
        let configured = self.addresses("--peers")?;
        let config = config.configured_voters(configured.len());
        let config = config.configured_members(configured.into_keys());
        let config = config.logger(self.log.logger.clone());
        Ok(config.limits(self.limits()?).found_at_once(at_once).build()?)
    }

    pub(crate) fn listener(&self) -> Result<ListenerOptions, Failure> {
        let mut options = ListenerOptions::default();
        let connection = &mut options.connection;
        let tick = self.ms("--tick-ms", 2_000)?;
        let ticks = |count| tick.saturating_mul(count).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let session = |name, default: Duration| self.ms(name, default.as_millis() as u64);
        connection.timeout_min = session("--session-min-ms", ticks(2))?;
        connection.timeout_max = session("--session-max-ms", ticks(20))?;
        connection.super_digest = self.values.get("--super-digest").map(|it| (*it).to_owned());
        connection.packet_bytes_max = self.packet_bytes()?;
        let clients = self.addresses("--clients")?;
        for (id, peer) in self.peers()? {
            let mut address = ServerAddress::new(peer);
            address.client = clients.get(&id).cloned();
            options.servers.insert(id, address);
        }
        if let Some(max) = self.values.get("--connections-of-address") {
            options.connections_of_address_max =
                arguments::number("--connections-of-address", max)?;
        }
        if let Some(max) = self.values.get("--connections") {
            options.connections_max = arguments::number("--connections", max)?;
        }
        options.drain_max = DRAIN_MAX;
        #[cfg(feature = "tls")]
        {
            options.secure = self.secure_port()?;
        }
        options.data_dir = Some(std::path::absolute(self.need("--data")?)?);
        if let Some(words) = self.values.get("--words") {
            let words = words.split([',', ';', ' ']);
            let unknown = |it: &str| format!("--words: no word is `{it}`; use words such as srvr");
            let known = words.map(|it| Word::list(it).ok_or_else(|| unknown(it)));
            options.words = known.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        }
        Ok(options)
    }
}

pub(super) const USAGE: &str = "zookeeper_server --id N --client HOST:PORT --data DIR \
    [--peer HOST:PORT [--peers 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT] [--clients 1=HOST:PORT,..]] \
    [--peer HOST:PORT --join 1=HOST:PORT,..] \
    [--super-digest USER:BASE64] [--tick-ms N] \
    [--session-min-ms N] [--session-max-ms N] [--container-interval-ms N] [--words WORD,..] \
    [--connections N] [--connections-of-address N] [--jute-maxbuffer BYTES] \
    [--enforce-quota yes|no] [--found-at-once yes|no]";
/// Long enough for a slow disk, and within the stop timeout of service managers.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The shortest session timeout that the cluster grants. It does not depend on `--tick-ms`, because
/// it must be the same on all members, while `--tick-ms` may differ.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_secs(1);
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
