//! The part of a schedule's [position](super::super::position) that comes from its progress.
//!
//! `read_position` reads the numbers in the order in which `write_position` writes them. The
//! progress's `last` is not written here, because it is the base of every position.

use std::collections::VecDeque;

use super::{Outcomes, REWINDS_MAX, Rewind, ScheduleProgress, TIME_MAX, UPCOMING_MAX};
use crate::service::recipes::schedule::position::Reader;

impl ScheduleProgress {
    /// Writes the progress, with as many of the upcoming times as are evenly spaced. Those show the
    /// next cluster whether its deployment has changed the times.
    #[cfg(feature = "tcp")]
    pub(in super::super) fn write_position(&self, writer: &mut super::super::position::Writer) {
        // The list is stored as its first time, a step and a count.
        let first = self.upcoming.front().copied().unwrap_or(0);
        let step = self.upcoming.get(1).map_or(0, |second| second - first);
        let mut count = 0;
        for (index, &due) in (0..).zip(&self.upcoming) {
            // `min` keeps the product from overflowing if the stored list is invalid.
            if due > TIME_MAX || due != first + index * step.min(TIME_MAX) {
                break;
            }
            count += 1;
        }
        let is_cut = self.is_list_cut || count < self.upcoming.len();
        // The lowest bit says whether times were left out, and the other bits have the count.
        writer.number(2 * count as u64 + u64::from(is_cut));
        if count > 0 {
            writer.time(first);
        }
        if count > 1 {
            writer.number(step);
        }

        writer.time(self.gap.start);
        writer.time(self.gap.end);
        writer.optional_time(self.changed_at);
        writer.number(self.rewinds.len() as u64);
        for rewind in &self.rewinds {
            writer.time(rewind.omit_after);
            writer.time(rewind.reached);
        }
        self.outcomes.write_position(writer);
    }

    /// Returns `None` if the numbers are invalid.
    pub(in super::super) fn read_position(reader: &mut Reader<'_>) -> Option<Self> {
        let last = reader.base();
        let header = reader.number_up_to(2 * UPCOMING_MAX + 1)?;
        let count = header / 2;
        let is_list_cut = header % 2 == 1;
        let mut due = if count > 0 { reader.time()? } else { 0 };
        let step = if count > 1 { reader.number_up_to(TIME_MAX)? } else { 0 };
        let mut upcoming = VecDeque::new();
        for _ in 0..count {
            // The times must ascend from `last`.
            if due <= upcoming.back().copied().unwrap_or(last) || due > TIME_MAX {
                return None;
            }
            upcoming.push_back(due);
            due += step;
        }

        let gap = reader.time()?..reader.time()?;
        let changed_at = reader.optional_time()?;
        let mut rewinds = Vec::new();
        for _ in 0..reader.number_up_to(REWINDS_MAX)? {
            rewinds.push(Rewind { omit_after: reader.time()?, reached: reader.time()? });
        }
        let mut outcomes = Outcomes::read_position(reader)?;
        // `changed_at` is set while a new schedule replaces an old one, whose overdue times are in
        // the list. Those that were cut off must still get an outcome.
        outcomes.has_unlisted_times |= is_list_cut && changed_at.is_some();
        // `last` comes from the previous tree, so it is earlier than the creation of the schedule's
        // znodes in this one. Without this flag, a leader would take that for a wrong clock, and
        // skip the times in between.
        outcomes.is_backdated = true;
        Some(Self {
            last,
            upcoming,
            is_list_cut,
            gap,
            rewinds,
            changed_at,
            created_at: None,
            outcomes,
        })
    }
}
