//! Runs one member of a cluster, with a console on standard input.
//!
//! `cargo run --example member -- --id 1 --listen 127.0.0.1:7001 --data quorate-1 \
//!     --peers 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003`
//!
//! Responses are printed as requests complete. If a request starts with a tag such as `#17`, so
//! does its response.

mod authentication;
mod requests;
mod wait_reporter;
mod worker_pool;

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    io::{self, Write},
    process::ExitCode,
    sync::{Arc, Mutex, mpsc},
    thread::Builder,
    time::Duration,
};

use quorate::{
    ClusterId, Config, NodeId,
    client::{self, Client, Completion, Session},
    driver::{Driver, Host, Inbox},
    service::{HeldLock, Service},
    tcp::{TcpTransport, parse_peers},
};
use worker_pool::WorkerPool;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<(), Failure> {
    let driver = start()?;
    let mut console = Console::new(driver.client().clone());
    // Nothing is sent on this channel. It is closed when the console ends, and until then `typing`
    // waits for one interval and returns `true`.
    let (done, quit) = mpsc::channel::<()>();
    Builder::new().spawn(move || {
        let mut lines = io::stdin().lines().map_while(Result::ok);
        while lines.next().is_some_and(|line| console.take(&line)) {}
        drop(done);
    })?;
    let poll_interval = Duration::from_millis(100);
    let typing = || quit.recv_timeout(poll_interval) == Err(mpsc::RecvTimeoutError::Timeout);
    // This prints on standard error why the member is waiting, for example for its peers.
    let mut waits = wait_reporter::WaitReporter::new(driver.client().clone());
    while driver.is_running() && typing() {
        waits.poll();
    }
    driver.stop().map_or(Ok(()), |why| Err(format!("the member has stopped: {why}").into()))
}

/// Starts the member that the arguments describe.
fn start() -> Result<Driver, Failure> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let options: BTreeMap<_, _> = arguments.chunks_exact(2).map(|it| (&*it[0], &*it[1])).collect();
    let option = |name| options.get(name).copied().ok_or(format!("{name} is missing: {USAGE}"));
    let id = option("--id")?.trim().parse().ok().and_then(NodeId::new);
    let id = id.ok_or("--id must be a positive integer")?;
    let (cluster, peers) = (ClusterId::named("member"), parse_peers(option("--peers")?)?);
    let inbox = Inbox::new();
    let tcp_options = authentication::options(&options)?;
    let transport =
        TcpTransport::bind_with(id, cluster, option("--listen")?, inbox.clone(), tcp_options)?;
    for (peer, address) in peers.iter().filter(|it| *it.0 != id) {
        transport.connect(*peer, address)?;
    }
    let config = Config::founding(cluster, id, peers.into_keys()).build()?;
    let mut host = Host::builder(config)
        .transport(transport, inbox)
        .open(std::path::Path::new(option("--data")?))?;
    // The tests of the other safeguards need the worst operator, who asks at every start.
    host.found();
    Ok(Driver::spawn(host)?)
}

/// The state of the commands on standard input.
struct Console {
    client: Client,
    /// The request for a session, while it is in flight.
    opening: Option<Completion<Session>>,
    session: Option<Session>,
    /// Takes the locks, in a session of its own.
    service: Service,
    /// The locks that are held, by their paths.
    locks: Arc<Mutex<BTreeMap<String, HeldLock>>>,
    workers: WorkerPool,
}

impl Console {
    fn new(client: Client) -> Self {
        let opening = Some(client.open_session(TTL));
        let workers = WorkerPool::new();
        let service = Service::with_ttl(client.clone(), TTL);
        Self { client, opening, session: None, service, locks: Arc::default(), workers }
    }

    /// Handles one line of input. Returns `false` if the console should exit.
    fn take(&mut self, line: &str) -> bool {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let has_id = words.first().is_some_and(|it| it.starts_with('#'));
        let id = if has_id { format!("{} ", words.remove(0)) } else { String::new() };
        let wait = match words[..] {
            [] => return true,
            ["quit"] => return false,
            // A command that cannot be submitted is answered in the same way as one that fails
            // later.
            _ => self.submit(&id, &words).unwrap_or_else(|why| Box::new(|| Err(why))),
        };
        // `wait` blocks until the request has its result, so another thread calls it. The console
        // exits if no thread can be spawned.
        self.workers.run(Box::new(move || answer(&id, wait())))
    }

    /// Returns the console's session, and opens a new one if the previous one has ended. While that
    /// is in flight, it fails with `OPENING` rather than block the console.
    pub(crate) fn session(&mut self) -> Result<&Session, Failure> {
        self.session.take_if(|it| it.over().is_some());
        if self.session.is_none() {
            let client = &self.client;
            let opening = self.opening.get_or_insert_with(|| client.open_session(TTL));
            if let Some(opened) = opening.try_take() {
                self.opening = None;
                self.session = Some(opened?);
            }
        }
        self.session.as_ref().ok_or(OPENING.into())
    }
}

/// Prints a result as exactly one line. `id` is the request's tag and a space, or is empty. An
/// error is `unknown` if the request may have been applied, `retryable` if it can be repeated, and
/// otherwise `final`.
fn answer(id: &str, result: Result<String, Failure>) {
    let line = match result {
        Ok(text) => format!("{id}ok {text}\n"),
        Err(error) => {
            let kind = match error.downcast_ref::<client::Error>() {
                Some(it) if it.outcome_unknown() => "unknown",
                Some(it) if it.is_retryable() => "retryable",
                None if error.to_string() == OPENING => "retryable",
                _ => "final",
            };
            format!("{id}error {kind}: {}\n", error.to_string().replace('\n', " "))
        }
    };
    // Ignore the error if the reader has closed the pipe.
    let _ = io::stdout().write_all(line.as_bytes());
}

const TTL: Duration = Duration::from_secs(2);
const OPENING: &str = "the session is being opened; is a majority of the cluster up?";
const USAGE: &str = "member --id N --listen HOST:PORT --peers 1=HOST:PORT,2=.. --data DIR \
    [--secret-file FILE [--accept-unproven yes]] \
    [--certificate FILE --key FILE --authorities FILE]";
