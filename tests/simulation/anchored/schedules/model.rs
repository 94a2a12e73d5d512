//! The runs and the losses that docs/schedules.md promises for a job that is due once a minute.
//!
//! The model keeps a plain queue of due times, and shares no code with the schedule. A title in
//! quotes names the section of the manual that a method follows.

use std::{collections::VecDeque, mem};

use super::{
    Command, MINUTE, Results,
    ScheduleOutcome::{self, GivenUp, Missed, Paused, Unknown},
};

/// The expected behavior of one schedule.
#[derive(Default)]
pub(super) struct Model {
    pub(super) results: Results,
    /// The calendar of the instance, or `None` while none runs the schedule.
    pub(super) deployed: Option<u64>,
    /// Whether the job fails.
    pub(super) is_broken: bool,
    /// Whether no cluster serves, so that due times only queue up.
    pub(super) lacks_cluster: bool,
    is_at_most_once: bool,
    /// The calendar in force.
    calendar: u64,
    /// The time of the latest change of the calendar. That change is in progress while the queue
    /// has due times up to then.
    changed_at: Option<u64>,
    queue: VecDeque<Time>,
    is_paused: bool,
    /// Whether the operator has just resumed the schedule. Resuming gives up a failing run.
    has_resumed: bool,
    /// The due time of a run that the operator has requested.
    request: Option<u64>,
    /// Whether a recovery has happened that the schedule has yet to notice.
    is_restored: bool,
}

/// A due time without an outcome.
#[derive(Default)]
struct Time {
    due: u64,
    /// The reason why it must not be run.
    skipped: Option<ScheduleOutcome>,
    /// Whether an attempt has failed, and is being repeated.
    is_failing: bool,
    /// Whether it was due before a recovery, which may have lost the record of its run.
    is_doubtful: bool,
}

impl Model {
    pub(super) fn new(is_at_most_once: bool, calendar: u64) -> Self {
        Self { is_at_most_once, calendar, deployed: Some(calendar), ..Self::default() }
    }

    pub(super) fn command(&mut self, command: Command) {
        match command {
            Command::Pause => self.is_paused = true,
            Command::Resume => self.has_resumed = mem::take(&mut self.is_paused),
            Command::Run(due) => {
                // The simulated operator repairs the job before requesting a run.
                self.is_broken = false;
                self.request = Some(due);
            }
            Command::Delete => unreachable!("no event deletes a schedule"),
        }
    }

    /// "A lost tree": a recovery counts as a restore, whether or not it keeps the tree.
    pub(super) fn lose_quorum(&mut self) {
        self.lacks_cluster = true;
        self.is_restored = true;
    }

    /// "A lost tree": an orderly stop counts as a restore only with `at_most_once`.
    pub(super) fn stop_cluster(&mut self) {
        self.lacks_cluster = true;
        self.is_restored |= self.is_at_most_once;
    }

    /// Lets the second `now` pass.
    pub(super) fn tick(&mut self, now: u64) {
        if now % MINUTE == self.calendar {
            self.push(now, None);
        }
        let Some(deployed) = self.deployed else { return };
        if self.lacks_cluster {
            return;
        }
        if deployed != self.calendar {
            self.change(deployed, now);
        }
        self.recover();
        self.obey_commands();
        self.run_queue();
    }

    /// "Changing the times".
    fn change(&mut self, calendar: u64, now: u64) {
        let old = mem::replace(&mut self.calendar, calendar);
        let second = now % MINUTE;
        let is_in_progress = |since: &u64| self.queue.iter().any(|time| time.due <= *since);
        if let Some(since) = self.changed_at.filter(is_in_progress) {
            // A second change replaces the first, from the time of the first on.
            self.queue.retain(|time| time.due <= since);
            for due in (since + 1..=now).filter(|due| due % MINUTE == calendar) {
                self.push(due, None);
            }
            return;
        }
        self.changed_at = Some(now);
        if calendar <= second && second < old {
            // The new second of this minute has passed and the old one has not come, so neither
            // runs.
            self.push(now - second + calendar, Some(Missed));
        }
    }

    /// Applies the rules of "A lost tree" to the due times that have queued up before a recovery.
    fn recover(&mut self) {
        let is_restored = mem::take(&mut self.is_restored);
        if is_restored && self.is_at_most_once {
            while !self.queue.is_empty() {
                self.lose_first(Unknown);
            }
        }
        for time in &mut self.queue {
            time.is_doubtful |= is_restored;
        }
    }

    /// "Control".
    fn obey_commands(&mut self) {
        if let Some(due) = self.request.take() {
            self.results.runs.push(due);
            // A requested run of a failing time counts as its success.
            self.queue.retain(|time| !(time.is_failing && time.due == due));
        }
        let is_failing = self.queue.front().is_some_and(|time| time.is_failing);
        if mem::take(&mut self.has_resumed) && is_failing {
            self.lose_first(GivenUp);
        }
    }

    /// "Due times" and "Time to succeed". The simulated job records a failed attempt in `runs` only
    /// on an at-most-once schedule, which does not repeat it.
    fn run_queue(&mut self) {
        while !self.is_paused {
            let Some(time) = self.queue.front_mut() else { return };
            if let Some(outcome) = time.skipped {
                self.lose_first(outcome);
            } else if !self.is_broken {
                self.results.runs.push(time.due);
                self.queue.pop_front();
            } else if self.is_at_most_once {
                self.results.runs.push(time.due);
                self.lose_first(GivenUp);
            } else {
                time.is_failing = true;
                return;
            }
        }
    }

    /// Queues a due time. During a pause, it is skipped.
    fn push(&mut self, due: u64, skipped: Option<ScheduleOutcome>) {
        let skipped = if self.is_paused { Some(Paused) } else { skipped };
        self.queue.push_back(Time { due, skipped, ..Time::default() });
    }

    /// Reports the oldest due time as lost.
    fn lose_first(&mut self, outcome: ScheduleOutcome) {
        let time = self.queue.pop_front().unwrap();
        self.results.losses.push((time.due, if time.is_doubtful { Unknown } else { outcome }));
    }
}
