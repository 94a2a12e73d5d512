//! The steps in which a host's turn takes input, and serves the handles. [`HandleLoop`] has their
//! order.
//!
//! An *address* is the name that the transport has for a peer. With self-healing that is a server
//! number, which can stand for several member ids.

use std::{sync::Arc, time::Duration};

use super::Host;
use crate::{
    base::time::{Now, with_margin},
    client::{Error, Shared, call::Call, mailbox::GivenUp, state::writes::WriteQueue},
    core::{node::Message, wire::ReportMessage},
    driver::{handle_loop::HandleLoop, probes::reports},
};

impl HandleLoop for Host {
    type Time = Now;

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn takes_input(&self) -> bool {
        !self.node.is_blocked() && self.node.ended().is_none()
    }

    fn advance(&mut self, now: Now) -> bool {
        let disk_use = self.disk.disk_use();
        #[cfg(test)]
        let disk_use = self.shared.test_hooks.disk_use(disk_use);
        self.node.set_disk(disk_use);
        // This updates the state from which the host decides whether a voter may stop, such as
        // whether its disk hangs.
        self.sync_stop_permission(now.mono);

        // Until its first tick, a node dates requests at zero, which may be far from the clock. The
        // first turn must therefore tick before it takes input, and a node accepts a tick only
        // after a drain. `next_tick` is zero until the first tick.
        let awaits_first_tick = self.drains_before_first_tick && self.next_tick.is_zero();
        if self.handle_disk_results() || awaits_first_tick {
            self.drain();
        }

        self.tick(now);
        // A call must not see the tree of the last snapshot, without the log that follows it.
        if self.node.has_unapplied_store() {
            self.drain();
        }
        self.fail_overdue_requests(now.mono);
        false
    }

    /// Takes a bounded number of calls, and before them the input from the network.
    fn submit_calls(&mut self, has_writes: bool) -> bool {
        // `take` swaps the queue with the host's buffer, so the input that an earlier turn has left
        // in that buffer must be processed first.
        if !self.has_leftover_input() {
            self.inbox.take(&mut self.arrivals);
            self.shared.mailbox.take(&mut self.calls);
        }

        let frame_count = self.step_frames();
        // Packets are from remote clients on the host's transport. The disk is told the amount of
        // input, because only an otherwise idle member writes its log on the loop's own thread.
        let packets = self.arrivals.packets.drain(..);
        self.disk.count_inputs(packets.len());
        self.server.receive(packets, &mut self.node, &mut self.dispatcher.routes);

        let call_count = self.calls.len().min(CALLS_PER_TURN);
        // Some calls are answered at once, and their handles must not read an older tree
        // afterwards, so the view is renewed first. `woke_handles` records that this turn may have
        // notified a handle.
        if call_count > 0 || has_writes {
            self.woke_handles = true;
            self.renew_view();
        }
        self.disk.count_inputs(frame_count);
        for (since, call) in self.calls.drain(..call_count) {
            self.disk.count_inputs(call.requests());
            match call {
                // A call such as that for the status needs only the node.
                Call::Local(call) => call.answer(&mut self.node),
                call => {
                    // `server` serves remote clients, and adapters for other protocols, such as the
                    // ZooKeeper listener. It returns the calls that come from neither.
                    let routes = &mut self.dispatcher.routes;
                    if let Some(call) = self.server.call(call, &mut self.node, routes) {
                        self.dispatcher.call(call, since, &mut self.node);
                    }
                }
            }
        }
        self.has_leftover_input()
    }

    fn submit_writes(&mut self, queues: Vec<Arc<dyn WriteQueue>>) -> bool {
        let write_count = self.dispatcher.send_writes(queues, &mut self.node);
        self.disk.count_inputs(write_count);
        if self.node.is_leader() {
            // The leader's time starts all leases, so it gets a fresh reading. A disk write may
            // have blocked this thread since the time of the turn was read, and with that older
            // time a lease could begin before its request was made.
            self.node.input_arrived_by(self.shared.clock.now());
        }
        false
    }

    fn deliver_responses(&mut self, now: Now) -> bool {
        let has_more = self.drain() || (self.node.has_more() && !self.node.is_blocked());
        self.publish_view(now.mono);
        self.scrub(now.mono);
        has_more
    }
}

impl Host {
    /// Fails the requests that have timed out.
    ///
    /// A running node does this itself, with more precise errors, so the host waits 5% longer
    /// (`with_margin`). A blocked node times nothing out, so the host then also fails the calls and
    /// writes that are still queued. Each `give_up` fails the requests that are overdue.
    fn fail_overdue_requests(&mut self, now: Duration) {
        if !self.node.is_blocked() {
            self.dispatcher.give_up(now.saturating_sub(with_margin(self.request_timeout)));
            return;
        }

        // The calls from before `cutoff` are overdue. The time that a member takes to start does
        // not count against them.
        let cutoff = self.shared.start.cutoff(self.request_timeout, now);
        self.dispatcher.give_up(cutoff);

        let refusal = self.node.blocked_error();
        let error = Error::Submit(refusal.clone());
        let GivenUp { status, failed } =
            self.shared.mailbox.give_up(&mut self.calls, now, cutoff, &error);
        // Handles are notified by each failed call, by each answer to a status request, and
        // possibly by a write queue that has asked for a turn (`has_woken`), whose overdue writes
        // fail next.
        self.woke_handles |= failed > 0 || !status.is_empty() || self.shared.writes.has_woken();
        let failed_writes = self.shared.writes.give_up(&error);
        self.meter.count_blocked_refusals(&refusal, failed + failed_writes);

        // Status requests are answered even now, because they are how a user learns the cause.
        for promise in status {
            promise.fill(Ok(self.node.status()));
        }
    }

    /// Returns whether input was taken from the inbox or the mailbox, and is not yet processed.
    fn has_leftover_input(&self) -> bool {
        !self.arrivals.frames.is_empty() || !self.calls.is_empty()
    }

    /// Passes a bounded number of frames to the node, and returns that number.
    fn step_frames(&mut self) -> usize {
        // `mid_frame` has the peers from which a part of a large frame has arrived. That frame
        // holds up their heartbeats, so the node is told that they are alive.
        for address in self.arrivals.mid_frame.drain(..) {
            for id in self.node.ids_at(address) {
                self.node.partial_frame(id);
            }
        }

        let count = self.arrivals.frames.len().min(FRAMES_PER_TURN);
        for (from, bytes) in self.arrivals.frames.drain(..count) {
            // A voter that wants to stop asks the others whether they are up. The host answers that
            // itself.
            match ReportMessage::decode(&bytes) {
                Some(request) => {
                    if let Some(response) = reports::respond(&request, &self.node) {
                        self.transport.send(Message::new(from, response));
                    }
                }
                None => {
                    // The node counts the frames that it rejects, and reports a faulty transport.
                    let _ = self.node.step(from, bytes);
                }
            }
        }

        // The node learns of a closed connection only after the frames that arrived on it.
        if self.arrivals.frames.is_empty() {
            for address in self.arrivals.disconnected.drain(..) {
                for id in self.node.ids_at(address) {
                    self.node.disconnected(id);
                }
            }
        }
        count
    }
}

/// The most frames in one turn, so that a flood cannot delay ticks.
const FRAMES_PER_TURN: usize = 4096;
/// The most calls of handles in one turn, for the same reason.
const CALLS_PER_TURN: usize = 8192;
