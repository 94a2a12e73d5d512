//! Passes the node's output to the transport, the disk and the waiting handles.

use super::Host;
use crate::{
    core::node::{Message, Ready},
    driver::{
        BackgroundTask, Transport,
        disk::{Disk, Job, JobResult},
    },
};

impl Host {
    /// Drains the node, and flushes its output. Returns whether there is more to drain.
    pub(crate) fn drain(&mut self) -> bool {
        let more = self.drain_node();
        self.flush_output();
        more
    }

    /// Flushes messages and wakes handles in one batch, before this thread does anything slow.
    fn flush_output(&mut self) {
        self.transport.flush();
        // This passes the queued responses to the connections. It also answers requests for a
        // report of each client's load, which includes the name of this process.
        self.server.hand_over(&mut self.node, &mut self.dispatcher.routes, &self.shared.name);
        self.dispatcher.wake();
    }

    /// Drains the node for a bounded number of rounds, because a recipe that gets an immediate
    /// response may send another request. Returns whether there is more to drain.
    fn drain_node(&mut self) -> bool {
        for _ in 0..ROUNDS_PER_TURN {
            while let Some(ready) = self.next_ready() {
                self.handle_ready(ready);
            }
            self.deliver_started_watches();
            self.deliver_claim_updates();
            self.deliver_access_reports();
            self.deliver_late_refusals();

            // A node that waits for its disk takes no requests, and the write's result causes a
            // turn.
            if self.node.is_blocked() || !self.pump() {
                return false;
            }
            // The node has used up the budget of a drain, so let messages and ticks in first.
            if self.node.has_more() {
                return true;
            }
        }
        true
    }

    /// Sends the messages of `ready`, submits its write, and delivers its outputs.
    fn handle_ready(&mut self, ready: Ready) {
        self.send(ready.messages);

        if let Some((write, token)) = ready.write {
            // Flush first, so that followers write in parallel.
            self.flush_output();
            self.disk.submit(Job::Write(write, token));
            // If the log runs on this thread, the write may be complete already, and the drain can
            // go on with its result.
            self.handle_disk_results();
        }

        // The outputs may have the first events of these watches.
        self.deliver_started_watches();
        if !ready.outputs.is_empty() {
            self.woke_handles = true;
            // A handle that sees a response must not read an older tree afterwards.
            self.renew_view();
        }
        for output in ready.outputs {
            // The dispatcher routes each output. The server then takes those for its connections.
            self.dispatcher.deliver(output, &mut self.node);
            self.server.deliver(&mut self.node, &mut self.dispatcher);
        }

        #[cfg(quorate_dev)]
        if !ready.events.is_empty() {
            self.woke_handles = true;
            self.call_events.extend(ready.events);
        }

        // Freeing large values would delay the turn.
        if !ready.garbage.is_empty() {
            self.background_tasks.push(BackgroundTask::drop(ready.garbage));
        }
    }

    /// Completes the calls whose watches have waited for the node to regain its state.
    fn deliver_started_watches(&mut self) {
        for (watch, view) in self.node.take_started_watches() {
            self.woke_handles = true;
            self.renew_view();
            self.dispatcher.watch_started(watch, view);
            self.server.deliver(&mut self.node, &mut self.dispatcher);
        }
    }

    /// Delivers the changes of claims. They are checked separately, because the removal of a claim
    /// need not come with any output.
    fn deliver_claim_updates(&mut self) {
        if self.node.has_claim_updates() {
            self.woke_handles = true;
            // A holder that learns of the removal must not read an older tree afterwards.
            self.renew_view();
            self.dispatcher.deliver_claim_updates(&mut self.node);
            self.server.deliver(&mut self.node, &mut self.dispatcher);
        }
    }

    /// Delivers the reports for followers. A hidden change has no output that would bring them
    /// along.
    fn deliver_access_reports(&mut self) {
        if self.node.has_access_reports() {
            self.woke_handles = true;
            // A handle that learns of a denial must not read an older tree afterwards.
            self.renew_view();
            self.dispatcher.deliver_access_reports(&mut self.node);
            self.server.deliver(&mut self.node, &mut self.dispatcher);
        }
    }

    /// Fails the requests that the node has refused after it had first accepted them.
    fn deliver_late_refusals(&mut self) {
        for (ticket, error) in self.node.take_late_refusals() {
            self.woke_handles = true;
            self.dispatcher.refused(ticket, error, &mut self.node);
            self.server.deliver(&mut self.node, &mut self.dispatcher);
        }
    }

    /// Submits the requests that wait in the host, such as the next request of a recipe that has
    /// just had a response. Returns whether this gave the node work.
    fn pump(&mut self) -> bool {
        let from_handles = self.dispatcher.pump(&mut self.node);
        let from_server = self.server.pump(&mut self.node, &mut self.dispatcher.routes);
        from_handles || from_server
    }

    /// Gets the next `Ready`. If another thread writes the log, the write and the messages start
    /// before the node applies committed entries, so that all three proceed in parallel.
    fn next_ready(&mut self) -> Option<Ready> {
        let runs_jobs_elsewhere = self.disk.runs_jobs_elsewhere();
        // The meter runs the closure once, and records its metrics. `ready_ahead` passes the new
        // entries and messages to its callback before it applies committed entries.
        self.meter.drain(&mut self.node, &self.shared.clock, |node| {
            if runs_jobs_elsewhere {
                node.ready_ahead(Some(&mut |ready| {
                    start_ahead(ready, &mut *self.transport, &mut self.disk);
                }))
            } else {
                node.ready_ahead(None)
            }
        })
    }

    /// Handles completed disk jobs. Returns whether the node has to be drained.
    pub(super) fn handle_disk_results(&mut self) -> bool {
        let mut has_results = false;
        for result in self.disk.take_results() {
            has_results = true;
            match result {
                JobResult::Durable(token) => {
                    // The node refuses a token that is not that of its oldest write, and then
                    // releases no messages.
                    let Ok(messages) = self.node.confirm_and_take(token) else { continue };
                    // A *withdrawn* member was allowed to stop while its disk hung, and may do so
                    // at any moment. It sends no acknowledgement, so that no peer counts on it for
                    // a quorum.
                    if !self.node.is_withdrawn() {
                        self.send(messages);
                    }
                }
                JobResult::Failed(token, why) => self.node.failed(token, why),
                JobResult::Broken(why) => self.node.disk_failed(why),
                JobResult::SnapshotDropped => self.node.snapshot_dropped(),
                JobResult::Chore(chore) => {
                    self.outstanding_log_tasks += 1;
                    self.background_tasks.push(BackgroundTask::log(chore));
                }
            }
        }
        has_results
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.transport.send(message);
        }
    }
}

/// Sends the messages and submits the write that the node has issued before applying entries.
fn start_ahead(ready: Ready, transport: &mut dyn Transport, disk: &mut Disk) {
    for message in ready.messages {
        transport.send(message);
    }
    transport.flush();
    if let Some((write, token)) = ready.write {
        disk.submit(Job::Write(write, token));
    }
}

/// The most rounds of draining and pumping in one turn, so that busy recipes cannot starve ticks.
const ROUNDS_PER_TURN: usize = 64;
