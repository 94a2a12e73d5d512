//! Measures the load of a remote mirror over a round trip of 20 ms, at rest and beside writes.
//!
//! `cargo bench --bench load -- [--quick]` fails if 10 MB/s of writes elsewhere make the load take
//! more than 1.5 times as long, or transfer more than 1.2 times the bytes of a load at rest. The
//! member and the client use real sockets, through a relay that delays and counts the bytes.

#![expect(clippy::disallowed_methods, reason = "it runs in real time")]

use std::{
    env,
    error::Error,
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::relay::Relay;
use quorate::{
    Client, Member, Service,
    tree::{Op, Txn},
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The result of one load.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    time: Duration,
    bytes: usize,
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Outcome {
    let is_quick = env::args().any(|argument| argument == "--quick");
    let znodes = if is_quick { 10_000 } else { 100_000 };
    let data = tempfile::tempdir()?;
    let builder = Member::builder("load").data(data.path()).listen("127.0.0.1:0");
    let member = builder.founders(["127.0.0.1:0"]).found_at_once(true).start()?;
    for start in (0..znodes).step_by(ZNODES_PER_TXN) {
        let put = |number| -> Outcome<Op> {
            Ok(Op::Put { path: format!("/topics/{number}").parse()?, data: vec![1; 200].into() })
        };
        let puts = (start..start + ZNODES_PER_TXN).map(put).collect::<Outcome<Vec<Op>>>()?;
        member.txn(Txn::all(puts)).wait()?;
    }
    let relay = Relay::start(member.transport().local_addr(), ROUND_TRIP)?;

    // The two take turns, so that a change in the load of the machine affects both.
    let mut at_rest = Vec::new();
    let mut beside_writes = Vec::new();
    for _ in 0..ROUNDS {
        at_rest.push(load(&relay, znodes)?);
        beside_writes.push(while_writing(&member, || load(&relay, znodes))?);
    }
    let [at_rest, beside_writes] = [at_rest, beside_writes].map(|mut loads| {
        loads.sort_unstable();
        loads[ROUNDS / 2]
    });
    for (name, Load { time, bytes }) in [("at rest", at_rest), ("beside writes", beside_writes)] {
        println!("{name:<14} {znodes} znodes in {time:.0?}, with {:.1} MB", bytes as f64 / 1e6);
    }
    let time_ratio = beside_writes.time.div_duration_f64(at_rest.time);
    let bytes_ratio = beside_writes.bytes as f64 / at_rest.bytes as f64;
    println!("ratios: {time_ratio:.2} of the time, and {bytes_ratio:.2} of the bytes");
    if !is_quick && (time_ratio > 1.5 || bytes_ratio > 1.2) {
        return Err("the writes slow down the load too much".into());
    }
    Ok(())
}

/// Loads the subtree on a new connection, up to the mirror's first batch.
fn load(relay: &Relay, znodes: usize) -> Outcome<Load> {
    let service = Service::new(Client::connect([relay.address()]).start()?);
    service.get("/topics").wait()?;
    let before = relay.bytes();
    let began = Instant::now();
    let mut mirror = service.mirror("/topics").wait()?;
    let batch = mirror.blocking().next().ok_or("the mirror has ended")??;
    let load = Load { time: began.elapsed(), bytes: relay.bytes() - before };
    if batch.len() != znodes + 1 {
        return Err(format!("the mirror has {} znodes", batch.len()).into());
    }
    Ok(load)
}

/// Runs `work` while the member takes 10 MB/s of writes outside the subtree.
fn while_writing<T>(member: &Member, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut due = Instant::now();
            let mut puts = Vec::new();
            while !is_done.load(Relaxed) {
                puts.push(member.put("/elsewhere", vec![2; 100_000]));
                due += Duration::from_millis(10);
                thread::sleep(due.saturating_duration_since(Instant::now()));
            }
            puts.into_iter().try_for_each(|put| put.wait())
        });
        let result = work();
        is_done.store(true, Relaxed);
        writer.join().map_err(|_| "the writer has panicked")??;
        result
    })
}

const ROUND_TRIP: Duration = Duration::from_millis(20);
const ROUNDS: usize = 5;
const ZNODES_PER_TXN: usize = 1_000;
