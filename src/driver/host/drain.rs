//! Passes the node's output to the transport, the disk and the waiting handles.

use super::Host;
use crate::{
    driver::{
        BackgroundTask,
        disk::{Job, JobResult},
    },
    node::{Message, Ready},
};

impl Host {
    /// Returns whether there is more to drain.
    pub(super) fn drain(&mut self) -> bool {
        let more = self.drain_node();
        self.hand_over();
        more
    }

    /// Flushes messages and wakes handles in one batch, before this thread does anything slow.
    fn hand_over(&mut self) {
        self.transport.flush();
        self.server.hand_over(&mut self.node, &mut self.dispatcher.routes, &self.shared.name);
        self.dispatcher.wake();
    }

    /// Drains the node for a bounded number of rounds, because a recipe that gets an immediate
    /// response may send another request.
    fn drain_node(&mut self) -> bool {
        for _ in 0..ROUNDS_PER_TURN {
            while let Some(ready) = self.ready() {
                self.send(ready.messages);
                if let Some((write, token)) = ready.write {
                    // Flush first, so that followers write in parallel.
                    self.hand_over();
                    self.disk.give(Job::Write(write, token));
                    self.settle_disk();
                }
                self.told |= !ready.outputs.is_empty();
                if !ready.outputs.is_empty() {
                    self.renew_view();
                }
                for output in ready.outputs {
                    self.dispatcher.deliver(output, &mut self.node);
                    self.server.deliver(&mut self.node, &mut self.dispatcher);
                }
                if !ready.garbage.is_empty() {
                    self.background.push(BackgroundTask::drop(ready.garbage));
                }
            }
            // The removal of a claim need not come with any output.
            if self.node.has_claim_updates() {
                self.told = true;
                self.renew_view();
                self.dispatcher.deliver_claim_updates(&mut self.node);
                self.server.deliver(&mut self.node, &mut self.dispatcher);
            }
            for (ticket, error) in self.node.take_late_refusals() {
                self.told = true;
                self.dispatcher.refused(ticket, error, &mut self.node);
                self.server.deliver(&mut self.node, &mut self.dispatcher);
            }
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

    /// Submits the requests that wait in the host. Returns whether this gave the node work.
    fn pump(&mut self) -> bool {
        let own = self.dispatcher.pump(&mut self.node);
        self.server.pump(&mut self.node, &mut self.dispatcher.routes) || own
    }

    /// Gets the next `Ready`. With a disk thread, its write and messages start before the node
    /// applies.
    fn ready(&mut self) -> Option<Ready> {
        let is_offloaded = self.disk.is_offloaded();
        let mut ahead = |Ready { messages, write, .. }| {
            messages.into_iter().for_each(|message| self.transport.send(message));
            self.transport.flush();
            if let Some((write, token)) = write {
                self.disk.give(Job::Write(write, token));
            }
        };
        self.meter.drain(&mut self.node, &self.shared.clock, |node| {
            if is_offloaded { node.ready_ahead(Some(&mut ahead)) } else { node.ready() }
        })
    }

    /// Handles completed disk jobs. Returns whether the node has to be drained.
    pub(super) fn settle_disk(&mut self) -> bool {
        let mut settled = false;
        for end in self.disk.ended() {
            settled = true;
            match end {
                JobResult::Durable(token) => {
                    let confirmed = self.node.confirm_and_take(token);
                    if let Some(messages) = confirmed.ok().filter(|_| !self.node.is_withdrawn()) {
                        self.send(messages);
                    }
                }
                JobResult::Failed(token, why) => self.node.failed(token, why),
                JobResult::Broken(why) => self.node.disk_failed(why),
                JobResult::SnapshotDropped => self.node.snapshot_dropped(),
                JobResult::Chore(chore) => {
                    self.log_tasks_out += 1;
                    self.background.push(BackgroundTask::log(chore));
                }
            }
        }
        settled
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.transport.send(message);
        }
    }
}

/// The maximum number of rounds of responses to recipes per turn.
const ROUNDS_PER_TURN: usize = 64;
