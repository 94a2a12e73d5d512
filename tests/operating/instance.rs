//! The service that the tests in this directory operate.
//!
//! `operated_instance NAME DATA ADDRESS FOUNDERS METRICS_ADDRESS` runs a member with a job of each
//! kind. A test steers it through the znodes below `/test`:
//!
//! | znode | effect |
//! |---|---|
//! | `hang-leader`, `hang-ingest` | The named instance's job blocks its thread. |
//! | `fail-leader`, `fail-invoices` | The job fails, with the value as its error. |
//! | `sweep` | The named instance runs a schedule that no other has. |
//! | `digest` | The named instance runs a schedule that skips times that are 10 s late. |
//! | `migrate` | The named instance leads once, with a job that finishes. |
//! | `bulk` | The named instance takes 10,000 locks and as many partitions. |
//! | `flood` | The named instance writes as fast as it can. |
//!
//! The *named instance* is the one whose `NAME` is the value of the znode. `hang-*` and `flood`
//! apply only while the znode has that value.

#![expect(clippy::disallowed_methods, reason = "its jobs block real threads")]
#![expect(clippy::disallowed_types, reason = "it serves its metrics on a socket")]

use std::{
    env,
    error::Error,
    fmt::{self, Write as _},
    future::pending,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use metrics_exporter_prometheus::PrometheusBuilder;
use quorate::{
    Member, Service,
    service::{FailurePolicy, Followed, Schedule, Term},
};
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// One znode below `/test`.
#[derive(Clone)]
struct Switch {
    value: Followed<Option<Bytes>>,
    /// The name of this instance. The switch is on while it is the value.
    name: String,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, data, address, founders, metrics_address] = &arguments[..] else {
        return Err("usage: operated_instance NAME DATA ADDRESS FOUNDERS METRICS_ADDRESS".into());
    };
    let buckets = [0.001, 0.01, 0.1, 1.0];
    let metrics = PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
    let mut builder = Member::builder("operated")
        .data(data)
        .listen(address)
        .founders(founders.split(','))
        .found_at_once(true)
        .session_ttl(Duration::from_secs(3))
        .logger(Logger::root(Stderr, slog::o!()));
    if let Some(file) = env::var_os("QUORATE_SECRET_FILE") {
        builder = builder.secret(quorate::tcp::ClusterSecret::from_file(file)?);
    }
    let member = builder.start()?;
    member.set_name(name)?;
    member.ready().wait()?;
    start_jobs(&member.with_failure_policy(FailurePolicy::restart(|_| {})), name)?;
    for connection in TcpListener::bind(metrics_address)?.incoming() {
        let mut connection = connection?;
        // Reads the request up to its empty line. Every request gets the metrics.
        BufReader::new(&connection).lines().map_while(Result::ok).find(String::is_empty);
        let head = "HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n";
        let _ = write!(connection, "{head}{}", metrics.render());
    }
    Ok(())
}

fn start_jobs(service: &Service, name: &str) -> Result<(), quorate::Error> {
    let switch = |key: &str| {
        let value = service.follow(format!("/test/{key}")).wait()?;
        Ok::<Switch, quorate::Error>(Switch { value, name: name.to_owned() })
    };
    let hang = switch("hang-leader")?;
    let fail = switch("fail-leader")?;
    spawn(service, move |service| {
        service.lead("/leader", |term| work(&service, term, &hang, Some(&fail))).wait()
    });
    let hang = switch("hang-ingest")?;
    spawn(service, move |service| {
        service.partitions("/ingest", 12, |_, term| work(&service, term, &hang, None)).wait()
    });
    let fail = switch("fail-invoices")?;
    spawn(service, move |service| {
        service.schedule_blocking(
            "/invoices",
            Schedule::every(Duration::from_secs(2)),
            |_, term| {
                // Each run takes an arbitrary short time, as real work would.
                thread::sleep(POLL_INTERVAL * 4);
                fail.text().into_iter().for_each(|error| term.fail(error));
            },
        )
    });
    spawn(service, |service| {
        loop {
            service.with_lock("/report", |_| pending::<()>()).wait().or_else(retry)?;
        }
    });
    let sweep = switch("sweep")?;
    spawn(service, move |service| {
        sweep.wait();
        service.schedule_blocking("/sweep", Schedule::every(Duration::from_secs(1)), |_, _| {})
    });
    let digest = switch("digest")?;
    spawn(service, move |service| {
        digest.wait();
        let schedule = Schedule::every(Duration::from_secs(2)).max_delay(Duration::from_secs(10));
        service.schedule_blocking("/digest", schedule, |_, _| {})
    });
    let migrate = switch("migrate")?;
    spawn(service, move |service| {
        migrate.wait();
        service.lead_blocking("/migration", |_| {})
    });
    let flood = switch("flood")?;
    spawn(service, move |service| {
        loop {
            flood.wait();
            service.put("/flood", vec![0; 1_000]).wait().or_else(retry)?;
        }
    });
    let bulk = switch("bulk")?;
    spawn(service, move |service| {
        bulk.wait();
        // These claims get their own session, whose long TTL makes it unlikely to expire under
        // their load.
        take_bulk(&Service::with_ttl(service.client().clone(), Duration::from_secs(60)))
    });
    Ok(())
}

fn take_bulk(service: &Service) -> Result<(), quorate::Error> {
    spawn(service, |service| service.partitions("/shards", BULK, |_, _| pending::<()>()).wait());
    let lock = |number| service.with_lock(format!("/orders/{number}"), |_| pending::<()>());
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime
        .expect("it needs no resources")
        .block_on(join_all((0..BULK).map(lock)))
        .into_iter()
        .collect()
}

/// Runs a job until it has notice. It blocks its thread while `hang` is on, and fails if `fail` has
/// a value.
async fn work(service: &Service, term: Term, hang: &Switch, fail: Option<&Switch>) {
    while !term.is_stopping() && service.sleep(POLL_INTERVAL).await.is_ok() {
        while hang.is_on() {
            thread::sleep(POLL_INTERVAL);
        }
        fail.and_then(Switch::text).into_iter().for_each(|error| term.fail(error));
    }
}

fn spawn(
    service: &Service,
    job: impl FnOnce(Service) -> Result<(), quorate::Error> + Send + 'static,
) {
    let service = service.clone();
    thread::spawn(move || eprintln!("a call has ended: {:?}", job(service)));
}

/// Ignores a transient error, so that the loop of the caller tries again.
fn retry(error: quorate::Error) -> Result<(), quorate::Error> {
    if error.is_transient() { Ok(()) } else { Err(error) }
}

impl Switch {
    fn text(&self) -> Option<String> {
        self.value.latest().map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    fn is_on(&self) -> bool {
        self.text().as_ref() == Some(&self.name)
    }

    fn wait(&self) {
        while !self.is_on() {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A log drain that prints the records of level info and above, as `LEVEL message key=value`.
struct Stderr;

impl Drain for Stderr {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Info) {
            let mut line = Line(format!("{} {}", record.level(), record.msg()));
            let _ = record.kv().serialize(record, &mut line);
            eprintln!("{}", line.0);
        }
        Ok(())
    }
}

struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const BULK: u32 = 10_000;
