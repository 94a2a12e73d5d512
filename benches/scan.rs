//! Scans 100,000 and 1,000,000 keys through a remote client, and the same keys in etcd. Also
//! measures the latency of writes to the same member, without and during scans.
//!
//! `cargo bench --bench scan -- [--quick]` needs `etcd` in `PATH`, and fails if a target is missed.
//! etcd has one member, and returns each range in one gRPC response, which is its fastest way.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "it measures real servers"
)]

#[expect(dead_code, reason = "the differential test uses the rest")]
#[path = "../tests/etcd/etcd.rs"]
mod etcd;

use std::{
    env,
    error::Error,
    hint::black_box,
    ops::Range,
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Consistency, Member, Path,
    tree::{List, Op, Txn},
};

use self::etcd::{Connection, Etcd, Message, free_addresses};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

// Both limits are the ratios of docs/performance.md with a margin for noise.
const SPEEDUP_MIN: f64 = 1.5;
const WRITE_SLOWDOWN_MAX: f64 = 5.0;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome {
    let is_quick = env::args().any(|argument| argument == "--quick");
    let sizes = if is_quick { [10_000, 100_000] } else { [100_000, 1_000_000] };
    let etcd = measure_etcd(sizes)?;

    let data = tempfile::tempdir()?;
    let addresses: [String; 3] = free_addresses()?;
    let start = |(index, address): (usize, &String)| {
        let member = Member::builder("scan").data(data.path().join(index.to_string()));
        member.listen(address).founders(&addresses).found_at_once(true).start()
    };
    let members = addresses.iter().enumerate().map(start).collect::<Result<Vec<_>, _>>()?;
    members[0].ready().wait()?;
    let scanner = Client::connect([&addresses[0]]).start()?;
    let writer = Client::connect([&addresses[0]]).start()?;

    println!("     keys  quorate ms  etcd ms  ratio  ns/key  write p99 us  during scans  ratio");
    let mut missed = Vec::new();
    let mut costs = Vec::new();
    for ((keys, loaded), etcd) in sizes.into_iter().zip([0, sizes[0]]).zip(etcd) {
        load(&writer, loaded..keys)?;
        let ours = median_time(|| scan(&scanner, keys))?;
        let [quiet, busy] = write_p99s(&writer, keys, || scan(&scanner, keys))?;
        let speedup = etcd.div_duration_f64(ours);
        let slowdown = busy.div_duration_f64(quiet);
        let cost = ours / keys;
        println!(
            "{keys:>9} {:>11} {:>8} {speedup:>6.1} {:>7} {:>13} {:>13} {slowdown:>6.2}",
            ours.as_millis(),
            etcd.as_millis(),
            cost.as_nanos(),
            quiet.as_micros(),
            busy.as_micros(),
        );
        if speedup < SPEEDUP_MIN {
            missed.push(format!("{SPEEDUP_MIN} times etcd's speed at {keys} keys"));
        }
        if slowdown > WRITE_SLOWDOWN_MAX {
            missed.push(format!("{WRITE_SLOWDOWN_MAX} times the write latency at {keys} keys"));
        }
        costs.push(cost);
    }
    missed.extend((costs[1] > 2 * costs[0]).then(|| "a time proportional to the keys".to_owned()));
    if missed.is_empty() { Ok(()) } else { Err(format!("missed: {}", missed.join("; ")).into()) }
}

fn measure_etcd(sizes: [u32; 2]) -> Outcome<Vec<Duration>> {
    let server = Etcd::start()?;
    let mut times = Vec::new();
    for (keys, loaded) in sizes.into_iter().zip([0, sizes[0]]) {
        let mut client = server.connect()?;
        for first in (loaded..keys).step_by(BATCH as usize) {
            let put = |number| Message::new().bytes(1, path(number).as_str()).bytes(2, VALUE);
            let add = |txn: Message, number| txn.bytes(2, Message::new().bytes(2, put(number)));
            client.call("KV/Txn", &(first..first + BATCH).fold(Message::new(), add))?;
        }
        times.push(median_time(|| scan_etcd(&mut client, keys))?);
    }
    Ok(times)
}

fn scan_etcd(client: &mut Connection, keys: u32) -> Outcome {
    let range = client.call("KV/Range", &Message::new().bytes(1, "/keys/").bytes(2, "/keys0"))?;
    let found = range.repeated(2).map(|entry| black_box((entry.get(1), entry.get(5))));
    assert_eq!(found.count(), keys as usize);
    Ok(())
}

fn load(client: &Client, numbers: Range<u32>) -> Outcome {
    for first in numbers.step_by(BATCH as usize) {
        client.txn(Txn::all((first..first + BATCH).map(put))).wait()?;
    }
    Ok(())
}

/// Reads the values and their metadata, as etcd's range does.
fn scan(client: &Client, keys: u32) -> Outcome {
    let list = List::of(Path::new("/keys")?).recursive().with_data().with_stat();
    let mut found = 0;
    for child in client.scan(list, Consistency::Linearizable).wait()?.blocking() {
        black_box(child?);
        found += 1;
    }
    assert_eq!(found, keys);
    Ok(())
}

/// Returns the 99th percentile of writes to the scanned keys, without and during continuous scans.
/// The two phases alternate, so that a slow period of the disk affects both.
fn write_p99s(
    client: &Client,
    keys: u32,
    scan: impl Fn() -> Outcome + Sync,
) -> Outcome<[Duration; 2]> {
    let mut quiet = Vec::new();
    let mut busy = Vec::new();
    for _ in 0..ROUNDS {
        write(client, keys, &mut quiet)?;
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let scans = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    scan()?;
                }
                Ok(())
            });
            let written = write(client, keys, &mut busy);
            is_done.store(true, Ordering::Relaxed);
            written.and(scans.join().expect("the scans are complete"))
        })?;
    }
    Ok([quiet, busy].map(|mut latencies| {
        latencies.sort_unstable();
        latencies[latencies.len() * 99 / 100]
    }))
}

fn write(client: &Client, keys: u32, latencies: &mut Vec<Duration>) -> Outcome {
    for _ in 0..WRITES {
        let txn = Txn::new(put(latencies.len() as u32 * 7_919 % keys));
        let began = Instant::now();
        client.txn(txn).wait()?;
        latencies.push(began.elapsed());
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn median_time(mut run: impl FnMut() -> Outcome) -> Outcome<Duration> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        run()?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[ROUNDS / 2])
}

fn put(number: u32) -> Op {
    Op::Put { path: path(number), data: VALUE.into() }
}

fn path(number: u32) -> Path {
    Path::new(&format!("/keys/key-{number:07}")).expect("valid")
}

const VALUE: &[u8] = &[b'v'; 100];
/// The number of keys per transaction while loading. It divides each size.
const BATCH: u32 = 400;
const ROUNDS: usize = 5;
/// The number of writes per round and phase.
const WRITES: usize = 500;
