//! A cluster of one member on virtual time, for small stores. Each store is a directory with the
//! member's files in `1`, and its status after it is opened in `expected`.
//!
//! This module may only use the API of release 0.1.0, in which a `Switchboard` is a network in
//! memory, and *housework* is a host's background tasks.

#![allow(dead_code, deprecated, reason = "each release uses a part, under the names of 0.1")]

use std::{
    error::Error,
    fs,
    path::{Path as Dir, PathBuf},
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate::{
    ClusterId, Config, Limits, NodeId, Now, Path,
    client::{Client, Clock},
    driver::{Host, Inbox, Log, Switchboard},
    wal::{OsFs, Wal, WalOptions},
};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Returns the directory that the first argument names. Fails unless this is a build of `release`.
pub(crate) fn output(release: &str) -> Result<PathBuf> {
    if env!("CARGO_PKG_VERSION") != format!("{release}.0") {
        return Err(format!("this program must be built in a checkout of {release}.0").into());
    }
    Ok(std::env::args().nth(1).ok_or("name the directory of the release's stores")?.into())
}

/// Founds a cluster in `dir`, and calls `fill` once the rules of the running release are in force.
/// With the default `snapshot_log_bytes`, all writes are only in the log.
pub(crate) fn write(
    dir: &Dir,
    limits: Limits,
    fill: impl FnOnce(&mut Single, &Client) -> Result<()>,
) -> Result<()> {
    if dir.exists() {
        return Err(format!("{} exists, and must not be written again", dir.display()).into());
    }
    let id = node_id(1);
    let config = Config::founding(ClusterId::named("single"), id, [id]).limits(limits).build()?;
    let mut member = Single::open(&dir.join("1"), config.clone())?;
    member.await_leader();
    // The leader of a new cluster activates its own rules at once.
    member.run(Duration::from_secs(2));
    let client = member.host.client();
    fill(&mut member, &client)?;
    let written = member.host.node().status().applied;
    // Early releases record the commit index only together with a later entry.
    member.wait(client.set(&Path::root(), "last", None))?;
    member.run(Duration::from_secs(2));
    drop(member);

    let (copy, _dir) = Single::recover(&dir.join("1"), config)?;
    let status = copy.host.node().status();
    if status.applied < written {
        return Err("the last writes are beyond the stored commit index".into());
    }
    let expected = format!(
        "{} {} {} {:016x} {} {} {}\n",
        status.id,
        status.applied,
        status.zxid.as_u64(),
        status.digest,
        status.znodes,
        status.sessions,
        status.tree_bytes
    );
    Ok(fs::write(dir.join("expected"), expected)?)
}

/// A host on virtual time.
pub(crate) struct Single {
    pub(crate) host: Host,
    now: Arc<Mutex<Duration>>,
    /// The wall clock at the start. Changing it makes that clock jump.
    pub(crate) wall_start_ms: u64,
}

impl Single {
    pub(crate) fn open(dir: &Dir, config: Config) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let id = config.id();
        let mut options = WalOptions::default();
        // Small segments and no spare ones keep the checked-in files small.
        options.segment_bytes = 32 << 10;
        options.spares_max = 0;
        let (wal, restored) = Wal::open_with(Arc::new(OsFs), dir, config.cluster(), id, options)?;
        let inbox = Inbox::new();
        let transport = Switchboard::new().connect(id, inbox.clone());
        let host = Host::new(config, Log::Wal(Box::new(wal)), restored, transport, inbox)?;

        let now = Arc::new(Mutex::new(Duration::ZERO));
        let shared = Arc::clone(&now);
        let clock = Clock::new(move || *shared.lock().expect("no panic"));
        // A counter stands in for random bytes, so no two draws are equal.
        let mut random = 0_u128;
        let host = host.simulated(clock, move || {
            random += 1000;
            random.to_le_bytes()
        });
        Ok(Self { host, now, wall_start_ms: 1_700_000_000_000 })
    }

    /// Applies the committed log of a copy of the store, because opening a store changes it.
    pub(crate) fn recover(dir: &Dir, config: Config) -> Result<(Self, tempfile::TempDir)> {
        let copy = tempfile::tempdir()?;
        for file in fs::read_dir(dir)? {
            let file = file?;
            fs::copy(file.path(), copy.path().join(file.file_name()))?;
        }
        let mut member = Self::open(copy.path(), config)?;
        // No time passes, so nothing expires.
        member.host.turn(Now { mono: Duration::ZERO, wall_ms: 0 });
        Ok((member, copy))
    }

    pub(crate) fn await_leader(&mut self) {
        while !self.host.node().is_leader() {
            self.step(TICK);
        }
    }

    /// Advances the time, and gives the host enough turns to complete a write.
    pub(crate) fn step(&mut self, time: Duration) {
        let mono = {
            let mut now = self.now.lock().expect("no panic");
            *now += time;
            *now
        };
        let wall_ms = self.wall_start_ms + mono.as_millis() as u64;
        for _ in 0..8 {
            let turn = self.host.turn(Now { mono, wall_ms });
            for done in turn.housework.into_iter().filter_map(|task| task.run()) {
                self.host.housework_done(done);
            }
        }
    }

    pub(crate) fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.step(TICK);
        }
    }

    pub(crate) fn wait<F: IntoFuture>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future.into_future());
        loop {
            match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(output) => return output,
                Poll::Pending => self.step(TICK),
            }
        }
    }
}

pub(crate) fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("not 0")
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("a valid path")
}

const TICK: Duration = Duration::from_millis(50);
