//! Deferral of the ticks of an idle node (docs/design/run-loop.md, "Idle members").

use crate::{base::time::as_micros, core::node::Node};

impl Node {
    /// Returns the number of upcoming ticks that can be deferred without delaying any work.
    ///
    /// The first tick after a new entry is never deferred. That entry may have renewed a lease. A
    /// deferred tick would count time from before the renewal against the lease, whose deadline has
    /// a margin of only one tick for that.
    pub(crate) fn idle_ticks(&self) -> u32 {
        let last_index = self.consensus.last_index();
        // `clock.last_index` is the end of the log at the latest tick.
        let has_new_entry = last_index != self.clock.last_index;
        let has_work = last_index != self.consensus.applied_index()
            || self.pending.len() + self.reads.len() + self.disk.writes_in_flight() > 0
            || !self.transfers.is_empty()
            // The timers of calls are unknown to a host.
            || self.calls.is_some();
        // A bootstrap has timers of its own, which Raft does not know. So has a quarantine, in
        // which a member replaces a state that has diverged from that of the others.
        let is_running = self.admission.takes_part_in_raft() && !self.is_stopped_or_quarantined();
        let is_idle = is_running && !has_new_entry && !has_work;
        if is_idle { self.consensus.idle_ticks().min(self.ticks_before_renewal()) } else { 0 }
    }

    /// Returns the ticks until a leader must advance the replicated clock, or `u32::MAX` if this
    /// member is not the leader or nothing can expire.
    fn ticks_before_renewal(&self) -> u32 {
        let Some(leadership) = &self.leadership else { return u32::MAX };
        if !self.namespace.has_deadlines() {
            return u32::MAX;
        }
        // The leader removes a batch of expired znodes on every tick, until none is left.
        if leadership.reaper.is_active() {
            return 0;
        }
        // The extra microsecond keeps a tick that falls exactly on the renewal from being deferred.
        let left_us = self.renewal_due_us().saturating_sub(leadership.since_renewal_us + 1);
        u32::try_from(left_us / as_micros(self.config.tick_interval)).unwrap_or(u32::MAX)
    }
}
