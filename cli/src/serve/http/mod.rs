//! The HTTP port: Prometheus metrics, and probes for an orchestrator.
//!
//! Requests are answered from the last status that the main loop has seen, so they never load the
//! member. Connections are bounded in number, size and duration.

mod slots;

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    thread,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quorate::node::Status;

use super::server::{
    Failure, ListenAddress,
    listen::{listen, look_up},
};
use crate::{console, platform::net};
use slots::{Slot, Slots};

/// The state from which requests are answered.
pub(super) struct Endpoints {
    metrics: PrometheusHandle,
    /// `None` while the member is being opened.
    observation: Mutex<Option<Observation>>,
    slots: Arc<Slots>,
}

struct Observation {
    at: Instant,
    ready: Result<(), String>,
}

/// Installs the metrics recorder, and serves `address` until the process exits.
pub(super) fn spawn(address: &ListenAddress, stop: &AtomicBool) -> Result<Arc<Endpoints>, Failure> {
    let listeners = listen(address.parts(), stop, look_up, bind)?;
    let metrics = PrometheusBuilder::new().set_buckets(&BUCKETS)?.install_recorder()?;
    let endpoints =
        Arc::new(Endpoints { metrics, observation: Mutex::default(), slots: Arc::default() });
    for listener in listeners {
        console::log(format_args!("serving HTTP on {}", listener.local_addr()?));
        let endpoints = Arc::clone(&endpoints);
        thread::Builder::new()
            .name("quorate-http".into())
            .spawn(move || endpoints.accept(&listener))?;
    }
    Ok(endpoints)
}

/// Binds the addresses that are available. A dual-stack wildcard socket covers the IPv4 one.
fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    let (mut listeners, mut error) = (Vec::new(), io::ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        match net::bind(*address, BACKLOG) {
            Ok(listener) => listeners.push(listener),
            Err(failed) => error = failed,
        }
    }
    if listeners.is_empty() { Err(error) } else { Ok(listeners) }
}

impl Endpoints {
    /// Records the status of the member, or that there is no member at the moment.
    pub(super) fn observe(&self, status: Option<&Status>) {
        // Without this, samples accumulate until the next scrape, which may never come.
        self.metrics.run_upkeep();
        let observation = status.map(|status| Observation {
            at: Instant::now(),
            ready: status.check_ready().map_err(|cause| cause.to_string()),
        });
        *self.observation.lock().unwrap_or_else(PoisonError::into_inner) = observation;
    }

    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for connection in listener.incoming() {
            let Ok(connection) = connection else {
                // The process may be out of file descriptors.
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let endpoints = Arc::clone(&self);
            let slot = self.slots.admit(connection);
            // Without a thread, the connection is closed.
            let _ = thread::Builder::new().spawn(move || endpoints.answer(&slot));
        }
    }

    fn answer(&self, slot: &Slot) -> io::Result<()> {
        let request = read_request(&slot.connection)?;
        let (code, body) = match &request {
            Some((method, path)) if method == "GET" || method == "HEAD" => self.get(path),
            Some(_) => ("405 Method Not Allowed", "use GET\n".to_owned()),
            None => ("400 Bad Request", "malformed request\n".to_owned()),
        };
        let mut response = format!(
            "HTTP/1.1 {code}\r\nConnection: close\r\nContent-Length: {}\r\n\
             Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n\r\n",
            body.len()
        );
        if request.is_none_or(|(method, _)| method != "HEAD") {
            response += &body;
        }
        let mut socket = &slot.connection.socket;
        socket.set_write_timeout(Some(TIMEOUT))?;
        socket.write_all(response.as_bytes())
    }

    fn get(&self, target: &str) -> (&'static str, String) {
        let result = match target.split('?').next() {
            Some("/metrics") => return ("200 OK", self.metrics.render()),
            Some("/alive") => self.health().map(drop),
            Some("/ready") => self.health().and_then(|ready| ready),
            _ => return ("404 Not Found", "use /metrics, /alive or /ready\n".to_owned()),
        };
        match result {
            Ok(()) => ("200 OK", "yes\n".to_owned()),
            Err(why) => ("503 Service Unavailable", why + "\n"),
        }
    }

    /// Returns the readiness. Fails if the member does not respond.
    fn health(&self) -> Result<Result<(), String>, String> {
        let observation = self.observation.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Observation { at, ready }) = &*observation else {
            return Ok(Err("the server is starting".to_owned()));
        };
        let age = at.elapsed();
        let silent = || format!("the member has not responded for {} s", age.as_secs());
        if age > SILENCE_MAX {
            return Err(silent());
        }
        Ok(if age > READY_AGE_MAX { Err(silent()) } else { ready.clone() })
    }
}

/// Returns the method and the target, or `None` if the request is malformed or too large.
fn read_request(connection: &net::Connection) -> io::Result<Option<(String, String)>> {
    let deadline = Instant::now() + TIMEOUT;
    let (mut buffer, mut length) = (vec![0; REQUEST_BYTES_MAX], 0);
    while length < buffer.len() {
        match connection.read(&mut buffer[length..], deadline)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => length += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&buffer[..length]) {
            Ok(httparse::Status::Partial) => {}
            Ok(httparse::Status::Complete(_)) => {
                return Ok(request.method.map(str::to_owned).zip(request.path.map(str::to_owned)));
            }
            Err(_) => break,
        }
    }
    Ok(None)
}

/// The upper bounds of the histogram buckets, in seconds.
const BUCKETS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];
/// The length of the kernel's accept queue. If it is full, a probe is delayed by a second or more.
const BACKLOG: i32 = 1_024;
const REQUEST_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;
/// The time limit for reading a request, and for each write of the response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The age of the last status at which the member counts as hung.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The age up to which a status shows that the member is ready: several turns of the main loop.
const READY_AGE_MAX: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
