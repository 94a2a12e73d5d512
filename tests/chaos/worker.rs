//! The process that `tests/chaos` runs on each machine. It uses the cluster continuously, and
//! prints the events that `history.py` describes and checks.
//!
//! `chaos_worker NAME FOUNDER,.. LISTEN DIRECTORY` runs a member. Without the last two arguments
//! it runs a remote client.
//!
//! | variable | effect |
//! |---|---|
//! | `PACE_MS` | the pause between two writes of a workload; 500 by default |
//! | `WORKLOADS` | the workloads to run, separated by commas; by default all but `fill` |
//! | `FILL_MIB` | the amount of data that `fill` writes |
//! | `TTL_MS`, `RECLAIM` | for a member, `session_ttl` and `reclaim_session` |
//! | `LEAVE` | if set, a member leaves the cluster when it stops |
//! | `SECRET_FILE` | the secret of the members, which is required |
//! | `PROBES` | for a member, as in `tests/programs/service` |
//!
//! SIGTERM stops the worker, SIGUSR1 prints the values that the workload `append` has stored below
//! `/list`, and SIGUSR2 stops the counters.
//!
//! The *counters* are znodes that only the holder of a leadership, a lock or a partition
//! increments, so a lost or repeated value shows a second holder. An operation is printed after its
//! response has arrived, for some kinds with the time at which it began.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "a program does I/O")]

#[path = "../programs/service/src/probes.rs"]
mod probes;

use std::{
    collections::VecDeque,
    env,
    error::Error as StdError,
    fmt::{Arguments, Write as _},
    process::{self, ExitCode},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{
    Bytes, Consistency, Member, Path,
    client::{Client, Error},
    service::{Assignment, Partitioning, Service, Term},
    tcp::ClusterSecret,
    tree::{CreateMode, List},
};
use rustix::time::{ClockId, clock_gettime};
use slog::{KV as _, Logger};
use tokio::{
    select,
    signal::unix::{SignalKind, signal},
    task::spawn,
    time::sleep,
};

/// Prints one event, with the current time.
macro_rules! record {
    ($($words:tt)*) => { println!("{:.6} {}", now(), format!($($words)*)) };
}

/// Set by SIGUSR2, so that all readers of a counter converge on its last value.
static COUNTERS_STOPPED: AtomicBool = AtomicBool::new(false);

/// The number of partitions. It must be the same as in `history.py`.
const PARTITIONS: u32 = 8;
/// The interval at which a job prints that it holds its term. `history.py` finds overlapping
/// holders from these events.
const HELD_INTERVAL: Duration = Duration::from_millis(50);
const FILL_VALUE_BYTES: usize = 64 << 10;
const FILL_WRITES_IN_FLIGHT: usize = 16;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    record!("exit {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn StdError>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, founders, rest @ ..] = &arguments[..] else {
        return Err("usage: chaos_worker NAME FOUNDER,.. [LISTEN DIRECTORY]".into());
    };
    let pace = Duration::from_millis(env::var("PACE_MS").map_or(Ok(500), |it| it.parse())?);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut print_values = signal(SignalKind::user_defined1())?;
    let mut stop_counters = signal(SignalKind::user_defined2())?;
    let id = format!("{name}.{}", process::id());
    record!("start {id}");

    let logger = Logger::root(EventDrain, slog::o!());
    let secret = ClusterSecret::from_file(env::var("SECRET_FILE")?)?;
    let (member, service) = if let [listen, data] = rest {
        let member = start_member(founders, listen, data, secret, logger)?;
        let service = member.service().clone();
        (Some(member), service)
    } else {
        let client = Client::connect(founders.split(',')).secret(secret).logger(logger);
        (None, Service::new(client.start()?))
    };
    let worker = Worker { service: service.clone(), id, pace };
    let selected = env::var("WORKLOADS").ok();
    let is_selected =
        |workload| selected.as_ref().map(|all| all.split(',').any(|name| name == workload));
    for workload in ["lead", "lock", "append", "put", "read", "follow", "own", "route"] {
        if is_selected(workload).unwrap_or(true) {
            spawn(worker.clone().run(workload));
        }
    }
    if is_selected("fill").unwrap_or(false) {
        fill(&service, env::var("FILL_MIB")?.parse()?).await?;
    }

    loop {
        select! {
            _ = print_values.recv() => match appended_values(service.client()).await {
                Ok(values) => record!("values {}", values.join(" ")),
                Err(error) => record!("error values {error}"),
            },
            _ = stop_counters.recv() => COUNTERS_STOPPED.store(true, Ordering::Relaxed),
            _ = terminate.recv() => break,
        }
    }
    record!("stopping");
    match member {
        Some(member) => member.shutdown().await?,
        None => service.close().await?,
    }
    record!("stopped");
    Ok(())
}

fn start_member(
    founders: &str,
    listen: &str,
    data: &str,
    secret: ClusterSecret,
    logger: Logger,
) -> Result<Arc<Member>, Box<dyn StdError>> {
    let mut builder = Member::builder("chaos").data(data).listen(listen).logger(logger);
    builder = builder.reclaim_session(env::var_os("RECLAIM").is_some());
    if let Ok(ttl_ms) = env::var("TTL_MS") {
        builder = builder.session_ttl(Duration::from_millis(ttl_ms.parse()?));
    }
    if env::var_os("LEAVE").is_some() {
        builder = builder.leave_on_stop(Duration::from_secs(30));
    }
    let member = Arc::new(builder.secret(secret).founders(founders.split(',')).start()?);
    // The tests of the other safeguards need the worst operator, who asks at every start.
    member.found();
    if let Ok(address) = env::var("PROBES") {
        probes::serve(&address, &member)?;
    }
    let monitored = Arc::clone(&member);
    thread::spawn(move || monitor(&monitored));
    Ok(member)
}

/// Adds this much data to the tree.
async fn fill(service: &Service, mebibytes: usize) -> Result<(), Error> {
    service.ready().await?;
    let value = Bytes::from(vec![b'x'; FILL_VALUE_BYTES]);
    let mut in_flight = VecDeque::new();
    for number in 0..(mebibytes << 20) / FILL_VALUE_BYTES {
        if in_flight.len() == FILL_WRITES_IN_FLIGHT {
            in_flight.pop_front().expect("it is full").await?;
        }
        in_flight.push_back(service.put(format!("/fill/{number}"), value.clone()));
    }
    for write in in_flight {
        write.await?;
    }
    record!("filled");
    Ok(())
}

/// Records each change of the member's health and status.
fn monitor(member: &Member) {
    let mut last_health = String::new();
    let mut last_status = String::new();
    loop {
        let health = member.health();
        let line = match (health.alive, health.ready) {
            (Err(reason), _) => format!("health dead {reason}"),
            (_, Err(reason)) => format!("health unready {reason}"),
            _ => "health ready".to_owned(),
        };
        record_if_changed(&mut last_health, line);

        if let Some(Ok(status)) = member.client().status().wait_timeout(Duration::from_secs(1)) {
            let line = format!(
                "status id={} role={:?} term={} voter={} voters={} members={}",
                status.id,
                status.role,
                status.term,
                status.members.get(&status.id).is_some_and(|it| it.voter),
                status.members.values().filter(|it| it.voter).count(),
                status.members.len(),
            );
            record_if_changed(&mut last_status, line);
        }
        thread::sleep(Duration::from_millis(300));
    }
}

fn record_if_changed(last: &mut String, line: String) {
    if *last != line {
        record!("{line}");
        *last = line;
    }
}

/// The workloads of one process.
#[derive(Clone)]
struct Worker {
    service: Service,
    /// Unique among all processes of a run.
    id: String,
    pace: Duration,
}

impl Worker {
    /// Runs a workload, and restarts it whenever it fails.
    async fn run(self, workload: &str) {
        loop {
            let result = match workload {
                "lead" => self.lead().await,
                "lock" => self.lock().await,
                "append" => self.append().await,
                "put" => self.put().await,
                "read" => self.read().await,
                "own" => self.own().await,
                "route" => self.route().await,
                _ => self.follow().await,
            };
            if let Err(error) = result {
                record!("error {workload} {error}");
            }
            sleep(self.pace).await;
        }
    }

    /// Increments the counter `/lead` for as long as this process is the elected leader.
    async fn lead(&self) -> Result<(), Error> {
        let worker = self.clone();
        let job = move |term: Term| {
            let worker = worker.clone();
            async move {
                let count = async {
                    loop {
                        worker.increment("lead", &term).await;
                        sleep(worker.pace).await;
                    }
                };
                select! {
                    biased;
                    () = record_held("lead", &term, HELD_INTERVAL) => {}
                    () = count => {}
                }
            }
        };
        self.service.lead("/leader", job).await
    }

    /// Increments the counter `/lock` once, under a lock.
    async fn lock(&self) -> Result<(), Error> {
        let worker = self.clone();
        let job = |term: Term| async move {
            let count = worker.increment("lock", &term);
            select! {
                biased;
                () = record_held("lock", &term, HELD_INTERVAL) => {}
                () = count => {}
            }
        };
        self.service.with_lock("/mutex", job).await?;
        sleep(self.pace * 2).await;
        Ok(())
    }

    /// Increments the counter `/partN` of each partition that this process owns.
    async fn own(&self) -> Result<(), Error> {
        let worker = self.clone();
        let job = move |partition: u32, term: Term| async move {
            let counter = format!("part{partition}");
            let count = async {
                while !term.is_stopping() {
                    worker.increment(&counter, &term).await;
                    select! { () = sleep(worker.pace * 4) => {}, () = term.stopping() => {} }
                }
                // A last write during the notice, as a job saves its progress. The next owner must
                // see it.
                worker.increment(&counter, &term).await;
            };
            let held = record_held(&counter, &term, HELD_INTERVAL * 2);
            select! { biased; () = held => {}, () = count => {} }
        };
        let partitioning = Partitioning::new(PARTITIONS).address(self.id.clone());
        self.service.partitions("/partitions", partitioning, job).await
    }

    /// Follows the owners of the partitions.
    async fn route(&self) -> Result<(), Error> {
        let assignment = self.service.follow_partitions("/partitions").await?;
        record!("owners {}", owners(&assignment.get()));
        loop {
            let changed = assignment.changed().await?;
            record!("owners {}", owners(&changed));
        }
    }

    /// Reads a counter and writes the next value. Only mutual exclusion makes this atomic.
    async fn increment(&self, counter: &str, term: &Term) {
        if COUNTERS_STOPPED.load(Ordering::Relaxed) {
            return;
        }
        let path = format!("/{counter}");
        let token = term.token().as_u64();
        let incremented = async {
            let next = number(self.service.get(&path).await?) + 1;
            term.put(&path, next.to_string()).await.map(|()| next)
        };
        match incremented.await {
            Ok(next) => record!("{counter} {token} {next}"),
            Err(error) => record!("error {counter} {error}"),
        }
    }

    /// Appends unique values to `/list`, until the session ends.
    async fn append(&self) -> Result<(), Error> {
        let client = self.service.client();
        let session = client.open_session(Service::TTL).await?;
        while session.over().is_none() {
            let began = now();
            let value = format!("{}@{began:.6}", self.id);
            let prefix = Path::sequential_prefix("/list/e-").expect("a valid prefix");
            match session.create_sequential(prefix, value.clone(), CreateMode::Persistent).await {
                Ok(_) => record!("append {began:.6} {value}"),
                Err(error) if error.outcome_unknown() => record!("unknown {value} {error}"),
                Err(error) => {
                    record!("refused {value} {error}");
                    // The first append of a run is refused because the parent is missing.
                    let _ = client.create(&list_path(), "", CreateMode::Persistent).await;
                }
            }
            sleep(self.pace * 2).await;
        }
        Ok(())
    }

    async fn put(&self) -> Result<(), Error> {
        let began = now();
        self.service.put(format!("/put/{}", self.id), began.to_string()).await?;
        record!("put {began:.6}");
        Ok(())
    }

    async fn read(&self) -> Result<(), Error> {
        let began = now();
        let value = number(self.service.get("/lead").await?);
        record!("read {began:.6} {value}");
        sleep(self.pace).await;
        Ok(())
    }

    /// Registers this process, and follows the registry and the counter `/lead`.
    async fn follow(&self) -> Result<(), Error> {
        let _registration = self.service.register("/instances", self.id.clone()).await?;
        let living = self.service.living("/instances").await?;
        let counter = self.service.follow("/lead").await?;
        let names = |all: Vec<_>| all.iter().map(text).collect::<Vec<_>>().join(" ");
        record!("living {}", names(living.get()));
        record!("follow {}", number(counter.get()));
        loop {
            select! {
                all = living.changed() => record!("living {}", names(all?)),
                value = counter.changed() => record!("follow {}", number(value?)),
            }
        }
    }
}

/// Records repeatedly that the term was held at some moment between `before` and the time of the
/// event. A single time would not do, because the process can be paused around the check.
async fn record_held(counter: &str, term: &Term, interval: Duration) {
    loop {
        let before = now();
        if term.is_held() {
            record!("held {counter} {} {before:.6}", term.token().as_u64());
        }
        sleep(interval).await;
    }
}

/// Lists the owner of each partition, or `-` if it has none.
fn owners(assignment: &Assignment) -> String {
    let owner = |partition| assignment.owner(partition).map_or("-".into(), text);
    (0..assignment.count()).map(owner).collect::<Vec<_>>().join(" ")
}

/// Returns the values of all children of `/list`.
async fn appended_values(client: &Client) -> Result<Vec<String>, Error> {
    let mut values = Vec::new();
    let mut request = List::of(list_path()).with_data();
    loop {
        let page = client.list(request.clone(), Consistency::Linearizable).await?;
        values.extend(page.children.iter().filter_map(|it| it.data.as_ref()).map(text));
        let Some(last) = page.resume else { return Ok(values) };
        request = request.after(last);
    }
}

/// Prints the library's log records as events.
struct EventDrain;

impl slog::Drain for EventDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        if record.level().is_at_least(slog::Level::Info) {
            let mut line = LogLine(record.msg().to_string());
            let _ = record.kv().serialize(record, &mut line);
            record!("log {} {}", record.level(), line.0);
        }
        Ok(())
    }
}

struct LogLine(String);

impl slog::Serializer for LogLine {
    fn emit_arguments(&mut self, key: slog::Key, value: &Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}

/// Returns `CLOCK_MONOTONIC` in seconds, which all processes of a run share.
fn now() -> f64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn list_path() -> Path {
    Path::new("/list").expect("a valid path")
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}

/// Returns the value of a counter, which is 0 until its first write.
fn number(value: Option<impl AsRef<[u8]>>) -> u64 {
    value.and_then(|it| text(it).parse().ok()).unwrap_or(0)
}
