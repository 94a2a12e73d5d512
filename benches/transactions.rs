//! Transfers between two records: with `Service::transact`, with a hand-written loop of reads and a
//! guarded `Txn`, and with that loop on etcd.
//!
//! `cargo bench --bench transactions` needs `etcd` in `PATH`, and fails if a target is missed. Both
//! systems have three members with disks. Each caller is a thread, and is connected to a follower.

#![expect(clippy::disallowed_methods, reason = "it measures real servers")]

use std::{
    error::Error,
    path::Path as FilePath,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use fixtures::{
    bench::{disk, measure::median, members},
    etcd::{Connection, Etcd, Message},
};
use quorate::{
    Client, Consistency, Path, Service,
    tree::{Check, Field, Guard, Op, Outcome as OpOutcome, Relation, Txn},
};
use testkit::random::SplitMix;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
/// The paths of two records, each with the amount to add.
type Transfer = [(String, i64); 2];

const COST_MAX: f64 = 1.2;
const SPEEDUP_MIN: f64 = 2.0;
const CALLERS: u64 = 48;
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    println!("{}", disk::machine(dir.path())?);
    let members = members::members(dir.path(), 3)?;
    let follower = &members[(members::leader(&members)? + 1) % members.len()];
    let remote = Service::new(Client::connect([follower.transport().local_addr()]).start()?);
    let services = [("member", &**follower), ("remote", &remote)];
    let mut misses = 0;

    println!("one caller   transact/s  by hand/s  cost");
    for (name, service) in services {
        let [ours, theirs] =
            medians([&|| rate(1, 10_000, || |transfer| transact(service, transfer)), &|| {
                rate(1, 10_000, || |transfer| by_hand(service, transfer))
            }]);
        println!("{name:<11} {ours:>11.0} {theirs:>10.0} {:>5.2}", theirs / ours);
        misses += usize::from(theirs / ours > COST_MAX);
    }

    let etcd = etcd_follower(dir.path())?;
    println!("{CALLERS} callers  records  transact/s  etcd/s  ratio");
    for records in [10, 10_000] {
        for (name, service) in services {
            let on_etcd = || {
                let mut connection = etcd[0].connect().expect("it runs");
                move |transfer| while !try_on_etcd(&mut connection, &transfer).expect("it runs") {}
            };
            let [ours, theirs] = medians([
                &|| rate(CALLERS, records, || |transfer| transact(service, transfer)),
                &|| rate(CALLERS, records, on_etcd),
            ]);
            println!("{name:<10} {records:>8} {ours:>11.0} {theirs:>7.0} {:>6.1}", ours / theirs);
            misses += usize::from(ours / theirs < SPEEDUP_MIN);
        }
    }
    if misses == 0 { Ok(()) } else { Err(format!("{misses} targets missed").into()) }
}

/// Runs the measurements in alternating rounds, and returns the median of each.
fn medians(measurements: [&dyn Fn() -> f64; 2]) -> [f64; 2] {
    let rounds = [(); ROUNDS].map(|()| measurements.map(|measure| measure()));
    [0, 1].map(|index| median(&rounds.map(|round| round[index])))
}

/// Returns the transfers per second among random records. `connect` returns a caller.
fn rate<F: FnMut(Transfer)>(callers: u64, records: u64, connect: impl Fn() -> F + Sync) -> f64 {
    let start = Instant::now();
    let call = |seed| {
        let (mut random, mut transfer, mut count) = (SplitMix(seed), connect(), 0_u32);
        while start.elapsed() < ROUND_TIME {
            let from = random.below(records);
            let to = (from + 1 + random.below(records - 1)) % records;
            transfer([(format!("/accounts/{from}"), -1), (format!("/accounts/{to}"), 1)]);
            count += 1;
        }
        count
    };
    let count: u32 = thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|seed| scope.spawn(move || call(seed))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no transfer fails")).sum()
    });
    f64::from(count) / start.elapsed().as_secs_f64()
}

/// Returns the stored number plus `amount`. An absent record has 0.
fn added(data: &[u8], amount: i64) -> String {
    (String::from_utf8_lossy(data).parse().unwrap_or(0) + amount).to_string()
}

fn transact(service: &Service, transfer: Transfer) {
    let result = service.transact_blocking(|tx| {
        transfer.iter().try_for_each(|(path, amount)| {
            tx.put(path, added(&tx.get(path).wait()?.unwrap_or_default(), *amount))
        })
    });
    result.expect("the cluster runs");
}

fn by_hand(service: &Service, transfer: Transfer) {
    loop {
        let mut txn = Txn::all([]).or_else([]);
        for (path, amount) in &transfer {
            let path = Path::new(path).expect("it is valid");
            let (data, check) = match service.client().get(&path, Consistency::Linearizable).wait()
            {
                Ok((data, stat)) => {
                    let to = stat.mzxid.as_u64();
                    (data, Check::Compare { field: Field::Mzxid, is: Relation::Equal, to })
                }
                Err(_) => ("".into(), Check::Exists(false)),
            };
            let put = Op::Put { path: path.clone(), data: added(&data, *amount).into() };
            txn = txn.guard(Guard { path, check }).then(put);
        }
        let written = service.txn(txn).wait().expect("the cluster runs");
        if matches!(written.outcome, OpOutcome::Txn { held: true, .. }) {
            return;
        }
    }
}

/// Starts three members of etcd, of which the first is a follower.
fn etcd_follower(dir: &FilePath) -> Outcome<Vec<Etcd>> {
    let mut members = Etcd::cluster(3, dir)?;
    if members[0].is_leader()? {
        members.swap(0, 1);
    }
    Ok(members)
}

/// Makes one attempt, and returns whether it has committed. The numbers are those of etcd's
/// `RangeResponse`, `KeyValue`, `Compare` and `TxnRequest`.
fn try_on_etcd(connection: &mut Connection, transfer: &Transfer) -> Outcome<bool> {
    let mut txn = Message::new();
    for (path, amount) in transfer {
        let record = connection.call("KV/Range", &Message::new().bytes(1, path))?.get(2);
        let is_unchanged = Message::new().number(2, 2).bytes(3, path).number(6, record.number(3));
        let put = Message::new().bytes(1, path).bytes(2, added(&record.get(5).0, *amount));
        txn = txn.bytes(1, is_unchanged).bytes(2, Message::new().bytes(2, put));
    }
    Ok(connection.call("KV/Txn", &txn)?.number(2) == 1)
}
