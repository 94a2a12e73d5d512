//! Writes the stores of a release, from 0.3 on, which later releases must open:
//!
//! - `1`, `2`, `3`: the stores of three founders under the release's rules, each with a snapshot
//!   and a log tail. Every recipe has been used, and still has claims. `expected` has the status of
//!   each member after it is opened.
//! - `records`: the same on a `Store`. Each file is a sequence of key (8 bytes), length (4 bytes)
//!   and record; the numbers are big-endian.
//! - `backup`: an image of the first cluster. `backup.expected` lists the znodes after a restore.
//! - `restored`: the store of the cluster that was restored from it, and so records the lineage of
//!   its predecessor.
//! - `members`: the directories of three voting `Member`s and a learner. Their log segments are
//!   preallocated and mostly empty, so they are compressed. `members/expected` lists the znodes.
//!
//! This module may only use the API of release 0.3.0.

use std::{
    error::Error,
    fmt::Write as _,
    fs,
    future::pending,
    io,
    net::TcpListener,
    path::Path as Dir,
    pin::{Pin, pin},
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use quorate::{
    Acl, ClusterId, Config, ConfigBuilder, CreateMode, DigestId, Identities, Identity, Limits,
    List, Member, NodeId, Now, Op, Path, Quota, Release, Service, Txn, View,
    client::{Client, Clock},
    driver::{Host, Inbox, Log, MemoryNetwork},
    node::Consistency,
    service::{Partitioning, Schedule},
    store::{MemoryStore, Store},
    wal::{OsFs, Wal, WalOptions},
};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The parts of the stores that depend on the release.
#[derive(Clone, Copy)]
pub(crate) struct Contents {
    /// The release that writes the stores.
    pub(crate) release: Release,
    /// Sets the options that were added after 0.3, on the three founders.
    pub(crate) configure: fn(ConfigBuilder) -> ConfigBuilder,
    /// Uses the operations that were added after 0.3. It is called for rounds 1 to 4, and the last
    /// round follows the last snapshot.
    pub(crate) use_later_operations: fn(&mut Cluster, &Client, u32) -> Result<()>,
}

/// Writes the stores to the directory that the first argument names.
pub(crate) fn write(contents: Contents) -> Result<()> {
    let version = format!("{}.0", contents.release);
    if !env!("CARGO_PKG_VERSION").starts_with(&version) {
        return Err(format!("this program must be built in a checkout of release {version}").into());
    }
    let dir = std::env::args().nth(1).ok_or("name a directory that does not exist yet")?;
    let dir = Dir::new(&dir);
    fs::create_dir(dir)?;
    let backup = write_directories(dir, contents)?;
    write_records(&dir.join("records"), contents)?;
    write_restored(dir, backup)?;
    write_members(&dir.join("members"))
}

/// Hosts on virtual time.
pub(crate) struct Cluster {
    pub(crate) hosts: Vec<Host>,
    now: Arc<Mutex<Duration>>,
    /// The wall clock of the nodes at the start. That of the services starts at 0.
    pub(crate) wall_start_ms: u64,
    /// Calls that never end, and are polled in every step.
    calls: Vec<Pin<Box<dyn Future<Output = ()>>>>,
}

impl Cluster {
    pub(crate) fn in_directories(dir: &Dir, configs: Vec<Config>) -> Result<Self> {
        Self::open(configs, |config, network| {
            let id = config.id();
            let dir = dir.join(id.to_string());
            fs::create_dir_all(&dir)?;
            let mut options = WalOptions::default();
            // Small segments and no spare ones keep the checked-in files small.
            options.segment_bytes = 8 << 10;
            options.spares_max = 0;
            let (wal, restored) =
                Wal::open_with(Arc::new(OsFs), &dir, config.cluster(), id, options)?;
            let inbox = Inbox::new();
            let transport = network.connect(id, inbox.clone());
            Ok(Host::new(config, Log::Wal(Box::new(wal)), restored, transport, inbox)?)
        })
    }

    fn on_stores(stores: &[MemoryStore], configs: Vec<Config>) -> Result<Self> {
        Self::open(configs, |config, network| {
            let store = stores[config.id().as_u64() as usize - 1].clone();
            let inbox = Inbox::new();
            let transport = network.connect(config.id(), inbox.clone());
            Ok(Host::with_storage(config, store, transport, inbox)?)
        })
    }

    fn open(
        configs: Vec<Config>,
        open: impl Fn(Config, &MemoryNetwork) -> Result<Host>,
    ) -> Result<Self> {
        let network = MemoryNetwork::new();
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let mut hosts = Vec::new();
        for config in configs {
            // In place of random bytes, each host counts up from its own id in steps of 1,000, so
            // no two draws are equal.
            let mut random = config.id().as_u64();
            let now = Arc::clone(&now);
            let clock = Clock::new(move || *now.lock().expect("one thread"));
            hosts.push(open(config, &network)?.simulated(clock, move || {
                random += 1000;
                u128::from(random).to_le_bytes()
            }));
        }
        Ok(Self { hosts, now, wall_start_ms: 1_700_000_000_000, calls: Vec::new() })
    }

    /// Advances the time by one tick. Each host gets eight turns, so that several messages can go
    /// back and forth in it.
    fn step(&mut self) {
        let mono = {
            let mut now = self.now.lock().expect("one thread");
            *now += Duration::from_millis(50);
            *now
        };
        let wall_ms = self.wall_start_ms + mono.as_millis() as u64;
        for _ in 0..8 {
            for host in &mut self.hosts {
                let turn = host.turn(Now { mono, wall_ms });
                for done in turn.housework.into_iter().filter_map(|task| task.run()) {
                    host.background_task_done(done);
                }
            }
            for call in &mut self.calls {
                let poll = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                assert!(poll.is_pending(), "a call has given up its claim");
            }
        }
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        (0..duration.as_millis() / 50).for_each(|_| self.step());
    }

    pub(crate) fn wait<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        loop {
            match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(output) => return output,
                Poll::Pending => self.step(),
            }
        }
    }

    pub(crate) fn keep_running(&mut self, call: impl Future + 'static) {
        self.calls.push(Box::pin(async move { drop(call.await) }));
    }

    /// Returns the status of each host after its first turn.
    fn recovered_status(mut self) -> Result<String> {
        let mut text = String::new();
        for host in &mut self.hosts {
            host.turn(Now { mono: Duration::ZERO, wall_ms: 0 });
            let status = host.node().status();
            writeln!(
                text,
                "{} {} {} {:016x} {} {} {}",
                status.id,
                status.applied,
                status.zxid.as_u64(),
                status.digest,
                status.znodes,
                status.sessions,
                status.tree_bytes
            )?;
        }
        Ok(text)
    }
}

pub(crate) fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("not 0")
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("a valid path")
}

/// Returns limits so small that the writes cause snapshots, and overflow the history.
fn limits() -> Limits {
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 24 << 10;
    limits.history_count_max = 40;
    limits
}

fn founders(contents: Contents) -> Result<Vec<Config>> {
    let ids = [1, 2, 3].map(node_id);
    let config = |id| Config::founding(ClusterId::named("stores"), id, ids).limits(limits());
    ids.into_iter().map(|id| Ok((contents.configure)(config(id)).build()?)).collect()
}

/// Returns a client that may read `/secret`.
fn owner(client: &Client) -> Result<Client> {
    let ann = Identity::Digest(DigestId::new("ann", "hash")?);
    Ok(client.with_identities(Identities::new([ann])?))
}

/// Writes the stores `1` to `3` and the file `expected`. Returns a backup of that cluster.
fn write_directories(dir: &Dir, contents: Contents) -> Result<Vec<u8>> {
    let backup = fill(Cluster::in_directories(dir, founders(contents)?)?, contents)?;
    write_expected_status(dir, founders(contents)?)?;
    Ok(backup)
}

/// Writes the file `expected`. It opens a copy of the stores, because opening a store changes it.
pub(crate) fn write_expected_status(dir: &Dir, configs: Vec<Config>) -> Result<()> {
    let copy = copy_stores(dir, &configs)?;
    let status = Cluster::in_directories(copy.path(), configs)?.recovered_status()?;
    Ok(fs::write(dir.join("expected"), status)?)
}

pub(crate) fn copy_stores(dir: &Dir, configs: &[Config]) -> Result<tempfile::TempDir> {
    let copy = tempfile::tempdir()?;
    for id in configs.iter().map(|config| config.id().to_string()) {
        fs::create_dir(copy.path().join(&id))?;
        for file in fs::read_dir(dir.join(&id))? {
            let file = file?;
            fs::copy(file.path(), copy.path().join(&id).join(file.file_name()))?;
        }
    }
    Ok(copy)
}

fn write_records(dir: &Dir, contents: Contents) -> Result<()> {
    fs::create_dir(dir)?;
    let mut stores = [(); 3].map(|()| MemoryStore::new());
    fill(Cluster::on_stores(&stores, founders(contents)?)?, contents)?;
    for (store, id) in stores.iter_mut().zip(1..) {
        let mut file = Vec::new();
        for (key, record) in store.load().map_err(|error| error.to_string())? {
            file.extend(key.to_be_bytes());
            file.extend(u32::try_from(record.len())?.to_be_bytes());
            file.extend(record);
        }
        fs::write(dir.join(format!("{id}")), file)?;
    }
    let status = Cluster::on_stores(&stores, founders(contents)?)?.recovered_status()?;
    Ok(fs::write(dir.join("expected"), status)?)
}

/// Writes every kind of state, both before the last snapshot and after it. Returns a backup.
fn fill(mut cluster: Cluster, contents: Contents) -> Result<Vec<u8>> {
    let client = owner(&cluster.hosts[0].client())?;
    let session = cluster.wait(client.open_session(Duration::from_secs(3600)))?;
    // Waits until the leader has activated the rules of this release.
    while cluster.hosts[0].node().status().release != contents.release {
        cluster.step();
    }

    for name in ["/a", "/a/b", "/secret", "/quota"] {
        let data = format!("data of {name}");
        cluster.wait(client.create(&path(name), data, CreateMode::Persistent))?;
    }
    cluster.wait(client.set_acl(&path("/secret"), Acl::creator(), None))?;
    let quota = Quota { nodes_hard: Some(1_000), bytes_hard: Some(1 << 20), ..Quota::default() };
    cluster.wait(client.set_quota(&path("/quota"), Some(quota)))?;
    let lease = cluster.wait(session.grant_lease(Duration::from_secs(1800)))?;
    cluster.wait(lease.create(&path("/leased"), "of a lease"))?;
    cluster.wait(session.create(&path("/ephemeral"), "of a session", CreateMode::Ephemeral))?;
    let ttl = CreateMode::Ttl(Duration::from_secs(86_400));
    cluster.wait(client.create(&path("/ttl"), "for a day", ttl))?;

    let service = Service::new(cluster.hosts[1].client());
    cluster.wait(use_recipes(&service))?;
    hold_recipes(&mut cluster, &service);

    // The operations that 0.3 has added must appear in the snapshot's history, in the log, and in
    // the responses that the snapshot keeps for a session until a later write acknowledges them.
    // `idle` makes no other writes, so its last response stays.
    let idle = cluster.wait(client.open_session(Duration::from_secs(3600)))?;
    let mut round = 0;
    let mut use_new_operations = |cluster: &mut Cluster| -> Result<()> {
        round += 1;
        let container = path(&format!("/container-{round}"));
        cluster.wait(client.create(&container, "", CreateMode::Container))?;
        let operations = [
            Op::Put { path: container, data: "now persistent".into() },
            Op::Put { path: path(&format!("/put/{round}/with/parents")), data: "put".into() },
            Op::DeleteIfPresent { path: path("/absent") },
        ];
        cluster.wait(idle.txn(Txn::all(operations)))?;
        (contents.use_later_operations)(cluster, &client, round)
    };
    // These writes of 10 kB each take the log past the size for a snapshot.
    for number in 0..3 {
        use_new_operations(&mut cluster)?;
        let data = format!("version {number} ").repeat(1_000);
        cluster.wait(session.set(&path("/a/b"), data, None))?;
    }
    cluster.run(Duration::from_secs(1));
    use_new_operations(&mut cluster)?;
    cluster.wait(session.set(&path("/a/b"), "last version", None))?;

    // This puts membership changes into the log tail.
    let follower = cluster.hosts.iter().rfind(|host| !host.node().is_leader());
    let follower = follower.ok_or("no follower")?.id();
    cluster.wait(client.demote(follower))?;
    cluster.run(Duration::from_secs(1));
    cluster.wait(client.promote(follower))?;
    cluster.wait(client.create(&path("/last"), "not in the snapshot", CreateMode::Persistent))?;

    let image = cluster.wait(client.image())?;
    // Lets every member record the commit index.
    cluster.run(Duration::from_secs(2));
    // The sessions, the lease and the claims stay in the stores.
    std::mem::forget((session, idle, lease, service, std::mem::take(&mut cluster.calls)));
    Ok(image.chunks().flatten().collect())
}

/// Leaves the persistent znodes of the recipes below `/recipes`.
/// `tests/integration/storage/recipes.rs` expects these numbers.
pub(crate) async fn use_recipes(service: &Service) -> Result<()> {
    service.counter("/recipes/counter").add(41).await?;
    // This reserves a block of 100 ids. The semaphore then starts with a limit of 1, and the
    // barrier is for two participants.
    service.ids("/recipes/ids", 100).next().await?;
    service.semaphore("/recipes/semaphore", 1).run(|_| async {}).await?;
    service.set_semaphore_limit("/recipes/semaphore", 3).await?;
    for _ in 0..2 {
        let arrive = || service.barrier("/recipes/barrier", 2);
        tokio::try_join!(arrive(), arrive())?;
    }
    service.partitions("/recipes/partitions", Partitioning::new(2), |_, _| async {}).await?;
    service.grow_partitions("/recipes/partitions", 4).await?;
    let job = |term: quorate::service::Term| {
        term.put("/recipes/token", term.token().as_u64().to_string())
    };
    Ok(service.with_lock("/recipes/lock", job).await??)
}

/// Makes a claim in every recipe. It takes two of the semaphore's three permits, and publishes
/// "old" as the value of the leader and as the address of the partitions' owner.
fn hold_recipes(cluster: &mut Cluster, service: &Service) {
    cluster.keep_running(service.with_lock("/recipes/lock", |_| pending::<()>()));
    cluster.keep_running(service.read_lock("/recipes/shared").run(|_| pending::<()>()));
    cluster.keep_running(service.write_lock("/recipes/shared").run(|_| pending::<()>()));
    cluster.keep_running(service.permits("/recipes/semaphore", 3, 2).run(|_| pending::<()>()));
    cluster.keep_running(service.lead_with("/recipes/leader", "old", |_| pending::<()>()));
    cluster.keep_running(service.barrier("/recipes/barrier", 2));
    let partitioning = Partitioning::new(4).address("old");
    let own = |_, _| pending::<()>();
    cluster.keep_running(service.partitions("/recipes/partitions", partitioning, own));
    let schedule = Schedule::every(Duration::from_secs(2));
    cluster.keep_running(service.schedule("/recipes/schedule", schedule, |_, _| async {}));
    cluster.run(Duration::from_secs(3));
}

fn write_restored(dir: &Dir, backup: Vec<u8>) -> Result<()> {
    fs::write(dir.join("backup"), &backup)?;
    let restored = dir.join("restored");
    let id = node_id(1);
    let name = ClusterId::named("restored");
    let config = Config::restoring(name, id, [id], [backup.into()]).found_at_once(true).build()?;
    let mut cluster = Cluster::in_directories(&restored, vec![config])?;
    let client = owner(&cluster.hosts[0].client())?;
    cluster.wait(client.get(&Path::root(), Consistency::Linearizable))?;
    let view = cluster.wait(client.view())?;
    fs::write(dir.join("backup.expected"), listing(&view, &Path::root())?)?;

    cluster.wait(client.create(&path("/restored"), "written later", CreateMode::Persistent))?;
    cluster.run(Duration::from_secs(2));
    drop(cluster);
    write_expected_status(&restored, vec![Config::founding(name, id, [id]).build()?])
}

fn write_members(dir: &Dir) -> Result<()> {
    // The listeners only find free ports, and are closed before the members start.
    let listeners = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0"));
    let addresses = listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.to_string()));
    let addresses: Vec<String> = addresses.collect::<Result<_>>()?;
    let mut members = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let builder = Member::builder("members")
            .data(dir.join((index + 1).to_string()))
            .listen(address)
            .founders(&addresses[..3])
            .configure(|config| {
                let mut limits = limits();
                limits.snapshot_log_bytes = 8 << 10;
                config.limits(limits)
            });
        members.push(builder.start()?);
    }
    while members.iter().any(|member| member.health().ready.is_err()) {
        thread::sleep(Duration::from_millis(100));
    }

    tokio::runtime::Builder::new_current_thread().build()?.block_on(use_recipes(&members[1]))?;
    members[0].put("/app/config/color", "blue").wait()?;
    members[3].put("/app/config/size", "10").wait()?;
    members[1].put("/app/deleted", "x").wait()?;
    // These writes take the log past the size for a snapshot.
    for number in 0..60 {
        members[2].put("/app/filler", format!("version {number} ").repeat(20)).wait()?;
    }
    members[2].put("/app/filler", "last version").wait()?;
    members[1].delete("/app/deleted").wait()?;
    members[0]
        .with_lock_blocking("/locks/report", |term| term.put("/app/report", "7").wait())??;
    let registration = members[3].register("/instances", "learner").wait()?;

    // The linearizable read brings the view up to date.
    members[0].get("/app/report").wait()?;
    let view = members[0].client().view().wait()?;
    fs::write(dir.join("expected"), listing(&view, &"/app".parse()?)?)?;
    fs::write(dir.join("addresses"), addresses.join("\n") + "\n")?;

    // Lets every member write its file `MEMBERS`, which lists the members and their addresses.
    thread::sleep(Duration::from_secs(3));
    drop(registration);
    for member in members.iter().rev() {
        member.stop()?;
    }
    (1..=members.len()).try_for_each(|number| compress_log(&dir.join(number.to_string())))
}

/// Replaces each log segment `NAME.log` by `NAME.log.gz`.
pub(crate) fn compress_log(dir: &Dir) -> Result<()> {
    for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let compressed = fs::File::create(path.with_extension("log.gz"))?;
            let mut encoder = GzEncoder::new(compressed, Compression::best());
            io::copy(&mut fs::File::open(&path)?, &mut encoder)?;
            encoder.finish()?;
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Lists a subtree, one znode per line: path, czxid, mzxid, version, lifetime and data.
fn listing(view: &View, path: &Path) -> Result<String> {
    let (data, stat) = view.read(path)?;
    let mut text = format!(
        "{path} {} {} {} {:?} {:?}\n",
        stat.czxid.as_u64(),
        stat.mzxid.as_u64(),
        stat.version,
        stat.lifetime,
        String::from_utf8_lossy(&data)
    );
    for child in view.list(&List::of(path.clone()))?.children {
        let child = format!("{}/{}", path.as_str().trim_end_matches('/'), child.name);
        text += &listing(view, &child.parse()?)?;
    }
    Ok(text)
}
