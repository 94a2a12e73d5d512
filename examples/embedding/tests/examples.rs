//! Runs the examples as processes, and kills them.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use embedding::RedbStore;
use quorate::{
    ClusterId, NodeId,
    node::{EntryKind, LogEntry, Restored, Write},
    store::StoreLog,
};
use testkit::{ports, wait};

/// The number in the name of the worker's output file.
const WORKER: u64 = 0;

/// A process that is killed with SIGKILL when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_redb_store_conforms() {
    let dir = tempfile::tempdir().expect("a directory");
    quorate::store::check(|| RedbStore::open(&dir.path().join("redb"))).expect("it conforms");
}

#[test]
fn removing_a_range_of_records_does_not_grow_the_redb_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("redb");
    let store = RedbStore::open(&path).expect("the database opens");
    let id = NodeId::new(1).expect("not 0");
    let (mut log, _) = StoreLog::open(store, ClusterId::named("a"), id).expect("it is empty");
    let mut size_after = |term, count| {
        let entry = |index| LogEntry::new(index, term, EntryKind::Normal, vec![7; 200].into());
        let mut write = Write::default();
        write.entries = (1..=count).map(entry).collect();
        log.persist(&write).expect("the commit succeeds");
        fs::metadata(&path).expect("the file exists").len()
    };
    let full = size_after(1, 4_000);
    // An entry of a later term replaces the whole log.
    let emptied = size_after(2, 1);
    assert!(emptied <= 2 * full, "the file has grown from {full} to {emptied} bytes");
}

struct OwnLoop<'a> {
    dir: &'a Path,
    addresses: [String; 3],
}

impl OwnLoop<'_> {
    fn start(&self, id: u64) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_own_loop"));
        command.arg(id.to_string()).arg(self.file(id, "redb")).args(&self.addresses);
        // Only the very first start of the first server asks for a new cluster.
        command.envs((id == 1 && !self.file(id, "out").exists()).then_some(("INIT", "yes")));
        command.stdout(File::create(self.file(id, "out")).expect("an output file"));
        Process(command.spawn().expect("the example starts"))
    }

    fn start_worker(&self) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_worker"));
        command.args(&self.addresses);
        command.stdout(File::create(self.file(WORKER, "out")).expect("an output file"));
        Process(command.spawn().expect("the example starts"))
    }

    fn probe(&self, id: u64, request: &str) -> Result<String, String> {
        http(&self.addresses[id as usize - 1], request, "")
    }

    fn file(&self, id: u64, extension: &str) -> PathBuf {
        self.dir.join(format!("{id}.{extension}"))
    }

    /// Returns the numbers that these members have printed after `prefix` since their last start.
    fn printed(&self, ids: &[u64], prefix: &str) -> Vec<u64> {
        let read = |id: &u64| fs::read_to_string(self.file(*id, "out")).expect("an output file");
        let output: String = ids.iter().map(read).collect();
        output.lines().filter_map(|line| line.strip_prefix(prefix)?.parse().ok()).collect()
    }

    fn last(&self, ids: &[u64], prefix: &str) -> u64 {
        self.printed(ids, prefix).into_iter().max().unwrap_or(0)
    }

    fn stored(&self, id: u64) -> Restored {
        let store = RedbStore::open(&self.file(id, "redb")).expect("the database opens");
        let id = NodeId::new(id).expect("not 0");
        StoreLog::open(store, ClusterId::named("own loop"), id).expect("the store is intact").1
    }
}

#[test]
fn members_on_their_own_loops_compact_catch_up_and_survive_being_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = OwnLoop { dir: dir.path(), addresses: ports::addresses() };
    let all = [1, 2, 3];
    let [first, second, third] = all.map(|id| cluster.start(id));
    wait::until("all follow the counter", || {
        all.iter().all(|&id| cluster.last(&[id], "sees ") > 3)
    });
    assert_eq!(cluster.printed(&all, "locked with token ").len(), 3);

    drop(third);
    let left_at = cluster.last(&all, "wrote ");
    wait::until("the others continue", || cluster.last(&[1, 2], "wrote ") > left_at + 150);
    drop((first, second));
    let written = cluster.last(&all, "wrote ");
    let token = cluster.last(&all, "leads with token ");
    let third_ends_at = cluster.stored(3).entries.last().map_or(0, |entry| entry.index);
    for stored in [cluster.stored(1), cluster.stored(2)] {
        let snapshot = stored.snapshot.expect("a snapshot").index;
        let starts_at = stored.entries.first().map_or(snapshot + 1, |entry| entry.index);
        assert!(starts_at > third_ends_at + 1, "only a snapshot can bring member 3 up to date");
    }

    let _running = all.map(|id| cluster.start(id));
    wait::until("member 3 has caught up", || cluster.last(&[3], "sees ") > written);
    wait::until("the leader has written", || cluster.last(&all, "wrote ") > written);
    assert!(cluster.printed(&all, "wrote ").iter().all(|value| *value > written));
    assert!(cluster.last(&all, "leads with token ") > token);
}

#[test]
fn servers_answer_probes_serve_a_worker_and_replace_a_lost_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = OwnLoop { dir: dir.path(), addresses: ports::addresses() };
    let first = cluster.start(1);
    wait::until_ok("server 1 is alive", || cluster.probe(1, "GET /alive"));
    let refusal = cluster.probe(1, "GET /ready").expect_err("it is alone");
    assert!(refusal.contains("waiting for members 2 and 3"), "{refusal}");
    let [_second, third] = [2, 3].map(|id| cluster.start(id));
    let _worker = cluster.start_worker();
    wait::until("the worker follows the counter", || cluster.last(&[WORKER], "sees ") > 3);
    wait::until_ok("server 3 is ready", || cluster.probe(3, "GET /ready"));

    drop(third);
    fs::remove_file(cluster.file(3, "redb")).expect("the file exists");
    assert!(cluster.probe(1, "POST /may-stop").is_err(), "the quorum needs server 1");
    let _third = cluster.start(3);
    wait::until_ok("server 3 votes again", || cluster.probe(1, "POST /may-stop"));
    drop(first);
    let written = cluster.last(&[WORKER, 1, 2, 3], "wrote ");
    wait::until("the worker sees later writes", || cluster.last(&[WORKER], "sees ") > written + 3);
}

/// Sends a request, and returns the body of a successful response.
fn http(address: &str, request: &str, body: &str) -> Result<String, String> {
    let exchange = || {
        let mut stream = TcpStream::connect(address)?;
        let headers = format!("Host: x\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(stream, "{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(response),
    }
}

#[test]
fn instances_on_one_http_port_form_a_cluster_and_heal() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses: [String; 4] = ports::addresses();
    let start = |at: usize, data: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_one_port"));
        command.arg(&addresses[at]).arg(dir.path().join(data));
        command.env("FOUNDERS", addresses[..3].join(",")).env("SECRET", "s".repeat(32));
        Process(command.spawn().expect("the example starts"))
    };
    let put = |at: usize, value| {
        wait::until_ok("a write", || http(&addresses[at], "PUT /settings/color", value))
    };
    let get =
        |at: usize| wait::until_ok("a read", || http(&addresses[at], "GET /settings/color", ""));
    fs::create_dir(dir.path().join("a")).expect("a directory");
    fs::write(dir.path().join("a/initialize"), "").expect("a request for a new cluster");
    let [first, _second, _third] = [start(0, "a"), start(1, "b"), start(2, "c")];
    put(0, "blue");
    assert_eq!(get(2), "blue");
    let refusal = http(&addresses[0], "GET /quorate", "").expect_err("it asks for no upgrade");
    assert!(refusal.starts_with("HTTP/1.1 426"), "{refusal}");

    drop(first);
    put(1, "green");
    let _newcomers = [start(0, "an empty directory"), start(3, "not a founder")];
    assert_eq!([get(0), get(3)], ["green", "green"]);
}
