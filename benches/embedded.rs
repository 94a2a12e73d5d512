//! Compares the latency of a single write on the application's loop with that under a `Driver`.
//!
//! `cargo bench --bench embedded -- [DIR]`
//!
//! Each cluster has three members in this process, with logs in `DIR` and a network of in-memory
//! queues. One thread writes through a session on the leader. The clusters take turns in short
//! rounds, so that changes in the disk's speed affect them equally. The exit code is 1 if the
//! blocking loop misses its target.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time on real threads")]

use std::{
    collections::BTreeMap,
    error::Error,
    path::Path,
    process::ExitCode,
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::{disk, measure::percentile};
use quorate::{
    Client, ClusterId, Config, NodeId, Session,
    driver::{Driver, Host, Inbox, MemoryNetwork, Turn},
    status::Role,
    tree::CreateMode,
};
use testkit::wait;

type Outcome<T> = Result<T, Box<dyn Error>>;
type Inboxes = BTreeMap<NodeId, Inbox>;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Driver,
    /// A thread per member, which also writes the log.
    BlockingLoop,
    /// A tokio task per member, which also writes the log.
    AsyncLoop,
    AsyncLoopWithDiskThreads,
}

struct Cluster {
    session: Session,
    samples_ns: Vec<u64>,
    _drivers: Vec<Driver>,
    /// The loops end when this is dropped.
    _inboxes: Arc<Inboxes>,
}

const ROUNDS: usize = 20;
const WRITES_PER_ROUND: usize = 100;
const RATIO_MAX: f64 = 1.2;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome<()> {
    let parent = std::env::args().skip(1).find(|it| !it.starts_with("--"));
    let dir = tempfile::tempdir_in(parent.map_or_else(std::env::temp_dir, Into::into))?;
    println!("{}", disk::machine(dir.path())?);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(3).enable_all().build()?;
    let _entered = runtime.enter();
    let kinds = [Kind::Driver, Kind::BlockingLoop, Kind::AsyncLoop, Kind::AsyncLoopWithDiskThreads];
    let start = |kind| Cluster::start(kind, &dir.path().join(format!("{kind:?}")));
    let mut clusters = kinds.map(start).into_iter().collect::<Outcome<Vec<_>>>()?;
    for _ in 0..ROUNDS {
        clusters.iter_mut().try_for_each(Cluster::measure)?;
    }
    let medians: Vec<f64> =
        clusters.iter_mut().map(|it| percentile(&mut it.samples_ns, 0.5)).collect();
    println!("{:<26} {:>8} {:>8} {:>6}", "loop", "p50 us", "p99 us", "ratio");
    for ((kind, cluster), median) in kinds.iter().zip(&mut clusters).zip(&medians) {
        let p99 = percentile(&mut cluster.samples_ns, 0.99);
        println!(
            "{:<26} {median:>8.0} {p99:>8.0} {:>6.2}",
            format!("{kind:?}"),
            median / medians[0]
        );
    }
    if medians[1] > RATIO_MAX * medians[0] {
        return Err(format!("the blocking loop exceeds the ratio of {RATIO_MAX}").into());
    }
    Ok(())
}

impl Cluster {
    fn start(kind: Kind, dir: &Path) -> Outcome<Self> {
        let ids = (1..=3).filter_map(NodeId::new);
        let network = MemoryNetwork::new();
        let mut hosts = Vec::new();
        for id in ids.clone() {
            let config = Config::founding(ClusterId::named("bench"), id, ids.clone())
                .found_at_once(true)
                .build()?;
            let dir = dir.join(id.to_string());
            hosts.push(match kind {
                Kind::Driver => {
                    let inbox = Inbox::new();
                    Host::builder(config)
                        .transport(network.connect(id, inbox.clone()), inbox)
                        .open(dir.as_path())?
                }
                Kind::BlockingLoop | Kind::AsyncLoop => Host::builder(config).open(dir)?,
                Kind::AsyncLoopWithDiskThreads => {
                    Host::builder(config).open(dir)?.with_disk_threads()?
                }
            });
        }
        let clients: Vec<Client> = hosts.iter().map(Host::client).collect();
        let inboxes = Arc::new(hosts.iter().map(|host| (host.id(), host.inbox())).collect());
        let mut drivers = Vec::new();
        for host in hosts {
            let inboxes = Arc::downgrade(&inboxes);
            match kind {
                Kind::Driver => drivers.push(Driver::spawn(host)?),
                Kind::BlockingLoop => drop(thread::spawn(move || blocking_loop(host, &inboxes))),
                _ => drop(tokio::spawn(async_loop(host, inboxes))),
            }
        }
        let leads = |it: &&Client| it.status().wait().is_ok_and(|it| it.role == Role::Leader);
        let leader = wait::until_some("a leader", || clients.iter().find(leads));
        let session = leader.open_session(Duration::from_secs(60)).wait()?;
        session.create(&"/value".parse()?, "", CreateMode::Persistent).wait()?;
        Ok(Self { session, samples_ns: Vec::new(), _drivers: drivers, _inboxes: inboxes })
    }

    fn measure(&mut self) -> Outcome<()> {
        let path = "/value".parse()?;
        for _ in 0..WRITES_PER_ROUND {
            let started = Instant::now();
            self.session.set(&path, &[7; 100][..], None).wait()?;
            self.samples_ns.push(started.elapsed().as_nanos().try_into()?);
        }
        Ok(())
    }
}

/// Turns the host and sends its messages. Returns the timeout, or `None` once the cluster is gone.
fn turn(host: &mut Host, inboxes: &Weak<Inboxes>) -> Option<Duration> {
    let Turn { messages, timeout, .. } = host.turn(host.now());
    let inboxes = inboxes.upgrade()?;
    for message in messages {
        inboxes[&message.to].deliver(host.id(), message.bytes);
    }
    Some(timeout)
}

fn blocking_loop(mut host: Host, inboxes: &Weak<Inboxes>) {
    while let Some(timeout) = turn(&mut host, inboxes) {
        host.wait(timeout);
    }
}

async fn async_loop(mut host: Host, inboxes: Weak<Inboxes>) {
    while let Some(timeout) = turn(&mut host, &inboxes) {
        let _ = tokio::time::timeout(timeout, host.woken()).await;
    }
}
