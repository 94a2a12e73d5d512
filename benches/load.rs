//! Measures the load of a remote mirror over a round trip of 20 ms, at rest and beside writes.
//!
//! `cargo bench --bench load -- [--quick]` fails if 10 MB/s of writes elsewhere make the load take
//! more than 1.5 times as long, or transfer more than 1.2 times the bytes of a load at rest. The
//! member and the client use real sockets, through a relay that delays and counts the bytes.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "it runs in real time")]

use std::{
    env,
    error::Error,
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    process::ExitCode,
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Member, Service,
    tree::{Op, Txn},
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The bytes that the relay has passed on.
static RELAYED: AtomicUsize = AtomicUsize::new(0);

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
    let relay = start_relay(member.transport().local_addr())?;

    // The two take turns, so that a change in the load of the machine affects both.
    let mut at_rest = Vec::new();
    let mut beside_writes = Vec::new();
    for _ in 0..ROUNDS {
        at_rest.push(load(relay, znodes)?);
        beside_writes.push(while_writing(&member, || load(relay, znodes))?);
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
fn load(relay: SocketAddr, znodes: usize) -> Outcome<Load> {
    let service = Service::new(Client::connect([relay]).start()?);
    service.get("/topics").wait()?;
    RELAYED.store(0, Relaxed);
    let began = Instant::now();
    let mut mirror = service.mirror("/topics").wait()?;
    let batch = mirror.blocking().next().ok_or("the mirror has ended")??;
    let load = Load { time: began.elapsed(), bytes: RELAYED.load(Relaxed) };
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

/// Starts a relay to `member`, and returns its address.
fn start_relay(member: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (near, _) = listener.accept()?;
            let far = TcpStream::connect(member)?;
            delay(near.try_clone()?, far.try_clone()?)?;
            delay(far, near)?;
        }
    });
    Ok(address)
}

/// Passes on the bytes of one direction after half a round trip.
fn delay(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 18];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            RELAYED.fetch_add(count, Relaxed);
            let _ = sender.send((Instant::now() + ROUND_TRIP / 2, buffer[..count].to_vec()));
        }
    });
    thread::spawn(move || {
        for (due, bytes) in receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}

const ROUND_TRIP: Duration = Duration::from_millis(20);
const ROUNDS: usize = 5;
const ZNODES_PER_TXN: usize = 1_000;
