//! Runs three instances of `ingest`, and kills one.
//!
//! `World` starts and signals the processes, and collects their output. Its `start` takes the
//! instance's number, the name of its data directory, its address, and whether it leaves the
//! cluster when it stops.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Instant,
};

use quorate::{Client, Service};
use testkit::wait::DEADLINE;

use crate::World;

/// The number of partitions that `ingest` has.
const PARTITIONS: usize = 6;

/// A line of output, such as `report due=1`: its first word, and its numbers by name.
#[derive(Debug)]
struct Event {
    instance: usize,
    kind: String,
    fields: BTreeMap<String, u64>,
}

impl Event {
    fn parse((instance, line): (usize, String)) -> Self {
        let mut words = line.split(' ');
        let kind = words.next().unwrap_or_default().to_owned();
        let fields = words.filter_map(|word| word.split_once('='));
        let fields = fields.map(|(name, value)| (name.into(), value.parse().expect("a number")));
        Self { instance, kind, fields: fields.collect() }
    }
}

fn of_kind<'a>(events: &'a [Event], kind: &'a str) -> impl Iterator<Item = &'a Event> {
    events.iter().filter(move |it| it.kind == kind)
}

/// Reads the output until a running instance has made a report, and each has an even share of the
/// partitions. A partition counts for the last instance that has printed a batch of `size` records
/// for it. Returns the events that were read.
fn until_balanced(world: &World, size: u64) -> Vec<Event> {
    let since = Instant::now();
    let mut events = Vec::new();
    loop {
        let line = world.lines.recv_timeout(DEADLINE.saturating_sub(since.elapsed()));
        let line = line.unwrap_or_else(|_| panic!("the partitions are not balanced: {events:?}"));
        events.push(Event::parse(line));
        let batches = of_kind(&events, "batch");
        let batches = batches.filter(|it| it.fields["end"] - it.fields["start"] == size);
        let owners: BTreeMap<_, _> =
            batches.map(|it| (it.fields["partition"], it.instance)).collect();
        let has_share = |instance| {
            owners.values().filter(|it| *it == instance).count() == PARTITIONS / world.running.len()
        };
        let has_report =
            of_kind(&events, "report").any(|it| world.running.contains_key(&it.instance));
        if has_report && world.running.keys().all(has_share) {
            return events;
        }
    }
}

fn get(address: &str, path: &str) -> String {
    request("GET", address, path)
}

fn request(method: &str, address: &str, path: &str) -> String {
    let mut connection = TcpStream::connect(address).expect("the instance listens");
    write!(connection, "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .expect("open");
    let mut response = String::new();
    connection.read_to_string(&mut response).expect("the instance responds");
    response
}

/// Waits until all instances are ready, one serves partition 0, and the others redirect to it.
fn check_routes_and_probes(http: &[String], probes: &[String]) {
    testkit::wait::until("the routes agree", || {
        let responses: Vec<_> = http.iter().map(|address| get(address, "/partitions/0")).collect();
        let owner = responses.iter().position(|response| response.contains("is here"));
        owner.is_some_and(|owner| {
            let location = format!("location: http://{}/partitions/0", http[owner]);
            responses.iter().filter(|response| response.contains(&location)).count() == 2
        })
    });
    for address in probes {
        for path in ["/alive", "/ready"] {
            testkit::wait::until(path, || get(address, path).starts_with("HTTP/1.1 200"));
        }
    }
    // An instance asks for the permission to stop, so that voters stop one at a time. Only a POST
    // to the port of the probes reserves that permission.
    assert!(request("POST", &http[0], "/may_stop").starts_with("HTTP/1.1 404"));
    assert!(get(&probes[0], "/may_stop").starts_with("HTTP/1.1 405"));
    testkit::wait::until("an instance may stop", || {
        request("POST", &probes[0], "/may_stop").starts_with("HTTP/1.1 200")
    });
}

#[test]
fn the_survivors_take_over_the_partitions_and_the_schedule() {
    let at = testkit::ports::addresses::<3>();
    let mut world = World::new(&at);
    world.program = env!("CARGO_BIN_EXE_ingest");
    let http = testkit::ports::addresses::<3>();
    let probes = testkit::ports::addresses::<3>();
    // This is the request that `quorate init --data` makes.
    std::fs::create_dir(world.dir("0")).unwrap();
    std::fs::write(world.dir("0").join("initialize"), "").unwrap();
    for instance in 0..3 {
        world.environment = vec![
            ("HTTP", http[instance].clone().into()),
            ("PROBES", probes[instance].clone().into()),
        ];
        world.start(instance, &instance.to_string(), &at[instance], false);
    }
    // 100 is the batch size while there is no setting.
    let mut events = until_balanced(&world, 100);
    check_routes_and_probes(&http, &probes);

    let operator = Service::new(Client::connect(&at).start().unwrap());
    operator.put("/ingest/settings", r#"{"batch_size": 7}"#).wait().unwrap();
    let reporter = of_kind(&events, "report").last().unwrap().instance;
    world.end(reporter, "-KILL");
    events.extend(until_balanced(&world, 7));
    // A request that is never finished must not prevent the shutdown.
    let stopping = (reporter + 1) % 3;
    let mut unfinished = TcpStream::connect(&http[stopping]).unwrap();
    unfinished.write_all(b"GET /partitions/0 HTTP/1.1\r\n").unwrap();
    // This response shows that the server has accepted the earlier connection too.
    assert!(get(&http[stopping], "/").starts_with("HTTP/1.1 404"));
    world.end(stopping, "-TERM");

    for (kind, field) in [("batch", "id"), ("report", "due")] {
        let mut seen = BTreeSet::new();
        for event in of_kind(&events, kind) {
            assert!(seen.insert(event.fields[field]), "{field} is repeated: {event:?}");
        }
    }
    // A batch has the records from `start` up to `end`, and its owner's fencing `token`.
    let mut batches: Vec<_> = of_kind(&events, "batch").map(|it| &it.fields).collect();
    batches.sort_by_key(|it| (it["partition"], it["start"]));
    for pair in batches.windows(2).filter(|it| it[0]["partition"] == it[1]["partition"]) {
        // There may be a gap, if an instance was killed between a checkpoint and its output.
        assert!(pair[0]["end"] <= pair[1]["start"], "records were committed twice: {pair:?}");
        assert!(pair[0]["token"] <= pair[1]["token"], "the token went back: {pair:?}");
    }
}
