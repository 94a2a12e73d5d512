//! Measures the units of work that the simulator charges for, in `src/base/cost.rs`.
//!
//! `cargo bench --bench costs` runs one host without a disk or a network, on this thread. Each
//! price is the median of several runs of an operation that consists almost only of that unit.

#![expect(clippy::disallowed_methods, reason = "it measures real time")]

use std::{
    error::Error,
    process::ExitCode,
    time::{Duration, Instant},
};

use quorate::{
    Bytes, Client, ClusterId, Config, Consistency, Host, NodeId, Path,
    client::Completion,
    store::MemoryStore,
    tree::{Children, Filter, List, Op, Txn},
};

type Fallible<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    run().map_or_else(
        |error| {
            eprintln!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run() -> Fallible<()> {
    let visit = median(Server::listing)? / ZNODES as f64;
    let deletion = median(|server| server.deletion(0))?;
    let watched = median(|server| server.deletion(WATCHES))?;
    let byte = median(Server::large_write)? / VALUE_BYTES as f64;
    println!("visit  {visit:>8.1} ns");
    println!("change {:>8.1} ns", deletion / ZNODES as f64);
    println!("event  {:>8.1} ns", (watched - deletion) / (ZNODES * WATCHES) as f64);
    println!("byte   {byte:>8.2} ns");
    Ok(())
}

/// Returns the median of the nanoseconds that `measure` reports for new servers.
fn median(measure: impl Fn(&mut Server) -> Fallible<Duration>) -> Fallible<f64> {
    let times = (0..RUNS).map(|_| measure(&mut Server::filled()?));
    let mut times = times.collect::<Fallible<Vec<Duration>>>()?;
    times.sort_unstable();
    Ok(times[RUNS / 2].as_nanos() as f64)
}

struct Server {
    host: Host,
    client: Client,
    parent: Path,
}

impl Server {
    /// Starts a cluster of one member, with many children below one znode.
    fn filled() -> Fallible<Self> {
        let id = NodeId::new(1).ok_or("an invalid id")?;
        let config = Config::founding(ClusterId::named("costs"), id, [id]).found_at_once(true);
        let host = Host::builder(config.build()?).open(MemoryStore::new())?;
        let mut server = Self { client: host.client(), host, parent: Path::new("/tasks")? };
        for first in (0..ZNODES).step_by(BATCH) {
            let mut puts = Vec::new();
            for number in first..first + BATCH {
                let path = server.parent.join(&number.to_string())?;
                puts.push(Op::Put { path, data: Bytes::from_static(b"1") });
            }
            server.time(server.client.txn(Txn::all(puts)))?;
        }
        Ok(server)
    }

    /// Lists the children with a filter that none of them passes.
    fn listing(&mut self) -> Fallible<Duration> {
        let list = List::of(self.parent.clone()).only(Children::Ephemeral);
        Ok(self.time(self.client.list(list, Consistency::Local))?.0)
    }

    /// Deletes the children under this many watches.
    fn deletion(&mut self, watches: usize) -> Fallible<Duration> {
        let mut watchers = Vec::new();
        for _ in 0..watches {
            let filter = Filter::Subtree(self.parent.clone());
            watchers.push(self.time(self.client.watch(filter, None))?.1);
        }
        let deletion = Op::DeleteTree { path: self.parent.clone() };
        Ok(self.time(self.client.txn(Txn::all([deletion])))?.0)
    }

    fn large_write(&mut self) -> Fallible<Duration> {
        Ok(self.time(self.client.set(&self.parent, vec![7; VALUE_BYTES], None))?.0)
    }

    /// Turns the host until a call has completed. Returns the time for that, and the result.
    fn time<T>(&mut self, mut call: Completion<T>) -> Fallible<(Duration, T)> {
        let start = Instant::now();
        loop {
            let _ = self.host.turn(self.host.now());
            if let Some(result) = call.try_take() {
                return Ok((start.elapsed(), result?));
            }
        }
    }
}

const ZNODES: usize = 9_000;
const BATCH: usize = 1_000;
const WATCHES: usize = 50;
const VALUE_BYTES: usize = 500_000;
const RUNS: usize = 5;
