//! Writes the stores that later releases must open: three founders with every kind of state. The
//! file `expected` beside them has one line for each founder, with its status after it is opened.
//!
//! Run it as an example of the release whose stores are wanted, in a checkout of it:
//! `cp write.rs CHECKOUT/examples/ && cargo run --example write -- FOLDER`
//!
//! It wrote `tests/stores/0.1`, and uses the API of that release: a `Switchboard` is a network in
//! memory, and *housework* is a host's background tasks.

use std::{
    error::Error,
    fmt::Write as _,
    fs,
    path::Path as Folder,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::{
    Acl, Check, ClusterId, Config, CreateMode, DigestId, Guard, Identities, Identity, Limits,
    NodeId, Now, Op, Path, Quota, Txn,
    client::{Clock, Completion},
    driver::{Host, Inbox, Log, Switchboard},
    wal::{OsFs, Wal, WalOptions},
};

/// Three hosts on virtual time.
struct Cluster {
    hosts: Vec<Host>,
    now: Arc<Mutex<Duration>>,
}

impl Cluster {
    fn open(folder: &Folder) -> Result<Self, Box<dyn Error>> {
        let (network, now) = (Switchboard::new(), Arc::new(Mutex::new(Duration::ZERO)));
        let hosts = (1..=3).map(|n| host(folder, n, &network, &now));
        Ok(Self { hosts: hosts.collect::<Result<_, _>>()?, now })
    }

    /// Advances the time by one tick. Each host gets eight turns, so that several messages can go
    /// back and forth in it.
    fn step(&mut self) {
        let mono = {
            let mut now = self.now.lock().expect("one thread");
            *now += Duration::from_millis(50);
            *now
        };
        for _ in 0..8 {
            for host in &mut self.hosts {
                let wall_ms = 1_700_000_000_000 + mono.as_millis() as u64;
                let turn = host.turn(Now { mono, wall_ms });
                for task in turn.housework {
                    if let Some(done) = task.run() {
                        #[allow(deprecated)]
                        host.housework_done(done);
                    }
                }
            }
        }
    }

    fn wait<T>(&mut self, mut answer: Completion<T>) -> Result<T, quorate::client::Error> {
        loop {
            if let Some(answer) = answer.try_take() {
                return answer;
            }
            self.step();
        }
    }
}

fn id(n: u64) -> NodeId {
    NodeId::new(n).expect("not 0")
}

fn config(n: u64) -> Result<Config, Box<dyn Error>> {
    let mut limits = Limits::default();
    // These limits are so small that the writes cause snapshots, and overflow the history.
    limits.snapshot_log_bytes = 24 << 10;
    limits.history_count_max = 40;
    let config = Config::founding(ClusterId::named("stores"), id(n), [1, 2, 3].map(id));
    Ok(config.limits(limits).build()?)
}

fn host(
    folder: &Folder,
    n: u64,
    network: &Switchboard,
    now: &Arc<Mutex<Duration>>,
) -> Result<Host, Box<dyn Error>> {
    let dir = folder.join(n.to_string());
    fs::create_dir_all(&dir)?;
    let mut options = WalOptions::default();
    // Small segments and no spare ones keep the checked-in files small.
    options.segment_bytes = 8 << 10;
    options.spares_max = 0;
    let fs = Arc::new(OsFs);
    let (wal, restored) = Wal::open_with(fs, &dir, ClusterId::named("stores"), id(n), options)?;
    let inbox = Inbox::new();
    let line = network.connect(id(n), inbox.clone());
    let host = Host::new(config(n)?, Log::Wal(Box::new(wal)), restored, line, inbox)?;
    // Each host counts up from its own id in place of random bytes, so no two draws are equal.
    let (now, mut draws) = (Arc::clone(now), n);
    Ok(host.simulated(Clock::new(move || *now.lock().expect("one thread")), move || {
        draws += 1000;
        u128::from(draws).to_le_bytes()
    }))
}

/// Writes every kind of state.
fn fill(cluster: &mut Cluster) -> Result<(), Box<dyn Error>> {
    let ann = Identity::Digest(DigestId::new("ann", "hash")?);
    let client = cluster.hosts[0].client();
    let own = client.with_identities(Identities::new([ann])?);
    let path = |text: &str| text.parse::<Path>();
    let session = cluster.wait(own.open_session(Duration::from_secs(3600)))?;
    for name in ["/a", "/a/b", "/a/b/c", "/secret", "/quota"] {
        cluster.wait(own.create(
            &path(name)?,
            format!("data of {name}"),
            CreateMode::Persistent,
        ))?;
    }
    cluster.wait(own.set_acl(&path("/secret")?, Acl::creator(), None))?;
    let quota = Quota { nodes_hard: Some(1_000), bytes_hard: Some(1 << 20), ..Quota::default() };
    cluster.wait(own.set_quota(&path("/quota")?, Some(quota)))?;
    let lease = cluster.wait(session.grant_lease(Duration::from_secs(1800)))?;
    cluster.wait(lease.create(&path("/leased")?, "of a lease"))?;
    cluster.wait(session.create(&path("/ephemeral")?, "of a session", CreateMode::Ephemeral))?;
    cluster.wait(own.create(&path("/container")?, "", CreateMode::Container))?;
    cluster.wait(own.create(&path("/container/child")?, "", CreateMode::Persistent))?;
    let ttl = CreateMode::Ttl(Duration::from_secs(86_400));
    cluster.wait(own.create(&path("/ttl")?, "for a day", ttl))?;
    for _ in 0..3 {
        let (prefix, mode) = (Path::sequential_prefix("/a/n-")?, CreateMode::PersistentSequential);
        cluster.wait(session.create_sequential(prefix, "numbered", mode))?;
    }
    // These writes cause a snapshot, so the later ones are only in the log.
    for n in 0..150 {
        cluster.wait(session.set(&path("/a/b")?, format!("version {n}").repeat(20), None))?;
    }
    let guard = Guard { path: path("/a")?, check: Check::Exists(true) };
    let txn = Txn::new(Op::Set { path: path("/a/b/c")?, data: "guarded".into(), version: None });
    cluster.wait(session.txn(txn.guard(guard)))?;
    cluster.wait(own.delete_tree(&path("/a/b")?))?;
    cluster.wait(own.create(&path("/last")?, "not in the snapshot", CreateMode::Persistent))?;
    // The session and the lease stay open in the stores.
    std::mem::forget((session, lease));
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let folder = std::env::args().nth(1).ok_or("name a folder that does not exist yet")?;
    let folder = Folder::new(&folder);
    let mut cluster = Cluster::open(folder)?;
    fill(&mut cluster)?;
    // These 2 s are ample time for every member to record the commit index.
    (0..40).for_each(|_| cluster.step());
    drop(cluster);

    // Record the status after reopening. Use a copy, because opening a store changes it.
    let copy = folder.with_extension("copy");
    for n in 1..=3 {
        let (from, to) = (folder.join(n.to_string()), copy.join(n.to_string()));
        fs::create_dir_all(&to)?;
        for file in fs::read_dir(from)? {
            let file = file?;
            fs::copy(file.path(), to.join(file.file_name()))?;
        }
    }
    let mut expected = String::new();
    for host in &mut Cluster::open(&copy)?.hosts {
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
    fs::write(folder.join("expected"), expected)?;
    fs::remove_dir_all(copy)?;
    Ok(())
}
