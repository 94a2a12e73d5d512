//! Benchmarks the state machine on one thread, without a log or a codec, with 256-byte values and
//! 1,000 children per parent. Also measures a write that matches 100,000 watches of a running node.
//!
//! `cargo bench --bench namespace -- [--quick] [--huge] [--value-bytes N] [--json FILE]
//! [--only SCENARIO,..] [--beside PROGRAM [--rounds N]]`

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time and memory")]

mod watches;

use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    hint::black_box,
    path::PathBuf,
    process::ExitCode,
    sync::OnceLock,
    time::{Duration, Instant},
};

use clap::Parser;
use fixtures::bench::{
    baseline, cpu, measure,
    resident::resident_bytes,
    table::{self, Row},
};
use quorate::{
    Path,
    internal::Replica,
    tree::{Acl, CreateMode, Grant, List, Op, Principal, Rights, SessionId, Subject, Txn},
};
use testkit::random::SplitMix;

const BENCH: &str = "namespace";
static VALUE: OnceLock<Vec<u8>> = OnceLock::new();
const DIRECTORY: usize = 1_000;
/// The number of operations that are timed together.
const BATCH: usize = 64;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long)]
    huge: bool,
    #[arg(long)]
    value_bytes: Option<usize>,
    #[arg(long)]
    json: Option<PathBuf>,
    /// The scenarios to run, or all of them if this is empty.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

impl Arguments {
    /// Returns the duration of each scenario.
    fn time(&self) -> Duration {
        Duration::from_millis(if self.quick { 150 } else { 2_000 })
    }

    fn wants(&self, scenario: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|it| it == scenario)
    }
}

/// A populated tree, and the session that writes to it.
struct Bench<'a> {
    arguments: &'a Arguments,
    replica: Replica,
    session: SessionId,
    seq: u64,
    paths: Vec<Path>,
    rows: Vec<Row>,
    draw: SplitMix,
}

impl<'a> Bench<'a> {
    fn new(nodes: usize, arguments: &'a Arguments) -> Result<Self, Box<dyn Error>> {
        let mut replica = Replica::new()?;
        let session = replica.open_session(1).ok_or("a session opens")?;
        let (paths, rows) = (Vec::new(), Vec::new());
        let mut this = Self { arguments, replica, session, seq: 0, paths, rows, draw: SplitMix(1) };
        for directory in 0..nodes.div_ceil(DIRECTORY) {
            let top: Path = format!("/d{directory:05}").parse()?;
            this.apply(create(&top).into());
            for node in 0..DIRECTORY.min(nodes) {
                let path = top.join(&format!("n{node:04}"))?;
                this.apply(create(&path).into());
                this.paths.push(path);
            }
        }
        Ok(this)
    }

    fn apply(&mut self, txn: Txn) {
        self.seq += 1;
        assert!(self.replica.apply(self.session, self.seq, txn), "the operation must succeed");
    }

    /// Returns a random path.
    fn any(&mut self) -> Path {
        self.paths[self.draw.below(self.paths.len() as u64) as usize].clone()
    }

    /// Measures `op` and adds its row, with a ratio to the row `ratio_to` if that exists. Does
    /// nothing if the scenario is not selected.
    fn measure(
        &mut self,
        scenario: &'static str,
        ratio_to: &'static str,
        mut op: impl FnMut(&mut Self),
    ) {
        if !self.arguments.wants(scenario) {
            return;
        }
        let (start, mut samples_ns, mut count) = (Instant::now(), Vec::new(), 0);
        while start.elapsed() < self.arguments.time() {
            let batch = Instant::now();
            (0..BATCH).for_each(|_| op(self));
            samples_ns.push(batch.elapsed().as_nanos() as u64 / BATCH as u64);
            count += BATCH;
        }
        let ops_per_s = count as f64 / start.elapsed().as_secs_f64();
        let other = self.rows.iter().find(|row| row.scenario == ratio_to);
        let row = Row {
            scenario,
            storage: "memory",
            in_flight: self.paths.len(),
            ops_per_s,
            p50_us: measure::percentile(&mut samples_ns, 0.5),
            p99_us: measure::percentile(&mut samples_ns, 0.99),
            cpu_us_per_op: 1e6 / ops_per_s,
            client_cpu_us_per_op: 0.0,
            ratio: other.map(|other| ops_per_s / other.ops_per_s),
            ratio_to,
        };
        row.print();
        self.rows.push(row);
    }
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Result<(), Box<dyn Error>> {
    if baseline::compare(&[])? {
        return Ok(());
    }
    let arguments = Arguments::parse();
    if let Some(bytes) = arguments.value_bytes {
        VALUE.get_or_init(|| vec![7; bytes]);
    }
    let most = if arguments.quick { 100_000 } else { 1_000_000 };
    // This runs first, because memory that other scenarios freed would hide its allocations.
    if arguments.only.is_empty() {
        bytes_per_node(most, &arguments)?;
    }
    println!("`in flight` is the number of nodes, and `cpu` the time of one operation");
    table::head();
    let mut rows = Vec::new();
    for nodes in [1_000, most].into_iter().chain(arguments.huge.then_some(10_000_000)) {
        rows.extend(run(Bench::new(nodes, &arguments)?));
    }
    if arguments.wants(watches::SCENARIO) {
        println!(
            "`in flight` is the number of watches, an operation is an event that was received"
        );
        let watches = if arguments.quick { 10_000 } else { 100_000 };
        let fan_out = watches::fan_out(watches, arguments.time())?;
        fan_out.print();
        rows.push(fan_out);
    }
    if let Some(path) = &arguments.json {
        table::write_json(path, BENCH, &rows)?;
    }
    Ok(())
}

fn run(mut bench: Bench<'_>) -> Vec<Row> {
    // Keep the map alive. The allocator would spend seconds of the next scenario on freeing it.
    let _map = bench.arguments.wants("hash_map_set").then(|| hash_map(&mut bench));
    bench.measure("set_tree", "hash_map_set", |state| {
        let path = state.any();
        black_box(state.replica.set_in_tree(path, value()));
    });
    bench.measure("set", "hash_map_set", |state| {
        let path = state.any();
        state.apply(set(path).into());
    });
    let mut views = Vec::new();
    bench.measure("set_with_10_views", "set", |state| {
        if state.seq % 1_000 == 0 || views.is_empty() {
            views.push(state.replica.view());
            views.drain(..views.len().saturating_sub(10));
        }
        let path = state.any();
        state.apply(set(path).into());
    });
    drop(views);
    bench.measure("create_and_delete", "", |state| {
        let path = state.any().join("x").expect("a name");
        state.apply(create(&path).into());
        state.apply(Op::Delete { path, version: None }.into());
    });
    let top: Path = "/d00000".parse().expect("a path");
    bench.apply(Op::SetAcl { path: top.clone(), acl: long_list(), version: None }.into());
    bench.measure("under_64_grants", "create_and_delete", |state| {
        let path = top.join(&format!("x{}", state.seq)).expect("a name");
        state.apply(create(&path).into());
        state.apply(Op::Delete { path, version: None }.into());
    });
    bench.measure("entry_of_16_sets", "set", |state| {
        let txns: Vec<Txn> = (0..16).map(|_| set(state.any()).into()).collect();
        assert_eq!(state.replica.apply_entry(state.session, state.seq + 1, txns), 16);
        state.seq += 16;
    });
    bench.measure("txn_of_5_sets", "set", |state| {
        let ops: Vec<Op> = (0..5).map(|_| set(state.any())).collect();
        state.apply(Txn::all(ops));
    });
    let view = bench.replica.view();
    bench.measure("get", "", |state| {
        let _ = black_box(view.read(&state.any()));
    });
    bench.measure("list_page_of_100", "", |state| {
        let parent = state.any().parent().expect("in a directory");
        let _ = black_box(view.list(&List::of(parent).limit(100)));
    });
    bench.measure("freeze_view", "", |state| {
        black_box(state.replica.view());
    });
    if !bench.arguments.wants("keep_alives_of_100") {
        return bench.rows;
    }
    let more = 2..bench.paths.len().min(1_000_000) as u64;
    let sessions: Vec<SessionId> = more.filter_map(|n| bench.replica.open_session(n)).collect();
    let mut number = 0;
    bench.measure("keep_alives_of_100", "", |state| {
        number += 1;
        let first = (number as usize * 100) % sessions.len().saturating_sub(100).max(1);
        let some = &sessions[first..(first + 100).min(sessions.len())];
        black_box(state.replica.keep_alives(some, number));
    });
    bench.rows
}

/// Prints the memory overhead per znode, excluding its data, based on the resident set size.
fn bytes_per_node(nodes: usize, arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let before = resident_bytes()?;
    let mut bench = Bench::new(nodes, arguments)?;
    bench.paths = Vec::new();
    let taken = resident_bytes()?.saturating_sub(before);
    let (each, data) = (taken as f64 / nodes as f64, value().len());
    let beyond = each - data as f64;
    println!(
        "{nodes} nodes take {each:.0} bytes each, of which {data} are data: {beyond:.0} beyond"
    );
    drop(bench);
    Ok(())
}

/// Measures a baseline without views: a hash map from paths to values, and sets of children.
fn hash_map(bench: &mut Bench<'_>) -> impl Sized + use<> {
    let mut values: HashMap<String, (Vec<u8>, u64)> = HashMap::new();
    let mut children: HashMap<String, BTreeSet<String>> = HashMap::new();
    for path in &bench.paths {
        values.insert(path.to_string(), (value().to_vec(), 0));
        let parent = path.parent_str().unwrap_or("/").to_string();
        children.entry(parent).or_default().insert(path.name().to_string());
    }
    bench.measure("hash_map_set", "", |state| {
        let path = state.any();
        if let Some((data, version)) = values.get_mut(path.as_str()) {
            *data = value().to_vec();
            *version += 1;
        }
    });
    (values, children)
}

/// Returns an ACL of the maximum length that allows all access.
fn long_list() -> Acl {
    let subject = |n| Subject::new(&format!("CN=somebody {n}, O=somewhere")).expect("short");
    let others = (1..64).map(|n| Principal::X509(subject(n)));
    let all = others.chain([Principal::World]);
    Acl::new(all.map(|principal| Grant { principal, rights: Rights::ALL })).expect("64 grants")
}

fn value() -> &'static [u8] {
    VALUE.get_or_init(|| vec![7; 256])
}

fn create(path: &Path) -> Op {
    let (data, mode) = (value().to_vec().into(), CreateMode::Persistent);
    Op::Create { path: path.clone().into(), data, mode, acl: None }
}

fn set(path: Path) -> Op {
    Op::Set { path, data: value().to_vec().into(), version: None }
}
