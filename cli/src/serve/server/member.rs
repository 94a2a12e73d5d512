//! Starts the member of a server: as a founder, as one that joins, or from its existing store.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    io,
    sync::atomic::AtomicBool,
};

use quorate::{
    Config, NodeId,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    node::Ended,
    tcp::{TcpError, TcpTransport},
};
use slog::Logger;

use super::{
    Failure, Options, Recorded,
    existing::{self, ZooKeeperData},
    ids::{self, Deployment, StartCause, StoreState},
    listen::{listen, look_up},
    peers::Peers,
    store::{self, Store},
    waits,
};
use crate::console;

/// A running member.
pub(super) struct Member {
    pub(super) driver: Driver,
    /// `None` for a server without a peer address, which has no TCP transport.
    pub(super) peers: Option<Peers>,
    /// The data because of which the member waits to join instead of bootstrapping.
    pub(super) unimported: Option<ZooKeeperData>,
}

/// The way in which the member is started.
#[derive(Debug)]
pub(super) enum Start {
    AsConfigured,
    /// It joins a cluster, even if the options make it a founder.
    Joining,
    /// The cluster has rejected its id for this reason. If its store is empty or may be set
    /// aside, it joins under a new one.
    Replacing(Ended),
}

impl Options {
    /// Returns whether the server gives up its store for this reason. ZooKeeper's servers keep
    /// running after their removal, and operators add them again.
    pub(super) fn rejoins_after(&self, why: &Ended) -> bool {
        matches!(why, Ended::Removed { .. }) && self.reconfig == Some(true)
    }
}

impl Member {
    /// `recorded` has the addresses that the previous member of this process has last known.
    pub(super) fn start(
        options: &Options,
        start: Start,
        recorded: &Recorded,
        logger: &Logger,
        stop: &AtomicBool,
    ) -> Result<Self, Failure> {
        if options.peer.is_none() && !options.servers().is_empty() {
            return Err("--peer is missing: a server with peers must listen for them".into());
        }
        let trust = options.peer.as_ref().map(|_| options.trust(logger, stop)).transpose()?;
        let (mut store, role, unimported) = open_store(options, start)?;
        if role == Role::Joiner {
            store.restored.abandon_bootstrap();
        }
        let config = configure(options, &store, role, logger)?;
        let Store { id, log, restored } = store;
        let inbox = Inbox::new();
        let Some((address, trust)) = options.peer.as_ref().zip(trust) else {
            let transport = MemoryNetwork::new().connect(id, inbox.clone());
            let driver = Driver::spawn(Host::new(config, log, restored, transport, inbox)?)?;
            return Ok(Self { driver, peers: None, unimported });
        };
        let bind = |found: &[_]| {
            let cluster = config.cluster();
            let inbox = inbox.clone();
            let trust = trust.clone();
            TcpTransport::bind_with(id, cluster, found, inbox, trust).map_err(|error| match error {
                TcpError::Listen { source } => source,
                other => io::Error::other(other),
            })
        };
        let transport = listen(address.parts(), stop, look_up, bind)?;
        let mut given = options.servers();
        given.entry(options.id()?).or_insert_with(|| address.value.clone());
        for (&other, address) in recorded {
            if !given.keys().any(|listed| ids::is_same_server(*listed, other)) {
                given.insert(other, address.peer.clone());
            }
        }
        // An address that is only for listening leads to no other machine.
        let own =
            options.peers.iter().flatten().find(|(other, _)| ids::is_same_server(**other, id));
        if let Some((_, own)) = own.filter(|(_, own)| !super::peers::is_wildcard(own)) {
            transport.handle().set_own_address(own.clone());
        }
        let peers = Some(Peers::new(transport.handle(), id, given));
        let driver = Driver::spawn(Host::new(config, log, restored, transport, inbox)?)?;
        Ok(Self { driver, peers, unimported })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    Founder,
    Joiner,
}

/// Opens the store, and decides whether its member may bootstrap a cluster.
fn open_store(
    options: &Options,
    start: Start,
) -> Result<(Store, Role, Option<ZooKeeperData>), Failure> {
    let data = options.data()?;
    let id = options.id()?;
    let zookeeper = match options.bootstrap_empty {
        Some(true) => None,
        _ => ZooKeeperData::find(options)?,
    };
    let refuse_to_hide_data = || {
        existing::check_no_misplaced_store(data)?;
        let without_cluster = zookeeper.as_ref().filter(|_| !options.has_other_servers());
        without_cluster.map_or(Ok(()), |existing| Err(existing.to_string()))
    };
    if !store::exists(data) {
        // Checking first leaves nothing behind.
        refuse_to_hide_data()?;
    }
    zookeeper.iter().for_each(|existing| existing.warn_if_newer_than(data));
    let store = Store::open(data, options.cluster(), id)?;
    let has_state = store.restored.has_state();
    if !has_state {
        refuse_to_hide_data()?;
    }
    let state = StoreState::of(&store.restored, store.id, id);
    let unimported = zookeeper.filter(|_| !has_state && store.id == id);
    let deployment = Deployment {
        has_peer_address: options.peer.is_some(),
        joins: options.join.is_some()
            || options.is_observer(id)
            || unimported.is_some()
            || store::was_removed(data),
    };
    let (cause, rejection) = match &start {
        Start::AsConfigured => (StartCause::Process, None),
        Start::Joining => (StartCause::ExistingCluster, None),
        Start::Replacing(why) if options.rejoins_after(why) => (StartCause::Removed, None),
        Start::Replacing(why) => (StartCause::Rejected, Some(why)),
    };
    match ids::choose_start(state, cause, deployment) {
        ids::Start::Found => Ok((store, Role::Founder, unimported)),
        ids::Start::Join => Ok((store, Role::Joiner, unimported)),
        ids::Start::DiscardAndFound => {
            store.discard(data)?;
            Ok((Store::open(data, options.cluster(), id)?, Role::Founder, unimported))
        }
        ids::Start::DiscardAndJoin => {
            let old = store.id;
            let new = ids::replacement(id, RandomState::new().hash_one(id));
            console::log(format_args!(
                "the cluster has known member {old} with other data: rejoining as member {new}"
            ));
            store.discard(data)?;
            Ok((Store::open(data, options.cluster(), new)?, Role::Joiner, None))
        }
        ids::Start::SetAsideAndJoin => {
            let old = store.id;
            let new = ids::replacement(id, RandomState::new().hash_one(id));
            let aside = store.set_aside(data)?;
            console::log(format_args!(
                "member {old} has been removed, and its store is now in {}: waiting to be added \
                 again, as member {new}",
                aside.display()
            ));
            Ok((Store::open(data, options.cluster(), new)?, Role::Joiner, None))
        }
        ids::Start::KeepRejectedData => {
            Err(waits::stopped(rejection.expect("it was rejected"), options).into())
        }
        ids::Start::KeepWaitingStore => Err(format!(
            "the store in {} waits to join a cluster that it has met: configure that cluster's \
             servers, or move the directory away to start a new cluster",
            data.display()
        )
        .into()),
    }
}

fn configure(
    options: &Options,
    store: &Store,
    role: Role,
    logger: &Logger,
) -> Result<Config, Failure> {
    let cluster = options.cluster();
    let id = store.id;
    let voters: Vec<NodeId> = options.voters().into_keys().collect();
    let config = match role {
        Role::Joiner => Config::joining(cluster, id),
        // The founders matter only until the bootstrap is complete.
        Role::Founder
            if voters.is_empty() || store.restored.has_state() && !voters.contains(&id) =>
        {
            Config::founding(cluster, id, [id])
        }
        Role::Founder => Config::founding(cluster, id, voters),
    };
    // A server without a peer address cannot have had other members.
    let at_once = options.peer.is_none() || options.found_at_once == Some(true);
    let mut configured: BTreeSet<NodeId> =
        options.peers.iter().flatten().map(|(id, _)| *id).collect();
    let mut voters = configured.len();
    if role == Role::Founder && store.restored.has_state() {
        // A restored store votes whatever its options say, and needs a majority of all who do.
        let joined = options.join.iter().flatten().map(|(id, _)| *id);
        configured.extend(joined.filter(|id| !options.is_observer(*id)));
        let is_listed = configured.iter().any(|other| ids::is_same_server(*other, id));
        voters = configured.len() + usize::from(!is_listed && !configured.is_empty());
        configured.extend(options.join.as_ref().filter(|_| !is_listed).map(|_| id));
    } else if role == Role::Founder && options.peer.is_some() && options.peers.is_none() {
        console::log(
            "warning: --peer is set without --peers, so this server starts a cluster of its own: \
             list all voting servers in --peers, or pass --join to join a running cluster",
        );
    }
    let config = config.configured_voters(voters).configured_members(configured);
    let config = ids::configure(config).never_found(options.never_found == Some(true));
    let config = config.logger(logger.clone());
    Ok(config.limits(options.limits()).default_history().found_at_once(at_once).build()?)
}
