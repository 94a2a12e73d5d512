//! The parts of a listener that concern the membership, for simulated servers.

use std::{collections::BTreeMap, task::Waker, time::Duration};

use super::{
    options::ServerAddress,
    reconfig::{Reconfig, Reconfigs, Reconfigured},
    record::ReconfigRequest,
    system_znodes::{CONFIG, SystemZnodes},
};
use crate::{
    base::{id::NodeId, op::Identities, path::Path},
    client::Client,
};

/// Maintains `/zookeeper/config`, and runs `reconfig` requests.
pub(crate) struct Administration {
    znodes: SystemZnodes,
    reconfigs: Reconfigs,
    /// The result of the last `reconfig`, once it has one.
    pub(crate) result: Option<Result<(), String>>,
}

impl Administration {
    pub(crate) fn new(client: &Client, servers: &BTreeMap<NodeId, ServerAddress>) -> Self {
        // `tick` polls the requests, so nothing needs to be woken.
        let waker = Waker::noop().clone();
        let allows_reconfig = Some(true);
        let reconfigs = Reconfigs::new(client, waker, allows_reconfig);
        Self { znodes: SystemZnodes::new(client, servers), reconfigs, result: None }
    }

    pub(crate) fn tick(&mut self, now: Duration) {
        let before = self.znodes.config().to_owned();
        self.znodes.tick(now);
        if self.znodes.config() != before {
            // A real listener calls `notice` when its watch on the tree reports a change of the
            // znode, so that the configuration is compared with the members again. There is no such
            // watch here, so a change of the cached text takes its place.
            self.znodes.notice(&Path::new(CONFIG).expect("it is a valid path"));
        }
        for (_, result) in self.reconfigs.poll() {
            self.result = Some(match result {
                Reconfigured::Done(..) => Ok(()),
                failure => Err(format!("{failure:?}")),
            });
        }
    }

    /// Starts a `reconfig` of a superuser, with the deadline `until`. `joining` lists servers in
    /// the format of `/zookeeper/config`, and `leaving` lists their numbers.
    pub(crate) fn reconfig(&mut self, joining: &str, leaving: &str, until: Duration) {
        // An incremental change has no complete list of members, and -1 accepts any version.
        let request = ReconfigRequest { joining, leaving, members: "", config_id: -1 };
        self.result = None;
        // There is no connection, so its id is arbitrary.
        self.reconfigs.begin(0, Reconfig::new(&request, Identities::superuser(), until));
    }

    /// Like [`Listener::set_servers`](super::Listener::set_servers), replaces the addresses to
    /// publish in `/zookeeper/config`.
    pub(crate) fn set_servers(&self, servers: BTreeMap<NodeId, ServerAddress>) {
        self.znodes.servers().lock().known = servers;
    }

    /// Like [`Listener::servers`](super::Listener::servers), returns the addresses that were last
    /// read from `/zookeeper/config`. They may differ from those given to `set_servers`.
    pub(crate) fn servers(&self) -> BTreeMap<NodeId, ServerAddress> {
        self.znodes.servers().lock().found.clone()
    }

    /// Returns whether the listener would serve clients.
    pub(crate) fn is_established(&self) -> bool {
        self.znodes.is_established()
    }
}
