//! Access to a listener's readiness and metrics from other threads.
//!
//! `quorate serve` answers HTTP probes and metrics requests with a [`Monitor`]. A *scrape* is one
//! request for the metrics, which are the text of the four-letter word `mntr`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender};

use crate::sys::net::ServiceWaker;

/// A handle through which another thread, such as that of an HTTP port, queries a listener.
#[derive(Clone, Debug)]
pub struct Monitor {
    /// Each request is the channel for its response.
    requests: Sender<Sender<String>>,
    is_established: Arc<AtomicBool>,
    service_waker: ServiceWaker,
}

/// The listener's side of its monitors.
pub(super) struct Scrapes {
    /// The other end of `requests`, of which each new monitor gets a clone.
    sender: Sender<Sender<String>>,
    requests: Receiver<Sender<String>>,
    /// The requests that wait for the listener's query for the member's status.
    waiting: Vec<Sender<String>>,
    is_established: Arc<AtomicBool>,
}

impl Monitor {
    /// Checks that the listener is established. The readiness of its member must be checked
    /// separately.
    ///
    /// # Errors
    ///
    /// Returns the reason why the listener holds requests back.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        if self.is_established.load(Ordering::Acquire) { Ok(()) } else { Err(NOT_ESTABLISHED) }
    }

    /// Returns the text of `mntr`, even without a leader. Returns `None` after `timeout`, or sooner
    /// if too many requests are queued or the listener cannot answer.
    pub fn values(&self, timeout: Duration) -> Option<String> {
        let (sender, response) = crossbeam_channel::bounded(1);
        self.requests.try_send(sender).ok()?;
        self.service_waker.wake();
        response.recv_timeout(timeout).ok()
    }
}

impl Default for Scrapes {
    fn default() -> Self {
        let (sender, requests) = crossbeam_channel::bounded(REQUESTS_MAX);
        Self { sender, requests, waiting: Vec::new(), is_established: Arc::default() }
    }
}

impl Scrapes {
    pub(super) fn monitor(&self, service_waker: &ServiceWaker) -> Monitor {
        Monitor {
            requests: self.sender.clone(),
            is_established: Arc::clone(&self.is_established),
            service_waker: service_waker.clone(),
        }
    }

    /// Returns whether the listener has begun to serve requests.
    pub(super) fn is_established(&self) -> bool {
        self.is_established.load(Ordering::Relaxed)
    }

    pub(super) fn set_established(&self) {
        self.is_established.store(true, Ordering::Release);
    }

    /// Takes the monitors' new requests, unless earlier ones are still waiting. If this returns
    /// `true`, the caller must query the status, and then call [`answer`](Self::answer).
    pub(super) fn take_requests(&mut self) -> bool {
        if !self.waiting.is_empty() || self.requests.is_empty() {
            return false;
        }
        self.waiting.extend(self.requests.try_iter().take(REQUESTS_MAX));
        true
    }

    /// Answers the waiting requests. Without a text, their channels are dropped, so that `values`
    /// returns `None`.
    pub(super) fn answer(&mut self, text: Option<&str>) {
        for request in self.waiting.drain(..) {
            if let Some(text) = text {
                // The monitor may have given up.
                let _ = request.try_send(text.to_owned());
            }
        }
    }
}

/// The reason why a listener is not ready although its member is.
pub(super) const NOT_ESTABLISHED: &str = "/zookeeper/config is being created";
/// The most scrapes that can be queued. Further ones fail at once.
const REQUESTS_MAX: usize = 64;
