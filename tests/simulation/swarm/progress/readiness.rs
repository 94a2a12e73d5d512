//! The check that a member is ready only if its tree is recent.
//!
//! A ready member must have applied every entry that any member had committed `LAG_MAX` ago. No
//! fault excuses it: a member that is cut off must stop reporting that it is ready.

use std::{collections::VecDeque, time::Duration};

use crate::sim::{Cluster, machine::Machine, process::Process};

/// The recent commit indexes of the cluster.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// The highest commit index of any member at each check, oldest first.
    commits: VecDeque<(Duration, u64)>,
    /// The highest index that was committed at least [`LAG_MAX`] ago.
    required: u64,
}

impl Freshness {
    /// Records the commit index of the cluster.
    pub(super) fn record(&mut self, cluster: &Cluster) {
        let now = cluster.now();
        let nodes = cluster.machines.iter().filter_map(Machine::node);
        let commit = nodes.map(|node| node.basic_status().commit).max();
        self.commits.push_back((now, commit.unwrap_or(0)));
        while let Some((_, commit)) = self.commits.front().filter(|(at, _)| *at + LAG_MAX <= now) {
            self.required = self.required.max(*commit);
            self.commits.pop_front();
        }
    }

    /// Checks a member that reports that it is ready.
    pub(super) fn check(&self, now: Duration, machine: &Machine) -> Result<(), String> {
        // A node learns the time only from its ticks, so it cannot notice its lag while it is
        // paused, in a long turn, or blocked on its disk. It is not checked then.
        let is_running =
            |process: &Process| machine.paused_until <= now && !process.is_in_turn(now);
        let node = machine.process().filter(|process| is_running(process)).and_then(Process::node);
        let Some(node) = node.filter(|node| !node.is_blocked()) else {
            return Ok(());
        };
        let applied = node.basic_status().applied;
        if applied < self.required {
            return Err(format!(
                "member {} is ready at entry {applied}, but {} was committed {LAG_MAX:?} ago",
                machine.id, self.required
            ));
        }
        Ok(())
    }
}

/// The longest time for which a ready member may be behind: the node's own limit of ten election
/// timeouts of 500 ms, and two ticks of 50 ms for the member to notice.
const LAG_MAX: Duration = Duration::from_millis(10 * 500 + 2 * 50);
