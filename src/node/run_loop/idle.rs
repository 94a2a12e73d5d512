//! Deferral of the ticks of an idle node (docs/design/run-loop.md, "Idle members").

use crate::{node::Node, time::as_micros};

impl Node {
    /// Returns the number of upcoming ticks that can be deferred without delaying any work.
    ///
    /// The first tick after a new entry is never deferred. That entry may have renewed a lease,
    /// whose deadline allows for only one tick of clock lag.
    pub(crate) fn idle_ticks(&self) -> u32 {
        let last_index = self.consensus.last_index();
        let is_idle = last_index == self.clock.last_index
            && last_index == self.consensus.applied_index()
            && self.pending.len() + self.reads.len() + self.disk.writes_in_flight() == 0
            && self.transfers.is_empty()
            && self.admission.takes_part()
            && !self.is_stopped_or_quarantined();
        if is_idle { self.consensus.idle_ticks().min(self.ticks_before_renewal()) } else { 0 }
    }

    /// Returns the ticks until a leader must advance the replicated clock, or `u32::MAX` if this
    /// member is not the leader or nothing can expire.
    fn ticks_before_renewal(&self) -> u32 {
        let Some(leadership) = &self.leadership else { return u32::MAX };
        if !self.namespace.has_deadlines() {
            return u32::MAX;
        }
        if leadership.reaper.is_active() {
            return 0;
        }
        let left_us = self.renewal_due_us().saturating_sub(leadership.since_renewal_us + 1);
        u32::try_from(left_us / as_micros(self.config.tick_interval)).unwrap_or(u32::MAX)
    }
}
