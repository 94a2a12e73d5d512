//! Hosts that follow each other on one loop, for the same handles and sockets.

use std::{fmt, io, sync::Arc};

use parking_lot::Mutex;

use super::{DISK_TIMEOUT, RunLoop, RunningHost, Spawner};
use crate::{
    client::Shared,
    driver::{Host, PlaceholderEndpoint, PlaceholderMeter},
    net::LoopHandle,
    node::{Ended, Node},
};

/// The hosts of a member, one after the other.
#[derive(Clone, Debug)]
pub(crate) struct HostSequence {
    spawner: Spawner,
    next: Arc<Mutex<Next>>,
}

/// The loop's side of them.
pub(super) struct SequenceState {
    placeholder: PlaceholderEndpoint,
    next: Arc<Mutex<Next>>,
    shared: Arc<Shared>,
}

/// What is to follow, and what was.
#[derive(Debug, Default)]
struct Next {
    running_host: Option<RunningHost>,
    ended: Option<Ended>,
    /// Why no other one follows.
    over: Option<String>,
    observer: Option<NodeObserver>,
}

/// Is shown the node after each turn, and nothing when that has gone.
#[expect(clippy::type_complexity, reason = "this is its name")]
struct NodeObserver(Box<dyn FnMut(Option<&Node>) + Send>);

impl HostSequence {
    /// Runs this one next.
    pub(crate) fn put(&self, host: Host) -> io::Result<()> {
        let running_host = self.spawner.attach_host(host)?;
        self.next.lock().running_host = Some(running_host);
        self.spawner.mailbox.request_turn();
        Ok(())
    }

    /// The loop shows its node after each turn, and nothing when that has gone: so nobody has to
    /// wake up to see that nothing has changed. `observe` must not block.
    pub(crate) fn set_observer(&self, observe: impl FnMut(Option<&Node>) + Send + 'static) {
        self.next.lock().observer = Some(NodeObserver(Box::new(observe)));
    }

    /// On which the member's sockets are served.
    pub(crate) fn sockets(&self) -> &LoopHandle {
        &self.spawner.sockets
    }

    /// Why the last one has ended, once.
    pub(crate) fn take_ended(&self) -> Option<Ended> {
        self.next.lock().ended.take()
    }

    /// No other one follows: whoever asks for something is told why.
    pub(crate) fn close(&self, why: String) {
        self.next.lock().over = Some(why);
        self.spawner.mailbox.request_turn();
    }
}

impl RunLoop {
    /// It runs each host that comes, until the member is stopped.
    pub(in crate::driver) fn attach_host_sequence(
        &mut self,
        placeholder: PlaceholderEndpoint,
        shared: &Arc<Shared>,
    ) -> HostSequence {
        let hosts = HostSequence { spawner: self.spawner.clone(), next: Arc::default() };
        let (next, shared) = (Arc::clone(&hosts.next), Arc::clone(shared));
        self.sequence = Some(SequenceState { placeholder, next, shared });
        hosts
    }

    pub(super) fn notify_observer(&self) {
        let Some(sequence) = &self.sequence else { return };
        if let Some(NodeObserver(observe)) = &mut sequence.next.lock().observer {
            observe(self.running_host.as_ref().map(|it| it.host.node()));
        }
    }

    /// Drops the host that is over, and serves until another one comes. Returns whether one has.
    pub(super) fn await_host(&mut self) -> bool {
        let log_closed = self.running_host.as_mut().and_then(|it| it.log_closed.take());
        let gauges = self.running_host.as_mut().map(|it| it.host.take_gauges());
        self.drop_host();
        let Some(SequenceState { placeholder, next, shared }) = &self.sequence else {
            return false;
        };
        if let Some(closed) = log_closed {
            // The next one may have the same directory.
            let _ = closed.recv_timeout(DISK_TIMEOUT);
        }
        next.lock().ended.clone_from(&self.loop_status.lock().ended);
        self.notify_observer();
        let mailbox = &self.spawner.mailbox;
        let mut meter = PlaceholderMeter::new(self.clock.now().mono, gauges);
        let why = loop {
            self.running_host = next.lock().running_host.take();
            if self.running_host.is_some() {
                meter.retire_previous();
                return true;
            }
            if mailbox.poll_stopped() {
                meter.retire_previous();
                break "the member was stopped".to_owned();
            }
            if let Some(why) = next.lock().over.take() {
                break why;
            }
            meter.publish(self.clock.now().mono);
            let next_at = placeholder.turn(shared, self.clock.now());
            let follows = || next.lock().running_host.is_some() || mailbox.has_work(true);
            let left = next_at.saturating_sub(self.clock.now().mono);
            self.sockets.serve_until(left, follows);
        };
        shared.end(&why);
        false
    }
}

impl fmt::Debug for NodeObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeObserver")
    }
}
