//! The options of the port for ZooKeeper clients, and the addresses that it publishes.

use std::{io, time::Duration};

use quorate::{
    status::Status,
    zookeeper::{ListenerError, ListenerOptions, ServerAddress},
};
use slog::Logger;

use super::{
    Failure, Options, RecordedAddresses,
    exposure::{ADMITS_ANYONE, ANONYMOUS_STEPS},
    limits::{TIMEOUT_MAX, TIMEOUT_MIN},
    numbered,
};

impl Options {
    pub(super) fn listener(&self, logger: &Logger) -> Result<ListenerOptions, Failure> {
        if self.client.is_none() && self.secure_client.is_none() {
            return Err("--client is missing: name an address for ZooKeeper clients".into());
        }
        let mut options = ListenerOptions::default();
        let connection = &mut options.connection;
        let tick = self.tick_ms.unwrap_or(TICK);
        // As in ZooKeeper, a session timeout is between 2 and 20 of its ticks by default. These
        // defaults must also be within the range of timeouts that the cluster grants.
        let ticks = |count| tick.saturating_mul(count).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        connection.timeout_min = self.session_min_ms.unwrap_or(ticks(2));
        connection.timeout_max = self.session_max_ms.unwrap_or(ticks(20));
        connection.super_digest = self.super_digest.as_ref().map(|digest| digest.text.clone());
        connection.skips_acls = self.zoo_cfg.skips_acls;
        connection.packet_bytes_max = self.limits().payload_bytes_max;
        options.servers = self.configured_addresses();
        options.connections_max = self.connections.unwrap_or(options.connections_max);
        options.connections_of_address_max =
            self.connections_of_address.unwrap_or(options.connections_of_address_max);
        // These are the enabled four-letter words, ZooKeeper's monitoring commands.
        options.words = self.words.clone().unwrap_or(options.words);
        options.allows_reconfig = self.reconfig;
        options.allows_anonymous_clients = self.allow_anonymous_clients == Some(true);
        options.drain_max = DRAIN_MAX;
        options.data_dir = Some(std::path::absolute(self.data()?)?);
        #[cfg(feature = "tls")]
        {
            options.secure = self.secure_port(logger)?;
        }
        #[cfg(not(feature = "tls"))]
        self.check_no_tls(logger)?;
        Ok(options)
    }

    /// Returns the addresses to publish in `/zookeeper/config`. `recorded` has the znode's current
    /// addresses, which stay for servers that are not configured here.
    pub(super) fn published(
        &self,
        status: &Status,
        recorded: &RecordedAddresses,
    ) -> RecordedAddresses {
        numbered::published_addresses(status, &self.configured_addresses(), recorded)
    }

    fn configured_addresses(&self) -> RecordedAddresses {
        let servers = self.voters().into_iter().chain(self.observers.clone().unwrap_or_default());
        let address = |(id, peer)| {
            let mut address = ServerAddress::new(peer);
            address.client = self.clients.as_ref().and_then(|clients| clients.get(&id).cloned());
            (id, address)
        };
        servers.map(address).collect()
    }
}

/// Converts the error of a listener, and names the command's options in place of the library's.
pub(super) fn explain(error: ListenerError) -> io::Error {
    match error {
        // A name may resolve to other addresses than it did when the ports were checked.
        ListenerError::AnonymousClients { address } => {
            io::Error::other(format!("{address} {ADMITS_ANYONE}. {ANONYMOUS_STEPS}"))
        }
        other => other.into(),
    }
}

/// The usual `tickTime` of ZooKeeper. It is unrelated to the ticks of a node.
const TICK: Duration = Duration::from_secs(2);
/// The time for which a stopping server still answers the requests in flight. It is long enough for
/// a slow disk, and within the stop timeout of service managers.
const DRAIN_MAX: Duration = Duration::from_secs(5);
