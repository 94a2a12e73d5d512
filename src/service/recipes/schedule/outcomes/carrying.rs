//! The part of a schedule's [position](super::super::position) that comes from its outcomes.
//!
//! `read_position` reads the numbers in the order in which `write_position` writes them.

use super::{ENTRIES_MAX, OutcomeEntry, Outcomes, ScheduleOutcome};
use crate::service::recipes::schedule::position::Reader;

impl Outcomes {
    /// Writes the outcomes, with only those entries on which the next leader acts: the losses that
    /// it must report, and the entry of the latest due time. If the next deployment has other due
    /// times, the leader needs that time to find out whether a run is lost between the old and the
    /// new ones.
    #[cfg(feature = "tcp")]
    pub(in super::super) fn write_position(&self, writer: &mut super::super::position::Writer) {
        // A position cannot hold a run that has started and has no outcome. The caller closes it
        // first.
        assert!(self.open.is_none(), "the open run has got its outcome");
        writer.number(self.flags().into());
        writer.time(self.until);
        writer.time(self.restored_at);
        writer.count(self.attempted);

        // An operator's requested run may name any time, so it does not count as the latest.
        let latest = self.entries.iter().rposition(|entry| !entry.is_requested);
        let mut entries = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            if entry.is_unreported || Some(index) == latest {
                entries.push(entry);
            }
        }
        writer.number(entries.len() as u64);
        for entry in entries {
            let header = (entry.outcome_code() << FLAG_BITS) | entry.flags();
            writer.number(header.into());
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
        // There can be a few more entries than the znode holds, because a run in progress and each
        // pending request of an operator may have been closed with an entry. The limit is generous.
        for _ in 0..reader.number_up_to(2 * ENTRIES_MAX)? {
            let header = reader.number_up_to(u8::MAX)?;
            let times = reader.time()?..=reader.time()?;
            // Only a time that was given up has attempts, which are read below.
            let attempts = 0;
            let outcome_code = header >> FLAG_BITS;
            // `header` also serves as the flags, because `from_parts` ignores its higher bits.
            let mut entry = OutcomeEntry::from_parts(times, attempts, outcome_code, header)?;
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
