//! Three members in this process, each with a ZooKeeper listener, and clients for them.
//!
//! The members are connected in memory, and only the listeners have sockets. `at` is a member's
//! index. A *client* speaks ZooKeeper's protocol, and a *handle* is this crate's own `Client`.

use std::{net::SocketAddr, path::Path as Directory, time::Duration};

use quorate::{
    ClusterId, Config, Consistency, NodeId, Path,
    client::Client as Handle,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    options::Limits,
    status::Role,
    zookeeper::{Listener, ListenerOptions},
};
use tempfile::TempDir;
use testkit::wait::DEADLINE;
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

/// A running cluster. The entry of a killed member is `None` until it is restarted.
pub(crate) struct Cluster {
    /// The network between the members.
    board: MemoryNetwork,
    data: TempDir,
    members: Vec<Option<Member>>,
    /// The address of each listener, which stays the same across restarts.
    addresses: Vec<SocketAddr>,
}

struct Member {
    driver: Driver,
    _listener: Listener,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        let data = TempDir::new().expect("a folder");
        let board = MemoryNetwork::new();
        let addresses = (0..MEMBERS).map(|_| testkit::ports::socket_address()).collect();
        let mut cluster = Self { board, data, members: Vec::new(), addresses };
        for at in 0..MEMBERS {
            let member = cluster.open(at);
            cluster.members.push(Some(member));
        }
        // A linearizable read completes only once there is a leader.
        let exists = cluster.handle(0).exists(&Path::root(), Consistency::Linearizable);
        exists.wait().expect("read");
        cluster
    }

    fn open(&self, at: usize) -> Member {
        let (id, cluster) = (id(at), ClusterId::named("interop"));
        let mut limits = Limits::default();
        limits.session_ttl_min = TIMEOUT_MIN;
        // A minute, so that no request times out on a busy machine.
        limits.request_ticks_max = 1_200;
        let config = Config::founding(cluster, id, (0..MEMBERS).map(self::id)).limits(limits);
        let inbox = Inbox::new();
        // This is the member's transport.
        let line = self.board.connect(id, inbox.clone());
        let folder: &Directory = self.data.path();
        let config = config
            .election_ticks(ELECTION_TICKS)
            .found_at_once(true)
            .build()
            .expect("a sound set-up");
        let host = Host::builder(config).transport(line, inbox).open(folder.join(at.to_string()));
        let driver = Driver::spawn(host.expect("it opens")).expect("there are threads");
        let mut options = ListenerOptions::default();
        options.connection.timeout_min = TIMEOUT_MIN;
        options.connection.timeout_max = DEADLINE;
        let listener = Listener::spawn(driver.client(), self.addresses[at], options);
        Member { _listener: listener.expect("its port"), driver }
    }

    /// Stops a member as if it had crashed: it is isolated first, so it cannot hand over its
    /// leadership. Its files stay.
    pub(crate) fn kill(&mut self, at: usize) {
        self.board.isolate(id(at));
        drop(self.members[at].take());
        self.board.heal();
    }

    pub(crate) fn restart(&mut self, at: usize) {
        self.members[at] = Some(self.open(at));
    }

    /// Returns the handle of a running member.
    pub(crate) fn handle(&self, at: usize) -> &Handle {
        self.members[at].as_ref().expect("it lives").driver.client()
    }

    /// Waits for a leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        loop {
            for (at, member) in self.members.iter().enumerate() {
                let Some(member) = member else { continue };
                let status = member.driver.client().status().await.expect("it lives");
                if status.role == Role::Leader {
                    return at;
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the connect string for one member.
    pub(crate) fn one(&self, at: usize) -> String {
        self.addresses[at].to_string()
    }

    /// Returns the connect string for all members.
    pub(crate) fn all(&self) -> String {
        self.addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Connects a client whose session outlasts the test.
pub(crate) async fn client(servers: &str) -> Client {
    let connector = Client::connector().with_session_timeout(DEADLINE);
    connector.connect(servers).await.expect("a session")
}

/// Runs a test for at most a minute. The test may block its thread on a handle, because the clients
/// run on other threads.
pub(crate) fn run(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_time().build().expect("there are threads");
    runtime.block_on(async { timeout(DEADLINE, test).await.expect("in time") });
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("a path")
}

fn id(at: usize) -> NodeId {
    NodeId::new(at as u64 + 1).expect("not 0")
}

pub(crate) const MEMBERS: usize = 3;
/// The election timeout: twice the default, but no more, because each test waits for it once.
const ELECTION_TICKS: u32 = 20;
/// The shortest session timeout that the cluster grants.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_secs(2);
pub(crate) const PERSISTENT: CreateOptions<'_> =
    CreateMode::Persistent.with_acls(Acls::anyone_all());
pub(crate) const EPHEMERAL: CreateOptions<'_> = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
pub(crate) const SEQUENTIAL: CreateOptions<'_> =
    CreateMode::PersistentSequential.with_acls(Acls::anyone_all());
