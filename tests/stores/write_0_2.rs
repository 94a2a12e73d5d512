//! Writes `tests/stores/0.2`, which later releases must open:
//!
//! - `1`, `2`, `3`: the stores of three founders under the 0.2 rules, each with a version 2
//!   snapshot and a log tail. `expected` has the status of each after it is opened.
//! - `backup`: an image of that cluster. `backup.expected` lists the znodes after a restore.
//! - `members`: the directories of three voting `Member`s and a learner. Their log segments are
//!   preallocated and mostly empty, so they are compressed. `members/expected` lists the znodes.
//!
//! Run it as an example in a checkout of release 0.2.0:
//! `cp write_0_2.rs CHECKOUT/examples/ && cargo run --example write_0_2 -- DIRECTORY`

use std::{
    error::Error,
    fmt::Write as _,
    fs, io,
    net::TcpListener,
    path::Path as Dir,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use quorate::{
    Acl, Check, ClusterId, Config, CreateMode, DigestId, Guard, Identities, Identity, Limits, List,
    Member, NodeId, Now, Op, Path, Quota, Release, Txn, View,
    client::{Client, Clock, Completion},
    driver::{Host, Inbox, Log, MemoryNetwork},
    node::Consistency,
    wal::{OsFs, Wal, WalOptions},
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    if env!("CARGO_PKG_VERSION") != "0.2.0" {
        return Err("this program must be built in a checkout of release 0.2.0".into());
    }
    let dir = std::env::args().nth(1).ok_or("name a directory that does not exist yet")?;
    let dir = Dir::new(&dir);
    fs::create_dir(dir)?;
    write_founders(dir)?;
    write_expected_status(dir)?;
    write_expected_backup(dir)?;
    write_members(&dir.join("members"))
}

/// Hosts on virtual time.
struct Cluster {
    hosts: Vec<Host>,
    now: Arc<Mutex<Duration>>,
}

impl Cluster {
    fn founders(dir: &Dir) -> Result<Self> {
        let ids = [1, 2, 3].map(node_id);
        let config = |id| Config::founding(ClusterId::named("stores"), id, ids).limits(limits());
        let configs = ids.into_iter().map(|id| Ok(config(id).build()?));
        Self::open(dir, "stores", configs.collect::<Result<_>>()?)
    }

    fn open(dir: &Dir, name: &str, configs: Vec<Config>) -> Result<Self> {
        let network = MemoryNetwork::new();
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let mut hosts = Vec::new();
        for config in configs {
            let id = config.id();
            let dir = dir.join(id.to_string());
            fs::create_dir_all(&dir)?;
            let mut options = WalOptions::default();
            // Small segments and no spare ones keep the checked-in files small.
            options.segment_bytes = 8 << 10;
            options.spares_max = 0;
            let (wal, restored) =
                Wal::open_with(Arc::new(OsFs), &dir, ClusterId::named(name), id, options)?;
            let inbox = Inbox::new();
            let transport = network.connect(id, inbox.clone());
            let host = Host::new(config, Log::Wal(Box::new(wal)), restored, transport, inbox)?;
            let now = Arc::clone(&now);
            let clock = Clock::new(move || *now.lock().expect("one thread"));
            // Each host counts up from its own id in place of random bytes, so no two draws are
            // equal.
            let mut random = id.as_u64();
            hosts.push(host.simulated(clock, move || {
                random += 1000;
                u128::from(random).to_le_bytes()
            }));
        }
        Ok(Self { hosts, now })
    }

    /// Advances the time by one tick. Each host gets eight turns, so that several messages can go
    /// back and forth in it.
    fn step(&mut self) {
        let mono = {
            let mut now = self.now.lock().expect("one thread");
            *now += Duration::from_millis(50);
            *now
        };
        let wall_ms = 1_700_000_000_000 + mono.as_millis() as u64;
        for _ in 0..8 {
            for host in &mut self.hosts {
                let turn = host.turn(Now { mono, wall_ms });
                for done in turn.housework.into_iter().filter_map(|task| task.run()) {
                    host.background_task_done(done);
                }
            }
        }
    }

    fn wait<T>(&mut self, mut completion: Completion<T>) -> Result<T> {
        loop {
            if let Some(result) = completion.try_take() {
                return Ok(result?);
            }
            self.step();
        }
    }
}

fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("not 0")
}

/// Returns limits so small that the writes cause snapshots, and overflow the history.
fn limits() -> Limits {
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 24 << 10;
    limits.history_count_max = 40;
    limits
}

/// Returns a client that may read `/secret`.
fn owner(client: &Client) -> Result<Client> {
    let ann = Identity::Digest(DigestId::new("ann", "hash")?);
    Ok(client.with_identities(Identities::new([ann])?))
}

/// Writes every kind of state, both before the last snapshot and after it, and takes the backup.
fn write_founders(dir: &Dir) -> Result<()> {
    let mut cluster = Cluster::founders(dir)?;
    let client = owner(&cluster.hosts[0].client())?;
    let path = |text: &str| text.parse::<Path>();
    let session = cluster.wait(client.open_session(Duration::from_secs(3600)))?;
    // Waits until the leader has activated the rules of this release.
    while cluster.hosts[0].node().status().release != (Release { major: 0, minor: 2 }) {
        cluster.step();
    }

    for name in ["/a", "/a/b", "/a/b/c", "/secret", "/quota"] {
        let data = format!("data of {name}");
        cluster.wait(client.create(&path(name)?, data, CreateMode::Persistent))?;
    }
    cluster.wait(client.set_acl(&path("/secret")?, Acl::creator(), None))?;
    let quota = Quota { nodes_hard: Some(1_000), bytes_hard: Some(1 << 20), ..Quota::default() };
    cluster.wait(client.set_quota(&path("/quota")?, Some(quota)))?;
    let lease = cluster.wait(session.grant_lease(Duration::from_secs(1800)))?;
    cluster.wait(lease.create(&path("/leased")?, "of a lease"))?;
    cluster.wait(session.create(&path("/ephemeral")?, "of a session", CreateMode::Ephemeral))?;
    cluster.wait(client.create(&path("/container")?, "", CreateMode::Container))?;
    cluster.wait(client.create(&path("/container/child")?, "", CreateMode::Persistent))?;
    let ttl = CreateMode::Ttl(Duration::from_secs(86_400));
    cluster.wait(client.create(&path("/ttl")?, "for a day", ttl))?;
    for _ in 0..3 {
        let prefix = Path::sequential_prefix("/a/n-")?;
        let mode = CreateMode::PersistentSequential;
        cluster.wait(session.create_sequential(prefix, "numbered", mode))?;
    }

    // New in 0.2: paths of more than 4,096 bytes, and limits that change.
    let long = path(&format!("/a/{}", "l".repeat(4_100)))?;
    cluster.wait(client.create(&long, "long path", CreateMode::Persistent))?;
    let mut lowered = limits();
    lowered.txn_ops_max = 5_000;
    cluster.wait(client.set_limits(lowered.clone()))?;

    // These writes cause a snapshot. The first change of limits is in it, and the second in the
    // log.
    for number in 0..150 {
        let data = format!("version {number}").repeat(20);
        cluster.wait(session.set(&path("/a/b")?, data, None))?;
    }

    lowered.subtree_nodes_max = 9_000;
    cluster.wait(client.set_limits(lowered))?;
    let guard = Guard { path: path("/a")?, check: Check::Exists(true) };
    let set = Op::Set { path: path("/a/b/c")?, data: "guarded".into(), version: None };
    cluster.wait(session.txn(Txn::new(set).guard(guard)))?;
    cluster.wait(client.delete_tree(&path("/a/b")?))?;
    cluster.wait(client.create(&path("/last")?, "not in the snapshot", CreateMode::Persistent))?;

    let image = cluster.wait(client.image())?;
    fs::write(dir.join("backup"), image.chunks().flatten().collect::<Vec<u8>>())?;

    // The session and the lease stay open in the stores.
    std::mem::forget((session, lease));
    // Lets every member record the commit index.
    (0..40).for_each(|_| cluster.step());
    Ok(())
}

/// Writes the file `expected`. It opens a copy of the stores, because opening a store changes it.
fn write_expected_status(dir: &Dir) -> Result<()> {
    let copy = tempfile::tempdir()?;
    for id in ["1", "2", "3"] {
        fs::create_dir(copy.path().join(id))?;
        for file in fs::read_dir(dir.join(id))? {
            let file = file?;
            fs::copy(file.path(), copy.path().join(id).join(file.file_name()))?;
        }
    }
    let mut expected = String::new();
    for host in &mut Cluster::founders(copy.path())?.hosts {
        // One turn applies the committed log. No time passes, so nothing expires.
        host.turn(Now { mono: Duration::ZERO, wall_ms: 0 });
        let status = host.node().status();
        writeln!(
            expected,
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
    Ok(fs::write(dir.join("expected"), expected)?)
}

fn write_expected_backup(dir: &Dir) -> Result<()> {
    let data = tempfile::tempdir()?;
    let id = node_id(1);
    let backup = [fs::read(dir.join("backup"))?.into()];
    let config = Config::restoring(ClusterId::named("restored"), id, [id], backup);
    let config = config.found_at_once(true).build()?;
    let mut cluster = Cluster::open(data.path(), "restored", vec![config])?;
    let client = owner(&cluster.hosts[0].client())?;
    // The linearizable read waits until the restored cluster serves.
    cluster.wait(client.get(&Path::root(), Consistency::Linearizable))?;
    let view = cluster.wait(client.view())?;
    Ok(fs::write(dir.join("backup.expected"), listing(&view, &Path::root())?)?)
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
fn compress_log(dir: &Dir) -> Result<()> {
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
