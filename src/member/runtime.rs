//! The thread that runs an [`Instance`].
//!
//! It gives the instance its turns, and passes their output to the driver, the transport and the
//! anchor. While the controller is idle, the thread sleeps for longer, and the node's thread wakes
//! it when the status changes.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use slog::{error, warn};

use super::{
    MemberError,
    anchor::AnchorTask,
    controller::{Links, TransportAction},
    founding_request::ask_to_found,
    instance::Instance,
};
use crate::{
    base::collections::CollectOrdered,
    core::node::Ended,
    driver::{HostSequence, SystemClock, numbered::FoundingRequests},
    sys::task::guarded,
    transport::tcp::TcpHandle,
};

/// A message to the thread.
#[derive(Debug)]
pub(super) enum Signal {
    /// Take a turn now.
    Wake,
    Stop,
}

/// The state that the thread owns.
#[derive(Debug)]
pub(super) struct Runtime {
    pub(super) instance: Instance,
    /// Passes each new node to the driver, whose thread runs it, and reports when a node has ended.
    pub(super) hosts: HostSequence,
    pub(super) transport: TcpHandle,
    pub(super) anchor: Option<AnchorTask>,
    pub(super) clock: SystemClock,
    /// The requests of `quorate init`, if the data directory is on a real disk.
    pub(super) requests: Option<FoundingRequests>,
}

impl Runtime {
    /// Runs until the instance is stopped or fails. `wake` is a sender of `signals`, for the node's
    /// thread.
    pub(super) fn run(
        mut self,
        signals: &Receiver<Signal>,
        wake: Sender<Signal>,
    ) -> Result<(), MemberError> {
        let served = catch_unwind(AssertUnwindSafe(|| self.serve(signals, wake)));
        let result = served.unwrap_or_else(|_| {
            // The node would otherwise run on, with nothing to renew its permit or to replace it.
            self.hosts.signal().report_panic();
            Err(Ended::Panicked.into())
        });
        if let Err(error) = &result {
            self.report_failure(error);
        }
        result
    }

    /// Gives the instance its turns.
    fn serve(
        &mut self,
        signals: &Receiver<Signal>,
        wake: Sender<Signal>,
    ) -> Result<(), MemberError> {
        let node_needs_anchor = Arc::new(AtomicBool::new(false));
        let sleeping = self.wake_on_change(wake, Arc::clone(&node_needs_anchor));
        // The thread does not count as idle before this time.
        let mut awake_until = Duration::ZERO;
        let mut next_request_check = Duration::ZERO;
        loop {
            // `is_idle(None)` does not compare the node's status with the last one. The node's
            // thread does that, and wakes this one after a change.
            let is_idle = self.clock.now().mono >= awake_until
                && self.instance.controller.lock().is_idle(None);
            sleeping.store(is_idle, Ordering::Relaxed);
            let timeout = if node_needs_anchor.load(Ordering::Relaxed) {
                HURRIED_INTERVAL
            } else if is_idle {
                self.idle_time()
            } else {
                INTERVAL
            };
            match signals.recv_timeout(timeout) {
                Ok(Signal::Wake) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Signal::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }

            if is_idle {
                // The pending status dates from before the sleep.
                self.instance.discard_status();
                // The thread stays awake for another turn, because one turn requests a status and
                // the next one receives it.
                awake_until = self.clock.now().mono + INTERVAL;
            }
            // The node's thread reports no end of its node if that thread itself has panicked.
            if self.hosts.signal().has_panicked() {
                return Err(Ended::Panicked.into());
            }
            let now = self.clock.now().mono;
            if now >= next_request_check {
                // A request in a directory that has replaced this instance's is meant for another.
                self.instance.dir.fs.check_pinned()?;
                next_request_check = now + self.check_founding_request(now);
            }
            self.turn()?;
        }
    }

    /// Passes a request of `quorate init` to the controller. Returns the time until the next check.
    fn check_founding_request(&mut self, now: Duration) -> Duration {
        let Some(requests) = &mut self.requests else { return Duration::from_secs(3_600) };
        let Instance { client, controller, .. } = &self.instance;
        match requests.poll(|lifetime| ask_to_found(client, controller, lifetime, now)) {
            Ok(()) => Duration::from_millis(200),
            Err(error) => {
                warn!(self.instance.logger, "cannot take the request of `quorate init`: check the \
                    permissions of the data directory"; "why" => %error);
                Duration::from_secs(10)
            }
        }
    }

    /// Tells the log, the controller and the handles why the instance has stopped.
    fn report_failure(&mut self, error: &MemberError) {
        let Instance { controller, logger, .. } = &self.instance;
        // The node also reports an orderly removal as an error.
        if controller.lock().has_left() != Some(true) {
            // `guarded` catches a panic. The instance may have stopped because its logger panics on
            // every call.
            guarded(|| error!(logger, "the instance has stopped"; "why" => %error));
        }
        // If the instance has already stopped, its earlier outcome is kept.
        let has_left = false;
        guarded(|| controller.lock().stopped(error.to_string(), has_left));
        self.hosts.close(error.to_string());
    }

    /// Returns the time for which an idle controller sleeps.
    fn idle_time(&self) -> Duration {
        let next_probe_at = self.instance.controller.lock().next_probe_at();
        next_probe_at.saturating_sub(self.clock.now().mono).clamp(INTERVAL, IDLE_INTERVAL)
    }

    /// Installs an observer on the node's thread, which wakes for heartbeats anyway, and returns a
    /// flag that says whether this thread sleeps.
    ///
    /// While the flag is set, the observer wakes this thread after a change of the node's status.
    /// The observer also sets `node_needs_anchor` during the first part of a wait for a permit or a
    /// tie-break.
    fn wake_on_change(
        &self,
        wake: Sender<Signal>,
        node_needs_anchor: Arc<AtomicBool>,
    ) -> Arc<AtomicBool> {
        let sleeping = Arc::new(AtomicBool::new(false));
        let is_sleeping = Arc::clone(&sleeping);
        let controller = Arc::clone(&self.instance.controller);
        let clock = self.clock.handle();
        let mut next_check = Duration::ZERO;
        self.hosts.set_observer(move |node| {
            // `node` is `None` while no node runs.
            let needs_anchor = node.is_some_and(|node| node.expects_permit() || node.has_new_tie());
            let needed_anchor = node_needs_anchor.swap(needs_anchor, Ordering::Relaxed);
            if needs_anchor && !needed_anchor {
                // A full channel already has a signal.
                let _ = wake.try_send(Signal::Wake);
            }

            let now = clock.now();
            // A status is costly, so it is compared only once in an interval, and only during a
            // sleep. The end of the node is reported at once.
            if node.is_some() && (now < next_check || !is_sleeping.load(Ordering::Relaxed)) {
                return;
            }
            next_check = now + INTERVAL;

            // The node's thread must not wait for the controller, so a held lock causes a wake.
            let is_idle = match (node, controller.try_lock()) {
                (Some(node), Some(controller)) => controller.is_idle(Some(&node.status())),
                _ => false,
            };
            if !is_idle {
                // A full channel already has a signal.
                let _ = wake.try_send(Signal::Wake);
            }
        });
        sleeping
    }

    /// Gives the instance one turn, and carries out its output.
    fn turn(&mut self) -> Result<(), MemberError> {
        let status = self.transport.status();
        let links = Links {
            connected: status
                .peers
                .iter()
                .filter(|link| link.connected)
                .map(|link| link.peer)
                .collect_set(),
            // `transport` reports the source of a connection that was meant for another member.
            misdirected_from: self.transport.take_misdirected(),
        };

        let output = self.instance.turn(self.hosts.take_ended(), links, self.clock.now().mono)?;
        if let Some(host) = output.host {
            self.hosts.put(host).map_err(MemberError::Thread)?;
        }
        for action in output.transport {
            match action {
                TransportAction::Probe(address, request) => self.transport.probe(address, request),
                TransportAction::Dial(id, address) => {
                    if let Err(error) = self.transport.relocate(id, &address) {
                        warn!(self.instance.logger, "cannot dial a member";
                            "peer" => %id, "address" => address, "why" => %error);
                    }
                }
                // A parked member is not dialed, and the frames for it are dropped.
                TransportAction::Park(id, address) => self.transport.park(id, address),
                TransportAction::Disconnect(id) => self.transport.disconnect(id),
                TransportAction::CallAnchor(call) => {
                    self.anchor.as_ref().expect("the settings have an anchor").call(call);
                }
            }
        }
        Ok(())
    }
}

/// The longest time between two turns while the controller is not idle.
const INTERVAL: Duration = Duration::from_millis(100);
/// The longest time between two turns while the controller is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two turns when the node has just begun to wait for a permit or a tie-break.
/// This pace lasts for at most a second for a permit, and an election timeout for a tie-break.
/// Getting either takes several turns, and at the usual pace a session with a short TTL could
/// expire meanwhile.
const HURRIED_INTERVAL: Duration = Duration::from_millis(2);
