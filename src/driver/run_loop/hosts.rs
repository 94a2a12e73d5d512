//! Successive hosts on one run loop, which share handles and sockets.
//!
//! A `Member` has no host until it has a store, and needs a new host whenever it replaces that
//! store. Between two hosts, a [`PlaceholderEndpoint`] serves the handles.

use std::{fmt, io, sync::Arc, thread};

use parking_lot::Mutex;

use super::{DISK_TIMEOUT, RunLoop, RunningHost, Spawner};
use crate::{
    core::node::{Ended, Node},
    driver::{Host, HostContext, PlaceholderEndpoint, PlaceholderMeter},
    sys::{net::LoopHandle, task::HostSignal},
};

/// A handle for supplying the successive hosts of a member.
#[derive(Clone, Debug)]
pub(crate) struct HostSequence {
    spawner: Spawner,
    handover: Arc<Mutex<Handover>>,
}

/// The run loop's side of a [`HostSequence`].
pub(super) struct SequenceState {
    placeholder: PlaceholderEndpoint,
    handover: Arc<Mutex<Handover>>,
    context: HostContext,
}

/// The state that the owner of a sequence shares with the run loop.
#[derive(Debug, Default)]
struct Handover {
    /// The host that runs next.
    running_host: Option<RunningHost>,
    /// The cause for which the previous host ended.
    ended: Option<Ended>,
    /// The reason for which no further host will follow.
    close_reason: Option<String>,
    observer: Option<NodeObserver>,
}

/// A callback that receives the node after each turn, and `None` once the node is gone.
#[expect(clippy::type_complexity, reason = "this is its name")]
struct NodeObserver(Box<dyn FnMut(Option<&Node>) + Send>);

impl HostSequence {
    /// Sets the host that runs next.
    pub(crate) fn put(&self, host: Host) -> io::Result<()> {
        let running_host = self.spawner.attach_host(host)?;
        self.handover.lock().running_host = Some(running_host);
        self.spawner.signal.request_turn();
        Ok(())
    }

    /// Sets a callback that receives the node after each turn, and `None` once the node is gone, so
    /// that no thread has to poll. `observe` must not block.
    pub(crate) fn set_observer(&self, observe: impl FnMut(Option<&Node>) + Send + 'static) {
        self.handover.lock().observer = Some(NodeObserver(Box::new(observe)));
    }

    /// Returns the event loop that serves the member's sockets.
    pub(crate) fn sockets(&self) -> &LoopHandle {
        &self.spawner.sockets
    }

    /// Takes the cause for which the last host ended.
    pub(crate) fn take_ended(&self) -> Option<Ended> {
        self.handover.lock().ended.take()
    }

    /// Returns the signal that all hosts of the sequence share.
    pub(crate) fn signal(&self) -> &Arc<HostSignal> {
        &self.spawner.signal
    }

    /// Ends the sequence. Requests then fail with `why`.
    pub(crate) fn close(&self, why: String) {
        self.handover.lock().close_reason = Some(why);
        self.spawner.signal.request_turn();
    }
}

impl RunLoop {
    /// Makes the loop run each supplied host in turn, until the member is stopped.
    pub(in crate::driver) fn attach_host_sequence(
        &mut self,
        placeholder: PlaceholderEndpoint,
        context: HostContext,
    ) -> HostSequence {
        let hosts = HostSequence { spawner: self.spawner.clone(), handover: Arc::default() };
        let handover = Arc::clone(&hosts.handover);
        self.sequence = Some(SequenceState { placeholder, handover, context });
        hosts
    }

    pub(super) fn notify_observer(&self) {
        let Some(sequence) = &self.sequence else { return };
        if let Some(NodeObserver(observe)) = &mut sequence.handover.lock().observer {
            observe(self.running_host.as_ref().map(|running| running.host.node()));
        }
    }

    /// Drops the stopped host, and serves sockets until the next one arrives. Returns `false` if
    /// none will.
    pub(super) fn await_host(&mut self) -> bool {
        let log_closed = self.running_host.as_mut().and_then(|running| running.log_closed.take());
        // The gauges (metrics) of the old node keep showing that it has ended. `retire_previous`
        // resets them when the node is replaced or the member is stopped.
        let gauges = self.running_host.as_mut().map(|running| running.host.take_gauges());
        self.drop_host();

        let Some(SequenceState { placeholder, handover, context }) = &self.sequence else {
            return false;
        };
        if let Some(closed) = log_closed {
            // Wait until the old log is closed, because the next host may open the same directory.
            // After the timeout, the disk is taken to hang, and the loop goes on regardless.
            let _ = closed.recv_timeout(DISK_TIMEOUT);
            // The log's background tasks name their files by path, and must not touch those of the
            // next store.
            self.tasks.flush();
        }
        // The owner learns of the end only now, when it is safe to reuse the directory.
        handover.lock().ended.clone_from(&self.loop_status.lock().ended);
        self.notify_observer();

        let signal = &self.spawner.signal;
        let mut meter = PlaceholderMeter::new(self.clock.now().mono, gauges);
        let why = loop {
            if signal.has_panicked() {
                break Ended::Panicked.to_string();
            }
            self.running_host = handover.lock().running_host.take();
            if self.running_host.is_some() {
                meter.retire_previous();
                return true;
            }
            if signal.poll_stopped() {
                meter.retire_previous();
                break "the member was stopped".to_owned();
            }
            if let Some(why) = handover.lock().close_reason.take() {
                break why;
            }

            meter.publish(self.clock.now().mono);
            let next_turn = placeholder.turn(context, self.clock.now());
            let pause = next_turn.saturating_sub(self.clock.now().mono);
            // Queued calls must not end the wait, because the placeholder leaves them queued. The
            // argument `true` (`is_blocked`) makes `has_work` ignore them, and count only the
            // requests for a turn or for the status.
            self.sockets.serve_until(pause, || {
                handover.lock().running_host.is_some() || signal.has_work(true)
            });
        };
        context.shared.end(&why);
        // This frees the frames that are still queued, which no host will take.
        context.inbox.take_all();
        false
    }
}

impl Drop for SequenceState {
    fn drop(&mut self) {
        // Between two hosts, nothing else would fail the calls that wait for the next one.
        if thread::panicking() {
            self.context.shared.end(&Ended::Panicked.to_string());
        }
    }
}

impl fmt::Debug for NodeObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeObserver")
    }
}
