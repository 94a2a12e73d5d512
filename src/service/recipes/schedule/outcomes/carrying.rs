//! The part of a schedule's [position](super::super::position) that comes from its outcomes.

use super::{ENTRIES_MAX, Entry, Outcomes, ScheduleOutcome};
use crate::service::recipes::schedule::position::Reader;

impl Outcomes {
    /// Writes the outcomes, with only those entries on which the next leader acts: the losses that
    /// it must report, and the latest due time, from which it judges a change of the times.
    #[cfg(feature = "tcp")]
    pub(in super::super) fn write_position(&self, writer: &mut super::super::position::Writer) {
        assert!(self.open.is_none(), "the open run has got its outcome");
        writer.number(self.flags().into());
        writer.time(self.until);
        writer.time(self.restored_at);
        writer.count(self.attempted);

        let latest = self.entries.iter().rposition(|entry| !entry.is_requested);
        let mut entries = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            if entry.is_unreported || Some(index) == latest {
                entries.push(entry);
            }
        }
        writer.number(entries.len() as u64);
        for entry in entries {
            writer.number(u64::from(entry.outcome_code() << FLAG_BITS | entry.flags()));
            writer.time(entry.first);
            writer.time(entry.last);
            if entry.outcome == ScheduleOutcome::GivenUp {
                writer.number(entry.attempts.into());
            }
        }
    }

    /// Returns `None` if the numbers are invalid.
    pub(in super::super) fn read_position(reader: &mut Reader<'_>) -> Option<Self> {
        let flags = reader.number_up_to(u8::MAX)?;
        let mut outcomes = Self::new(reader.time()?).with_flags(flags);
        outcomes.restored_at = reader.time()?;
        outcomes.attempted = reader.count()?;
        // The open run and the requests that were given up may each have added an entry.
        for _ in 0..reader.number_up_to(2 * ENTRIES_MAX)? {
            let header = reader.number_up_to(u8::MAX)?;
            let times = reader.time()?..=reader.time()?;
            let mut entry = Entry::from_parts(times, 0, header >> FLAG_BITS, header)?;
            if entry.outcome == ScheduleOutcome::GivenUp {
                entry.attempts = reader.number_up_to(u32::MAX)?;
            }
            outcomes.entries.push(entry);
        }
        Some(outcomes)
    }
}

/// The number of bits that the flags of an entry take.
const FLAG_BITS: u8 = 2;
