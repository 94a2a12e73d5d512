//! The assembly of a host from an open log. The builder and all other constructors end here.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use thiserror::Error;

use super::{Host, healing::Healing};
use crate::{
    base::config::{Config, ConfigError},
    client::{Shared, mailbox::Calls},
    core::node::{Node, OpenError, Restored},
    driver::{
        Differs, HostContext, Inbox, Log, Meter, SystemClock, Transport, clock::TurnClock,
        disk::Disk, dispatch::Dispatcher, inbox::Arrivals, random::RandomSource, server::Server,
    },
    storage::{disk::DiskOpenError, store::StoreError, wal::WalError},
    sys::task::Clock,
};

/// An error from opening a host.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HostError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The stored state does not match the configuration.
    #[error(transparent)]
    Node(#[from] OpenError),
    /// The inbox was already used by a host. Each host needs a new inbox, even when it is reopened.
    #[error("the inbox was already used by another host: create a new one for each host")]
    InboxTaken,
    /// The transport was created for another host.
    #[error(transparent)]
    Transport(#[from] Differs),
    /// The application's store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The transport's size limit is too small.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl From<DiskOpenError> for HostError {
    fn from(error: DiskOpenError) -> Self {
        match error {
            DiskOpenError::Wal(error) => Self::Wal(error),
            DiskOpenError::Store(error) => Self::Store(error),
            DiskOpenError::Node(error) => Self::Node(error),
        }
    }
}

impl Host {
    /// Creates a host that owns its handles, so that they close when it ends.
    pub(super) fn standalone(
        config: Config,
        log: Log,
        restored: Restored,
        transport: Box<dyn Transport>,
        inbox: Inbox,
        heals: bool,
    ) -> Result<Self, HostError> {
        // Until a driver takes over, the handles' clock follows the time that the application
        // passes to each turn.
        let turn_clock = TurnClock::new(config.logger.clone());
        let shared = Shared::new(Arc::clone(&inbox.mailbox), turn_clock.handle());
        let host_context = HostContext::of(inbox, shared, SystemClock::start());
        let mut host = Self::assemble(config, log, restored, transport, &host_context, heals)?;
        host.has_successor = false;
        host.turn_clock = Some(turn_clock);
        Ok(host)
    }

    /// Creates one of the successive hosts of a `Member`, which share the handles of
    /// `host_context`.
    #[cfg(feature = "tcp")]
    pub(crate) fn with_context(
        config: Config,
        log: Log,
        restored: Restored,
        transport: impl Transport + 'static,
        host_context: &HostContext,
    ) -> Result<Self, HostError> {
        Self::assemble(config, log, restored, Box::new(transport), host_context, false)
    }

    /// Checks that the parts belong together, opens the node, and attaches the host to the handles
    /// of `host_context`. `heals` is whether the host is self-healing.
    fn assemble(
        mut config: Config,
        log: Log,
        restored: Restored,
        transport: Box<dyn Transport>,
        host_context: &HostContext,
        heals: bool,
    ) -> Result<Self, HostError> {
        let HostContext { inbox, shared, clock, stop_permission } = host_context;
        let shared = Arc::clone(shared);

        // A transport for another member or inbox would lose all messages without an error.
        let made_for = transport.made_for();
        if let Some(mismatch) = made_for.differs(config.id(), config.cluster(), inbox) {
            return Err(mismatch.into());
        }
        if let Some(bytes) = transport.frame_bytes_max() {
            config.limit_frames(bytes)?;
        }
        // Two hosts on one inbox would take each other's frames and calls.
        if !inbox.mailbox.occupy() {
            return Err(HostError::InboxTaken);
        }

        // The ZooKeeper listener takes the member's logger from the mailbox.
        #[cfg(feature = "zookeeper")]
        inbox.mailbox.set_logger(Some(config.logger.clone()));
        // The files that earlier releases have created may be readable by every user.
        log.warn_if_exposed(&config.logger);
        let tick_interval = config.tick_interval();
        let request_timeout = tick_interval.saturating_mul(config.limits().request_ticks_max);
        *shared.request_timeout.lock() = request_timeout;
        shared.configure(&config);

        let id = config.id();
        // The server numbers the connections of remote clients from the boot's random nonce, so
        // that it does not repeat the numbers of an earlier boot.
        let bytes_max = config.frame_bytes_max.unwrap_or(usize::MAX);
        let server = Server::new(bytes_max, restored.boot.nonce, config.logger.clone());
        let (healing, mut node) = if heals {
            let (healing, node) = Healing::open(config, restored)?;
            (Some(healing), node)
        } else {
            (None, Node::open(config, restored)?)
        };
        // A hosted node leaves the scheduling of ticks to its host. It also emits outputs for which
        // a bare node has no interface, such as lists of events that several watches share.
        node.set_hosted();
        // The handles may have read from an earlier host, and must not see an older tree now.
        node.set_read_floor(*shared.read_position.lock());

        let meter = Meter::new(id, &*transport);
        let random = RandomSource::default();
        let dispatcher = Dispatcher::new(Arc::clone(&shared), random.entropy());
        Ok(Self {
            node,
            disk: Disk::new(log, id),
            transport,
            shared,
            dispatcher,
            server,
            clock: *clock,
            turn_clock: None,
            tick_interval,
            next_tick: Duration::ZERO,
            deferred_ticks: 0,
            request_timeout,
            id,
            inbox: inbox.clone(),
            arrivals: Arrivals::default(),
            calls: Calls::new(),
            // Another host may take over the handles, as in a `Member`. `standalone` clears this.
            has_successor: true,
            sockets: made_for.sockets,
            background_tasks: Vec::new(),
            #[cfg(quorate_dev)]
            call_events: Vec::new(),
            publish_until: None,
            outstanding_log_tasks: 0,
            next_scrub: Duration::ZERO,
            next_peers_update: Duration::ZERO,
            last_leader: None,
            name_probes: made_for.name_probes,
            next_name_probes: Duration::ZERO,
            meter,
            woke_handles: false,
            has_ended: false,
            drains_before_first_tick: false,
            random,
            healing,
            probes: OnceLock::new(),
            stop_permission: Arc::clone(stop_permission),
            next_permission_release: Duration::ZERO,
            next_permission_renewal: Duration::ZERO,
            manual: None,
            waker: Default::default(),
        })
    }

    /// Replaces the handles' clock and the source of randomness. This replaces the state that the
    /// host shares with its handles, so it must be called before any handle exists.
    pub(super) fn simulate(&mut self, clock: Clock, random: RandomSource) {
        let mailbox = Arc::clone(&self.shared.mailbox);
        // A simulated host shares its thread with its handles, so this forbids them to block.
        mailbox.signal().simulate();
        let before = std::mem::replace(&mut self.shared, Arc::new(Shared::new(mailbox, clock)));
        // Carry over the settings that `assemble` has stored in the old state.
        *self.shared.request_timeout.lock() = self.request_timeout;
        *self.shared.fast_takeover.lock() = *before.fast_takeover.lock();
        self.shared.set_logger(before.logger());
        self.turn_clock = None;
        self.set_random(random);
    }

    /// Replaces the source of session secrets and recipe ids.
    #[cfg(quorate_dev)]
    pub(crate) fn with_random_source(
        mut self,
        generate: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        self.set_random(RandomSource::new(generate));
        self
    }

    /// Replaces the source of randomness, and the dispatcher that draws from it. The old dispatcher
    /// must not have served any call yet.
    fn set_random(&mut self, random: RandomSource) {
        self.dispatcher = Dispatcher::new(Arc::clone(&self.shared), random.entropy());
        self.random = random;
    }
}
