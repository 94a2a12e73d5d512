//! New clusters that find outdated positions in the record (docs/design/schedules.md, "A lost
//! tree").
//!
//! Only the line with the positions is set back. The rest of an old record would also lower the
//! fencing tokens, which other checks reject.

use super::{Deployment, PRODUCTION, seconds};
use crate::sim::{anchored::scenarios::Script, runner::Runner as _};

impl Deployment {
    /// A backup has the exact positions of an orderly stop. The at-most-once schedule must not
    /// repeat the runs of the cluster that has followed it.
    fn restore_the_positions_of_a_stop(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.stop_all(PRODUCTION)?;
        let backup = self.positions_line()?;
        self.forget_writes(PRODUCTION);
        self.scale_to(1)?;
        self.wait_for_new_runs()?;
        self.stop_all(PRODUCTION)?;
        self.start_from(&backup)?;
        self.settle_schedules()
    }

    /// The record has the positions of a running cluster, and lacks the end of a pause. The times
    /// that have run since must not be reported as paused.
    fn lose_the_end_of_a_pause(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.set_paused(true)?;
        // More than the longest interval between two renewals, which is 5 s.
        self.run_for(seconds(12))?;
        let paused = self.positions_line()?;
        self.set_paused(false)?;
        self.wait_for_new_runs()?;
        self.stop_all(PRODUCTION)?;
        self.start_from(&paused)?;
        self.set_paused(false)?;
        self.settle_schedules()
    }

    fn positions_line(&mut self) -> Result<String, String> {
        let text = self.anchor().text().unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(KEY));
        line.map(str::to_owned).ok_or_else(|| "the record has no positions".to_owned())
    }

    fn wait_for_new_runs(&mut self) -> Result<(), String> {
        let ledger = self.ledger();
        let now = self.cluster.now;
        self.wait_until("both schedules run", |_| ledger.borrow().have_started_after(now))
    }

    /// Replaces the line with the positions by `old_line`, and starts a cluster.
    fn start_from(&mut self, old_line: &str) -> Result<(), String> {
        let line = self.positions_line()?;
        let text = self.anchor().text().map(|text| text.replace(&line, old_line));
        let now = self.cluster.now;
        self.anchor().set(text, now);
        self.ledger().borrow_mut().expect_doubt();
        self.forget_writes(PRODUCTION);
        self.scale_to(1)
    }
}

pub(super) const SCRIPTS: &[Script] = scripts! {
    restore_the_positions_of_a_stop
    lose_the_end_of_a_pause
};
/// The start of the record's line with the positions.
const KEY: &str = "schedules ";
