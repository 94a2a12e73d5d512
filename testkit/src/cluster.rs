//! Clusters in one process, with real threads, disks and loopback sockets.
//!
//! They bootstrap at once, without first listening for an existing cluster.

use std::path::{Path, PathBuf};

use quorate::{
    ClusterId, Config, ConfigBuilder, Member, NodeId,
    driver::{Driver, Host, Inbox},
    member::Builder,
    tcp::TcpTransport,
};

use crate::ports;

/// The name, founder addresses and data directories of a cluster of [`Member`]s.
#[derive(Debug)]
pub struct Founders {
    name: String,
    addresses: Vec<String>,
    data: PathBuf,
}

impl Founders {
    /// Reserves addresses for `count` founders, whose data directories are below `data`.
    pub fn new(name: &str, count: usize, data: &Path) -> Self {
        let addresses = (0..count).map(|_| ports::socket_address().to_string()).collect();
        Self { name: name.to_owned(), addresses, data: data.to_owned() }
    }

    /// Returns the addresses of the founders.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the data directory of a founder.
    pub fn directory(&self, index: usize) -> PathBuf {
        self.data.join(index.to_string())
    }

    /// Returns the builder of a founder, for its first start or a restart.
    pub fn founder(&self, index: usize) -> Builder {
        self.builder(self.directory(index), &self.addresses[index]).found_at_once(true)
    }

    /// Returns the builder of a further member, which joins as a learner.
    pub fn learner(&self, directory: &str) -> Builder {
        self.builder(self.data.join(directory), "127.0.0.1:0")
    }

    /// Starts all founders, without waiting until they are ready.
    pub fn start(&self, configure: impl Fn(Builder) -> Builder) -> Vec<Member> {
        let start = |index| configure(self.founder(index)).start().expect("the founder starts");
        (0..self.addresses.len()).map(start).collect()
    }

    fn builder(&self, directory: PathBuf, listen: &str) -> Builder {
        Member::builder(&self.name).data(directory).listen(listen).founders(&self.addresses)
    }
}

/// Starts a driver for each of the [`hosts`].
pub fn drivers(
    data: &Path,
    ids: impl IntoIterator<Item = u64>,
    configure: impl Fn(ConfigBuilder) -> ConfigBuilder,
) -> Vec<Driver> {
    let spawn = |host| Driver::spawn(host).expect("the driver starts");
    hosts(data, ids, configure).into_iter().map(spawn).collect()
}

/// Opens the hosts of a cluster whose voters are `ids`, and connects them over TCP.
pub fn hosts(
    data: &Path,
    ids: impl IntoIterator<Item = u64>,
    configure: impl Fn(ConfigBuilder) -> ConfigBuilder,
) -> Vec<Host> {
    let cluster = ClusterId::named("tests");
    let ids: Vec<NodeId> = ids.into_iter().map(|id| NodeId::new(id).expect("not 0")).collect();
    let bind = |&id: &NodeId| {
        let inbox = Inbox::new();
        let transport = TcpTransport::bind(id, cluster, "127.0.0.1:0", inbox.clone());
        (id, transport.expect("a free port"), inbox)
    };
    let bound: Vec<_> = ids.iter().map(bind).collect();
    let addresses: Vec<_> = bound.iter().map(|(id, tcp, _)| (*id, tcp.local_addr())).collect();
    let open = |(id, transport, inbox): (NodeId, TcpTransport, Inbox)| {
        for (peer, address) in addresses.iter().filter(|(peer, _)| *peer != id) {
            transport.connect(*peer, address).expect("a valid address");
        }
        let config = Config::founding(cluster, id, ids.iter().copied()).found_at_once(true);
        let config = configure(config).build().expect("a valid configuration");
        Host::open(config, &data.join(id.to_string()), transport, inbox).expect("the host opens")
    };
    bound.into_iter().map(open).collect()
}
