//! Measures a member's memory, disk, restart time, maintenance pauses and CPU time. Needs Linux.
//!
//! `cargo bench -p embedding --bench footprint -- [--quick] [--days N] [SCENARIO]..`
//!
//! It is one file, and uses only the API of release 0.3, so that it can measure that release too.
//! Stores are created in `TMPDIR`.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures time and memory")]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    env, fs,
    io::{self, BufRead as _, BufReader},
    net::TcpListener,
    path::Path,
    process::{self, Child, Command, ExitCode, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use quorate::{
    Bytes, ClusterId, Config, Member, NodeId, Now, Service,
    client::{Client, Clock, Completion},
    driver::{Host, Inbox, Storage},
    internal::MemoryFs,
    options::Limits,
    store::{Batch, BoxError, Change, MemoryStore, Store},
};
use redb::{Database, ReadableTable as _, TableDefinition};
use tempfile::TempDir;

type Outcome<T = ()> = Result<T, BoxError>;

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Outcome {
    let words: Vec<String> = env::args().skip(1).filter(|word| word != "--bench").collect();
    if let ["member", dir, address, founders, limits] = borrowed(&words)[..] {
        let _member = start_member(Path::new(dir), address, founders, limits)?;
        println!("ready");
        return Ok(io::stdin().read_line(&mut String::new()).map(drop)?);
    }
    let is_quick = words.iter().any(|word| word == "--quick");
    let days = words.iter().skip_while(|word| *word != "--days").nth(1);
    let days = days.map_or(Ok(if is_quick { 1 } else { 14 }), |days| days.parse())?;
    let mut scenarios = borrowed(&words);
    scenarios.retain(|word| word.starts_with(char::is_alphabetic));
    if scenarios.is_empty() {
        scenarios = SCENARIOS.into_iter().filter(|name| !is_quick || *name != "million").collect();
    }
    let writes = if is_quick { 300_000 } else { 1_000_000 };
    match scenarios[..] {
        ["new"] => small_tree("unset", writes),
        ["existing"] => small_tree("default", writes),
        ["peak"] => peaks(100_000),
        ["million"] => peaks(1_000_000),
        ["idle"] => idle(days),
        ["pause"] => pause(),
        ["log"] => latency("log", if is_quick { 20_000 } else { 200_000 }),
        ["redb"] => latency("redb", if is_quick { 20_000 } else { 200_000 }),
        ["cpu"] => cpu(SECOND * if is_quick { 3 } else { 25 }),
        [other] => Err(format!("unknown scenario {other}: must be in {SCENARIOS:?}").into()),
        // Each gets a process, because memory that one has freed would hide the next one's.
        _ => scenarios.iter().try_for_each(|scenario| {
            let mut command = Command::new(env::current_exe()?);
            command.args([scenario, "--days", &days.to_string()]);
            let status = command.args(is_quick.then_some("--quick")).status()?;
            status.success().then_some(()).ok_or(format!("{scenario} failed: {status}").into())
        }),
    }
}

fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// Measures a follower after many writes to 1,000 znodes.
fn small_tree(limits: &'static str, writes: usize) -> Outcome {
    let mut cluster = Processes::start(limits)?;
    let began = Instant::now();
    let mut loaded_disk = 0.0_f64;
    for first in (0..writes).step_by(20_000) {
        put(cluster.leader.service(), (first..first + 20_000).map(|n| n % 1_000), 256, 512)?;
        loaded_disk = loaded_disk.max(cluster.disk_mib()?);
    }
    let rate = writes as f64 / began.elapsed().as_secs_f64();
    thread::sleep(SECOND * if writes < 1_000_000 { 18 } else { 30 });
    let follower = memory_mib(cluster.pid(), "VmRSS")?;
    let leader = memory_mib(process::id(), "VmRSS")?;
    let disk = cluster.disk_mib()?;
    let mut restarts = [(); 3].map(|()| Duration::ZERO);
    for time in &mut restarts {
        cluster.kill()?;
        *time = cluster.restart()?;
    }
    restarts.sort();
    println!(
        "small tree, {limits} limits: memory {follower:.0} MiB (leader {leader:.0}), disk \
         {disk:.0} MiB ({loaded_disk:.0} at {rate:.0} writes/s), restart {} ms",
        restarts[1].as_millis()
    );
    Ok(())
}

/// Compares the peak memory of a follower with its memory at rest.
fn peaks(znodes: usize) -> Outcome {
    let mut cluster = Processes::start("unset")?;
    let service = cluster.leader.service().clone();
    put(&service, 0..znodes, 100, 512)?;
    put(&service, scattered(znodes).take(50_000), 100, 512)?;
    thread::sleep(2 * SECOND);
    let running = memory_mib(cluster.pid(), "VmRSS")?;
    let report = |phase: &str, cluster: &Processes| -> Outcome {
        let peak = memory_mib(cluster.pid(), "VmHWM")?;
        let ratio = peak / running;
        println!("{znodes} znodes, {running:.0} MiB: {phase} {peak:.0} MiB, {ratio:.2} times");
        Ok(())
    };
    fs::write(format!("/proc/{}/clear_refs", cluster.pid()), "5")?;
    let before = cluster.snapshots()?;
    let mut numbers = scattered(znodes);
    while cluster.snapshots()?.is_subset(&before) {
        put(&service, numbers.by_ref().take(10_000), 100, 512)?;
    }
    report("snapshot", &cluster)?;
    put(&service, numbers.by_ref().take(znodes), 100, 512)?;
    cluster.kill()?;
    cluster.restart()?;
    report("restart", &cluster)?;
    for percent in [10, 100] {
        cluster.kill()?;
        // These writes exceed the log in memory, so the follower needs a snapshot.
        put(&service, [0; 8_000].into_iter(), 10_000, 64)?;
        put(&service, 0..znodes / 100 * percent, 100, 512)?;
        cluster.restart()?;
        report(&format!("catch-up with {percent}% changed"), &cluster)?;
    }
    Ok(())
}

/// Counts the snapshots that a follower receives after a pause of 1 s.
fn pause() -> Outcome {
    let cluster = Processes::start("no snapshots")?;
    let before = cluster.snapshots()?;
    let load = Load::start(cluster.leader.service(), 1_000, 10);
    for signal in ["-STOP", "-CONT", "-STOP", "-CONT"] {
        thread::sleep(SECOND);
        Command::new("kill").args([signal, &cluster.pid().to_string()]).status()?;
    }
    thread::sleep(2 * SECOND);
    load.finish()?;
    let count = cluster.snapshots()?.difference(&before).count();
    println!("two pauses of 1 s at 10,000 writes/s: {count} snapshots");
    Ok(())
}

/// Measures the CPU time of all three members, including the client.
fn cpu(time: Duration) -> Outcome {
    let cluster = Processes::start("unset")?;
    let service = cluster.leader.service();
    put(service, (0..100_000).map(|n| n % 10_000), 256, 512)?;
    let pids = [process::id(), cluster.followers[0].id(), cluster.followers[1].id()];
    let used = || pids.iter().map(|pid| cpu_ns(*pid)).sum::<Outcome<u64>>();
    for in_flight in [1, 64, 512] {
        let before = used()?;
        let began = Instant::now();
        let numbers = scattered(10_000).take_while(|_| began.elapsed() < time);
        let writes = put(service, numbers, 256, in_flight)? as f64;
        let cpu_us = (used()? - before) as f64 / 1e3 / writes;
        let rate = writes / began.elapsed().as_secs_f64();
        println!("{in_flight} in flight: {cpu_us:.1} us of CPU per write, {rate:.0} writes/s");
    }
    Ok(())
}

/// Runs a member with one session in virtual time.
fn idle(days: u64) -> Outcome {
    let id = NodeId::new(1).ok_or("1 is an id")?;
    let cluster = ClusterId::named("idle");
    let log = quorate::internal::open_wal(
        Arc::new(MemoryFs::new()),
        Path::new("data"),
        cluster,
        id,
        Default::default(),
    )?;
    for (name, storage) in [("store", Storage::from(MemoryStore::new())), ("log", log.into())] {
        // Longer ticks save time, and the log still gains two entries per second.
        let config = Config::founding(cluster, id, [id]).tick_interval(SECOND / 4);
        let micros = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&micros);
        let clock = Clock::new(move || Duration::from_micros(shared.load(Relaxed)));
        let builder = Host::builder(config.found_at_once(true).build()?);
        let mut host = builder.simulated(clock, || [1; 16]).open(storage)?;
        let service = Service::new(host.client());
        let _ready = service.ready();
        let mut cells = Vec::new();
        for part in 1..=4 {
            let mut disk_max = 0;
            for hour in (part - 1) * days * 6..part * days * 6 {
                let status = service.client().status();
                while micros.load(Relaxed) < (hour + 1) * 3_600_000_000 {
                    let now = micros.load(Relaxed);
                    let mono = Duration::from_micros(now);
                    let turn = host.turn(Now { mono, wall_ms: 1_700_000_000_000 + now / 1_000 });
                    micros.fetch_add(turn.timeout.as_micros() as u64, Relaxed);
                }
                let disk = status.wait()?.disk;
                disk_max = disk_max.max(disk.log_bytes + disk.snapshot_bytes);
            }
            let memory = memory_mib(process::id(), "VmRSS")?;
            cells.push(format!("{:.1} and {memory:.0}", disk_max as f64 / MIB));
        }
        let cells = cells.join(", ");
        println!("idle on a {name}, disk and memory in MiB by quarter of {days} days: {cells}");
    }
    Ok(())
}

/// Measures the latency of 5,000 writes per second on three hosts in this process.
fn latency(storage: &'static str, znodes: usize) -> Outcome {
    let hosts = Hosts { dir: tempfile::tempdir()?, storage, inboxes: Arc::default() };
    let mut running = (1..=3).map(|id| hosts.start(id)).collect::<Outcome<Vec<_>>>()?;
    let service = Service::new(running[0].client.clone());
    service.ready().wait()?;
    take_leadership(service.client())?;
    put(&service, 0..znodes, 256, 512)?;
    let write_time = SECOND * (1 + znodes as u32 / 25_000);
    thread::sleep(2 * write_time);

    // Maintenance shows as a change in the size of the snapshots, or as a shrinking log.
    let disk = |host: &RunningHost| host.client.status().wait().map(|status| status.disk);
    let mut disks = running.iter().map(disk).collect::<Result<Vec<_>, _>>()?;
    let mut compacted = BTreeSet::new();
    let mut events: Vec<Instant> = Vec::new();
    let load = Load::start(&service, znodes, 5);
    let mut end = Instant::now() + 600 * SECOND;
    while Instant::now() < end {
        thread::sleep(SECOND / 10);
        for (at, host) in running.iter().enumerate() {
            let now = disk(host)?;
            let has_shrunk = now.log_bytes < disks[at].log_bytes;
            if has_shrunk || now.snapshot_bytes != disks[at].snapshot_bytes {
                events.push(Instant::now());
            }
            if has_shrunk && compacted.insert(at) && compacted.len() == 3 {
                end = Instant::now() + 4 * SECOND;
            }
            disks[at] = now;
        }
    }
    let is_disturbed = |(due, _): &(Instant, Duration)| {
        events.iter().any(|event| (*event - write_time..*event + SECOND / 2).contains(due))
    };
    let (maintenance, calm): (Vec<_>, Vec<_>) = load.finish()?.into_iter().partition(is_disturbed);

    running.pop().ok_or("three hosts run")?.stop()?;
    put(&service, [0; 1_000].into_iter(), 10_000, 64)?;
    put(&service, 0..10_000, 256, 512)?;
    let commit = service.client().status().wait()?.commit;
    let load = Load::start(&service, znodes, 5);
    running.push(hosts.start(3)?);
    while running[2].client.status().wait()?.applied < commit {
        thread::sleep(SECOND / 10);
    }
    thread::sleep(2 * SECOND);
    let [calm, maintenance, catch_up] = [calm, maintenance, load.finish()?].map(p999_ms);
    println!(
        "p99.9 on {storage}, {znodes} znodes: undisturbed {calm:.1} ms, snapshot or compaction \
         {maintenance:.1} ms ({:.1} times), catch-up {catch_up:.1} ms ({:.1} times)",
        maintenance / calm,
        catch_up / calm
    );
    running.into_iter().try_for_each(RunningHost::stop)
}

fn p999_ms(mut samples: Vec<(Instant, Duration)>) -> f64 {
    samples.sort_by_key(|(_, latency)| *latency);
    let sample = samples.get(samples.len() * 999 / 1_000);
    sample.map_or(f64::NAN, |(_, latency)| latency.as_secs_f64() * 1e3)
}

/// A leader in this process, and two followers in others. The first follower is measured.
struct Processes {
    followers: Vec<Child>,
    leader: Member,
    addresses: Vec<String>,
    limits: &'static str,
    dir: TempDir,
}

impl Processes {
    fn start(limits: &'static str) -> Outcome<Self> {
        let dir = tempfile::tempdir()?;
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
        let addresses = listeners.map(|listener| Ok(listener?.local_addr()?.to_string()));
        let addresses = addresses.into_iter().collect::<Outcome<Vec<_>>>()?;
        let spawn = |index| spawn_member(dir.path(), &addresses, index, limits);
        let mut followers = vec![spawn(1)?, spawn(2)?];
        let founders = addresses.join(",");
        let leader = start_member(&dir.path().join("0"), &addresses[0], &founders, limits)?;
        followers.iter_mut().try_for_each(await_ready)?;
        take_leadership(leader.client())?;
        Ok(Self { followers, leader, addresses, limits, dir })
    }

    fn pid(&self) -> u32 {
        self.followers[0].id()
    }

    fn kill(&mut self) -> Outcome {
        self.followers[0].kill()?;
        Ok(self.followers[0].wait().map(drop)?)
    }

    /// Returns the time until the follower is ready.
    fn restart(&mut self) -> Outcome<Duration> {
        let began = Instant::now();
        self.followers[0] = spawn_member(self.dir.path(), &self.addresses, 1, self.limits)?;
        await_ready(&mut self.followers[0])?;
        Ok(began.elapsed())
    }

    fn files(&self) -> Outcome<impl Iterator<Item = fs::DirEntry>> {
        Ok(self.dir.path().join("1").read_dir()?.flatten())
    }

    fn disk_mib(&self) -> Outcome<f64> {
        let lengths = self.files()?.flat_map(|file| file.metadata()).map(|data| data.len());
        Ok(lengths.sum::<u64>() as f64 / MIB)
    }

    fn snapshots(&self) -> Outcome<BTreeSet<String>> {
        let names = self.files()?.flat_map(|file| file.file_name().into_string());
        Ok(names.filter(|name| name.ends_with(".snap")).collect())
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for follower in &mut self.followers {
            let _ = follower.kill().and_then(|()| follower.wait());
        }
    }
}

fn spawn_member(dir: &Path, addresses: &[String], index: usize, limits: &str) -> Outcome<Child> {
    let mut command = Command::new(env::current_exe()?);
    command.arg("member").arg(dir.join(index.to_string()));
    command.args([&addresses[index], &addresses.join(","), limits]);
    Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?)
}

fn await_ready(member: &mut Child) -> Outcome {
    let output = member.stdout.as_mut().ok_or("the output is piped")?;
    BufReader::new(output).lines().next().ok_or("a member has failed to start")??;
    Ok(())
}

/// Starts a member, and waits until it is ready. Configured limits keep the history of 16 MiB, as
/// the clusters of earlier releases do.
fn start_member(dir: &Path, address: &str, founders: &str, limits: &str) -> Outcome<Member> {
    let mut builder = Member::builder("footprint").data(dir).listen(address);
    if limits != "unset" {
        let mut configured = Limits::default();
        if limits == "no snapshots" {
            configured.snapshot_log_bytes = 1 << 40;
        }
        builder = builder.configure(move |config| config.limits(configured.clone()));
    }
    let member = builder.founders(founders.split(',')).found_at_once(true).start()?;
    while member.ready().wait().is_err() {}
    Ok(member)
}

fn take_leadership(client: &Client) -> Outcome {
    loop {
        let status = client.status().wait()?;
        if status.leader == Some(status.id) {
            return Ok(());
        }
        // A refusal is retried.
        let _ = client.transfer_leader(status.id).wait();
        thread::sleep(SECOND / 10);
    }
}

/// The storage and the network of hosts in this process.
struct Hosts {
    dir: TempDir,
    storage: &'static str,
    inboxes: Arc<Mutex<BTreeMap<NodeId, Inbox>>>,
}

struct RunningHost {
    client: Client,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Hosts {
    fn start(&self, id: u64) -> Outcome<RunningHost> {
        let path = self.dir.path().join(id.to_string());
        let storage: Storage =
            if self.storage == "redb" { Redb(Database::create(path)?).into() } else { path.into() };
        let mut limits = Limits::default();
        limits.snapshot_log_bytes = 24 << 20;
        limits.log_tail_bytes_max = 8 << 20;
        limits.history_bytes_max = 4 << 20;
        let id = NodeId::new(id).ok_or("ids start at 1")?;
        let founders = (1..=3).filter_map(NodeId::new);
        let config = Config::founding(ClusterId::named("latency"), id, founders)
            .found_at_once(true)
            .limits(limits);
        let mut host = Host::builder(config.build()?).open(storage)?.with_disk_threads()?;
        let inboxes = Arc::clone(&self.inboxes);
        inboxes.lock().expect("no thread panics").insert(id, host.inbox());
        let client = host.client();
        let stops = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stops);
        let thread = thread::spawn(move || {
            while !is_stopped.load(Relaxed) {
                let turn = host.turn(host.now());
                for message in turn.messages {
                    let inbox = inboxes.lock().expect("no thread panics").get(&message.to).cloned();
                    inbox.inspect(|inbox| _ = inbox.deliver(id, message.bytes));
                }
                host.wait(turn.timeout);
            }
            inboxes.lock().expect("no thread panics").remove(&id);
        });
        Ok(RunningHost { client, stops, thread })
    }
}

impl RunningHost {
    fn stop(self) -> Outcome {
        self.stops.store(true, Relaxed);
        self.thread.join().map_err(|_| "a host has panicked")?;
        // Its disk thread closes the store.
        thread::sleep(SECOND / 2);
        Ok(())
    }
}

struct Redb(Database);

impl Store for Redb {
    fn load(&mut self) -> Outcome<BTreeMap<u64, Bytes>> {
        let transaction = self.0.begin_write()?;
        let mut records = BTreeMap::new();
        for row in transaction.open_table(RECORDS)?.iter()? {
            let (key, record) = row?;
            records.insert(key.value(), Bytes::copy_from_slice(record.value()));
        }
        Ok(records)
    }

    fn commit(&mut self, batch: Batch) -> Outcome {
        let transaction = self.0.begin_write()?;
        let mut table = transaction.open_table(RECORDS)?;
        for change in batch {
            match change {
                Change::Put { key, record } => drop(table.insert(key, &*record)?),
                Change::Remove { keys } => {
                    let present = table.range(keys)?.map(|row| Ok(row?.0.value()));
                    for key in present.collect::<Outcome<Vec<u64>>>()? {
                        table.remove(key)?;
                    }
                }
            }
        }
        drop(table);
        Ok(transaction.commit()?)
    }
}

/// Writes at a constant rate. A latency counts from the time at which its write was due.
struct Load {
    running: mpsc::Sender<()>,
    collector: JoinHandle<Outcome<Vec<(Instant, Duration)>>>,
}

impl Load {
    fn start(service: &Service, znodes: usize, writes_per_ms: usize) -> Self {
        let service = service.clone();
        let (running, stopped) = mpsc::channel();
        let (sent, in_flight) = mpsc::channel::<(Instant, Completion<()>)>();
        thread::spawn(move || {
            let mut numbers = scattered(znodes);
            let mut due = Instant::now();
            while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
                for number in numbers.by_ref().take(writes_per_ms) {
                    // The collector ends early only with an error, which it reports.
                    let _ = sent.send((due, service.put(path(number), &VALUE[..256])));
                }
                due += SECOND / 1_000;
                thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        });
        let sample = |(due, write): (Instant, Completion<()>)| {
            write.wait()?;
            Ok((due, due.elapsed()))
        };
        let collector = thread::spawn(move || in_flight.into_iter().map(sample).collect());
        Self { running, collector }
    }

    fn finish(self) -> Outcome<Vec<(Instant, Duration)>> {
        drop(self.running);
        self.collector.join().map_err(|_| "the collector has panicked")?
    }
}

/// Writes the znodes with the given numbers, and returns the number of writes.
fn put(
    service: &Service,
    numbers: impl Iterator<Item = usize>,
    bytes: usize,
    in_flight_max: usize,
) -> Outcome<usize> {
    let mut writes = numbers.fuse().map(|number| service.put(path(number), &VALUE[..bytes]));
    let mut in_flight = VecDeque::new();
    let mut count = 0;
    loop {
        in_flight.extend(writes.by_ref().take(in_flight_max - in_flight.len()));
        let Some(oldest) = in_flight.pop_front() else { return Ok(count) };
        oldest.wait()?;
        count += 1;
    }
}

fn path(number: usize) -> String {
    format!("/d{:04}/n{:03}", number / 1_000, number % 1_000)
}

/// Returns an endless, unordered sequence of numbers below `end`.
fn scattered(end: usize) -> impl Iterator<Item = usize> {
    (0_u64..).map(move |n| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % end)
}

fn memory_mib(pid: u32, field: &str) -> Outcome<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)).ok_or("no such field")?;
    Ok(kib.parse::<f64>()? / 1_024.0)
}

fn cpu_ns(pid: u32) -> Outcome<u64> {
    let mut total = 0;
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        // The thread may have ended.
        let Ok(times) = fs::read_to_string(task?.path().join("schedstat")) else { continue };
        total += times.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(total)
}

const SCENARIOS: [&str; 9] =
    ["new", "existing", "peak", "million", "idle", "pause", "log", "redb", "cpu"];
const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("quorate");
static VALUE: [u8; 10_000] = [7; 10_000];
const SECOND: Duration = Duration::from_secs(1);
const MIB: f64 = (1 << 20) as f64;
