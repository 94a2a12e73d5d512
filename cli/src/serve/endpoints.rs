//! The HTTP port: Prometheus metrics, and probes for an orchestrator.
//!
//! Probes are answered from the last status that the main loop has seen, so they never load the
//! member.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quorate::internal::zookeeper::Monitor;

use super::{
    server::{
        self, Failure, ListenAddress,
        listen::{listen, look_up},
    },
    zookeeper_metrics,
};
use crate::{
    console,
    http::{self, Request, Response, Server},
};

/// The state from which requests are answered.
pub(super) struct Endpoints {
    metrics: PrometheusHandle,
    /// `None` while the member is being opened.
    observation: Mutex<Option<Observation>>,
}

/// The result of the main loop's latest request for the member's status.
struct Observation {
    at: Instant,
    ready: Result<(), String>,
    /// The handle to the figures and the readiness of the ZooKeeper port.
    monitor: Monitor,
}

/// Installs the metrics recorder, and serves `address` until the process exits. `stop` only ends
/// the wait for a name that does not resolve to this machine yet.
pub(super) fn spawn(address: &ListenAddress, stop: &AtomicBool) -> Result<Arc<Endpoints>, Failure> {
    let listeners = listen(address.parts(), stop, look_up, bind)?;
    let metrics = PrometheusBuilder::new().set_buckets(&BUCKETS)?.install_recorder()?;
    let endpoints = Arc::new(Endpoints { metrics, observation: Mutex::default() });
    let state = Arc::clone(&endpoints);
    let server = Server::new(move |request: &Request| {
        let (status, body) = state.get(&request.target);
        Response::text(status, body)
    });
    for listener in listeners {
        console::log(format_args!("serving HTTP on {}", listener.local_addr()?));
        server.spawn(listener)?;
    }
    Ok(endpoints)
}

/// Binds the addresses that are available, and fails only if none is. `0.0.0.0`, for example, is
/// taken once a dual-stack `[::]` is bound.
fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut error = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match http::bind(*address) {
            Ok(listener) => listeners.push(listener),
            Err(failed) => error = failed,
        }
    }
    if listeners.is_empty() { Err(error) } else { Ok(listeners) }
}

impl Endpoints {
    /// Records the status of the member, or that there is no member at the moment.
    pub(super) fn observe(&self, seen: Option<server::Observation<'_>>) {
        // Without this, the samples of histograms accumulate until the next scrape, which may never
        // come.
        self.metrics.run_upkeep();
        let observation = seen.map(|seen| Observation {
            at: Instant::now(),
            ready: seen.status.check_ready().map_err(|cause| cause.to_string()),
            monitor: seen.monitor.clone(),
        });
        *self.observation.lock().unwrap_or_else(PoisonError::into_inner) = observation;
    }

    fn get(&self, target: &str) -> (&'static str, String) {
        let result = match target.split('?').next() {
            Some("/metrics") => {
                let native = self.metrics.render();
                // `mntr` and the timings among the native metrics are also exported in ZooKeeper's
                // form.
                let compatible = zookeeper_metrics::render(&self.mntr(), &native);
                return ("200 OK", native + &compatible);
            }
            Some("/alive") => self.health().map(drop),
            Some("/ready") => self.health().and_then(|ready| ready),
            _ => return ("404 Not Found", "use /metrics, /alive or /ready\n".to_owned()),
        };
        match result {
            Ok(()) => ("200 OK", "yes\n".to_owned()),
            Err(why) => ("503 Service Unavailable", why + "\n"),
        }
    }

    /// Returns the output of ZooKeeper's monitoring command `mntr`, or nothing if the member does
    /// not respond.
    fn mntr(&self) -> String {
        let observation = self.observation.lock().unwrap_or_else(PoisonError::into_inner);
        let monitor = observation.as_ref().map(|observation| observation.monitor.clone());
        // The lock must not hold up the probes while this waits for the member.
        drop(observation);
        let values = monitor.and_then(|monitor| monitor.values(SCRAPE_TIME_MAX));
        values.unwrap_or_default()
    }

    /// Returns the liveness as the outer result, and the readiness as the inner one. A server that
    /// is starting is alive, so that a long recovery does not get it restarted.
    fn health(&self) -> Result<Result<(), String>, String> {
        let observation = self.observation.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Observation { at, ready, monitor }) = &*observation else {
            return Ok(Err("the server is starting".to_owned()));
        };
        let age = at.elapsed();
        let silent = || format!("the member has not responded for {} s", age.as_secs());
        if age > SILENCE_MAX {
            return Err(silent());
        }
        if age > READY_AGE_MAX {
            return Ok(Err(silent()));
        }
        Ok(ready.clone().and_then(|()| Ok(monitor.check_ready()?)))
    }
}

/// The upper bounds of the histogram buckets, in seconds.
const BUCKETS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];
/// The time that a scrape waits for the member: far below the 10 s that Prometheus allows.
const SCRAPE_TIME_MAX: Duration = Duration::from_secs(1);
/// The age of the last status at which the member counts as hung.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The age up to which a status shows that the member is ready: several turns of the main loop.
const READY_AGE_MAX: Duration = Duration::from_secs(2);
