//! Starts the member that the [`Supervisor`] of a server chooses (docs/design/identity.md, "Servers
//! that lose their store").

use std::{
    hash::{BuildHasher as _, RandomState},
    io,
    sync::atomic::AtomicBool,
};

use quorate::{
    Config, Zxid,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    internal::zookeeper::{imported_zxid, with_zookeeper_zxid},
    options::ConfigBuilder,
    status::Ended,
    tcp::{TcpError, TcpHandle, TcpOptions, TcpTransport},
};
use slog::Logger;

use super::{
    Failure, Options,
    existing::{self, ZooKeeperData},
    listen::{listen, look_up},
    numbered::{self, Ensemble, OpenStore, Role, Stop, StoreAction, StoreFacts, Supervisor},
    store, transport, waits,
};
use crate::console;

/// A running member.
pub(super) struct Member {
    pub(super) driver: Driver,
    /// `None` for a server without a peer address.
    pub(super) transport: Option<TcpHandle>,
    /// ZooKeeper's data that has not been imported, if the member waits to join a cluster because a
    /// bootstrap would *hide* that data, by serving an empty tree in its place.
    pub(super) unimported: Option<ZooKeeperData>,
}

impl Options {
    /// Returns the options that the supervisor depends on. *Ensemble* is ZooKeeper's word for a
    /// cluster, and *observer* for a learner.
    pub(super) fn ensemble(&self) -> Result<Ensemble, Failure> {
        let server = self.id()?;
        let mut addresses = self.servers();
        if let Some(address) = &self.peer {
            addresses.entry(server).or_insert_with(|| address.value.clone());
        }
        Ok(Ensemble {
            server,
            has_peer_address: self.peer.is_some(),
            addresses,
            voters: self.peers.iter().flatten().map(|(id, _)| *id).collect(),
            observers: self.observers.iter().flatten().map(|(id, _)| *id).collect(),
            join: self.join.as_ref().map(|join| join.keys().copied().collect()),
            // A removed server exits by default. Only if `--reconfig` or `reconfigEnabled` is set
            // explicitly does it wait to be added again.
            rejoins_after_removal: self.reconfig == Some(true),
        })
    }
}

impl Member {
    pub(super) fn start(
        options: &Options,
        supervisor: &mut Supervisor,
        logger: &Logger,
        stop: &AtomicBool,
    ) -> Result<Self, Failure> {
        if options.peer.is_none() && !options.servers().is_empty() {
            return Err("--peer is missing: a server with peers must listen for them".into());
        }
        options.check_ports()?;
        let tcp_options =
            options.peer.as_ref().map(|_| options.tcp_options(logger, stop)).transpose()?;
        let zookeeper = ZooKeeperData::to_preserve(options)?;
        // The option allows an empty cluster, but no import that lacks changes in these files.
        let may_start_empty = options.bootstrap_empty == Some(true);
        let forbids_bootstrap = if may_start_empty { None } else { zookeeper.as_ref() };
        let (store, role, unimported) = open_store(options, supervisor, forbids_bootstrap)?;
        let has_state = store.restored.has_state();
        // A member with data has passed this comparison when it joined.
        let zookeeper_zxid = match &zookeeper {
            // The option also lets a server start that may not read ZooKeeper's files.
            Some(existing) if !has_state && may_start_empty => {
                existing.last_change().unwrap_or(Zxid::ZERO)
            }
            Some(existing) if !has_state => existing.last_change()?,
            _ => Zxid::ZERO,
        };
        let config = configure(options, supervisor.ensemble(), &store, role, logger);
        let config = with_zookeeper_zxid(config, zookeeper_zxid).build()?;
        let (driver, transport) = spawn(options, supervisor, config, store, tcp_options, stop)?;
        // The importing server joins nothing, but may have imported other files than its own. No
        // server is added and no client port is opened until this returns.
        if role == Role::Founder && has_state {
            if let Some(existing) = &zookeeper {
                check_own_import(options, &driver, existing)?;
            }
        }
        Ok(Self { driver, transport, unimported })
    }
}

/// Runs a member on `store`, with a TCP transport if the server has a peer address.
fn spawn(
    options: &Options,
    supervisor: &mut Supervisor,
    config: Config,
    store: OpenStore,
    tcp_options: Option<TcpOptions>,
    stop: &AtomicBool,
) -> Result<(Driver, Option<TcpHandle>), Failure> {
    let OpenStore { id, log, restored } = store;
    let inbox = Inbox::new();
    let Some((address, tcp_options)) = options.peer.as_ref().zip(tcp_options) else {
        // A server without a peer address has no peers, so its transport leads nowhere.
        let transport = MemoryNetwork::new().connect(id, inbox.clone());
        let driver = Driver::spawn(
            Host::builder(config).transport(transport, inbox).open(log.with(restored))?,
        )?;
        return Ok((driver, None));
    };
    let bind = |found: &[_]| {
        let cluster = config.cluster();
        let inbox = inbox.clone();
        let tcp_options = tcp_options.clone();
        // `listen` needs the system's own error, to retry if the address is not local yet. It
        // retries until `stop` is set.
        TcpTransport::bind_with(id, cluster, found, inbox, tcp_options).map_err(|error| match error
        {
            TcpError::Listen { source } => source,
            other => io::Error::other(other),
        })
    };
    let tcp = listen(address.parts(), stop, look_up, bind)?;
    let handle = tcp.handle();
    // Peers are told this server's entry in `--peers`, unless that is a wildcard, at which no
    // other machine finds it.
    let own =
        options.peers.iter().flatten().find(|(other, _)| numbered::is_same_server(**other, id));
    if let Some((_, own)) = own.filter(|(_, own)| !numbered::is_wildcard(own)) {
        quorate::internal::set_own_address(&handle, own.clone());
    }
    // These actions dial the member's first peers.
    for action in supervisor.member_started(id) {
        transport::carry_out(&handle, &action);
    }
    let driver =
        Driver::spawn(Host::builder(config).transport(tcp, inbox).open(log.with(restored))?)?;
    Ok((driver, Some(handle)))
}

/// Fails if the member's cluster was imported without the last changes in `zookeeper`.
fn check_own_import(
    options: &Options,
    driver: &Driver,
    zookeeper: &ZooKeeperData,
) -> Result<(), Failure> {
    // A member that has ended has no status. The main loop reports its reason.
    let Ok(status) = driver.client().status().wait() else { return Ok(()) };
    let Some(imported) = imported_zxid(&status) else { return Ok(()) };
    let own = zookeeper.last_change()?;
    if own <= imported {
        return Ok(());
    }
    Err(waits::stopped(&Stop::Ended(Ended::StaleImport { imported, own }), options).into())
}

/// Opens the store, and keeps, discards or sets it aside as the supervisor decides. Also returns
/// whether the member founds or joins a cluster, and the value for `Member::unimported`.
fn open_store(
    options: &Options,
    supervisor: &mut Supervisor,
    zookeeper: Option<&ZooKeeperData>,
) -> Result<(OpenStore, Role, Option<ZooKeeperData>), Failure> {
    let data = options.data()?;
    let server = options.id()?;
    // A lone server must not start empty beside ZooKeeper's data. If there are other servers, one
    // of them may have imported that data, so this one starts and waits to join it.
    let refuse_to_hide_data = || {
        existing::check_no_misplaced_store(data)?;
        match zookeeper {
            Some(existing) if !options.has_other_servers() => Err(existing.to_string()),
            _ => Ok(()),
        }
    };
    if !store::exists(data) {
        // Opening creates a store, so check first: a refused start then leaves nothing behind.
        refuse_to_hide_data()?;
    }
    let mut dir = store::directory(data, options.cluster());
    let store = store::open(&mut dir, server)?;
    let stored_id = store.id;
    let has_state = store.restored.has_state();
    if !has_state {
        refuse_to_hide_data()?;
    }
    // Whether a bootstrap would hide ZooKeeper's data. A server that has already taken another id
    // has met a cluster, and never bootstraps.
    let hides_data = zookeeper.is_some() && !has_state && stored_id == server;
    let facts = StoreFacts { hides_data, ..dir.facts(&store, server) };
    // The hash is a random number, from which the supervisor makes a new member id if it needs one.
    let opening = supervisor.open(facts, RandomState::new().hash_one(server));
    let opening = opening.map_err(|stop| waits::stopped(&stop, options))?;
    let store = dir.prepare(store, opening)?;
    let chosen_id = store.id;
    if opening.store == StoreAction::SetAside {
        console::log(format_args!(
            "member {stored_id} has been removed, and its store is now in {}: waiting to be \
             added again, as member {chosen_id}",
            dir.removed_path().display()
        ));
    } else if chosen_id != stored_id {
        console::log(format_args!(
            "the cluster has known member {stored_id} with other data: rejoining as member \
             {chosen_id}"
        ));
    }
    // A server that has just taken another id waits for the cluster that it has met, and not
    // because of ZooKeeper's data.
    let unimported = if hides_data && chosen_id == server { zookeeper.cloned() } else { None };
    Ok((store, opening.role, unimported))
}

fn configure(
    options: &Options,
    ensemble: &Ensemble,
    store: &OpenStore,
    role: Role,
    logger: &Logger,
) -> ConfigBuilder {
    let has_state = store.restored.has_state();
    if role == Role::Founder && !has_state && options.peer.is_some() && options.peers.is_none() {
        console::log(
            "warning: --peer is set without --peers, so `quorate init` starts a cluster of this \
             server alone: list all voting servers in --peers, or pass --join to join a running \
             cluster",
        );
    }
    let config = ensemble.member_config(options.cluster(), store.id, role, has_state);
    let config = quorate::internal::with_cluster_name(config, options.cluster_name());
    let config =
        config.logger(logger.clone()).accept_cut_tail(options.accept_cut_tail == Some(true));
    // The options do not include the size of the watch history. `default_history` lets a new
    // cluster use its default size, although `limits` is called.
    let config = quorate::internal::with_default_history(config.limits(options.limits()));
    let config = quorate::internal::with_unreachable(config, options.peer.is_none());
    config.found_at_once(options.found_at_once == Some(true))
}
