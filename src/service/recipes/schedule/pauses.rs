//! The starts and the ends of the pauses that a schedule has not passed yet
//! (docs/design/schedules.md, "Pauses").
//!
//! The command line's `resume --catch-up` runs the paused times instead of skipping them. It only
//! deletes `P/quorate-paused`. The czxid in the list then matches no znode, so the leader ignores
//! all listed pauses, and runs their times.
//!
//! Two cases are inexact:
//!
//! - The dates that a second pause overwrites are not saved if a quota or an ACL refuses the list.
//!   Several pauses that no leader has seen then count as one, from the first start to the last
//!   end.
//! - If the Raft leader's clock changes between a command and its conversion, the date is off by
//!   that change. No command can lie in the future, so a leader moves any future date back to the
//!   present. If the leader's agreed time is too early, this also moves correct dates, and so
//!   shortens the pauses that the progress has not passed.

use std::{ops::Range, str};

use bytes::Bytes;

use super::position::Reader;
use crate::{base::op::Stat, service::operating::RESUME};

/// The contents of the znode `quorate-pauses`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SchedulePauses {
    /// The czxid of the `quorate-paused` that the list describes. Deleting that znode voids it. It
    /// is 0 in a list that comes from a position, because that list is created in the same
    /// transaction as the znode.
    czxid: u64,
    /// The mzxid of the latest command in the list.
    mzxid: u64,
    /// The number of leading `times` that a leader has converted to the schedule's clock.
    converted: usize,
    /// The time of a pause, that of its resumption, and so on. At most `TIMES_MAX`.
    times: Vec<u64>,
}

impl SchedulePauses {
    /// The name of the znode.
    pub(super) const NAME: &str = "quorate-pauses";

    /// Parses the marker, and then the fields as decimal numbers.
    pub(super) fn parse(data: &[u8]) -> Option<Self> {
        // Three fields precede the times. If there are too many times, the last word is not a
        // number.
        let words = str::from_utf8(data).ok()?.strip_prefix(MARKER)?.splitn(3 + TIMES_MAX, ' ');
        let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let (&[czxid, mzxid, converted], times) = numbers.split_first_chunk()?;
        let converted = usize::try_from(converted).ok().filter(|count| *count <= times.len())?;
        Some(Self { czxid, mzxid, converted, times: times.into() })
    }

    /// Parses the znode of the list, which has this `stat`.
    pub(super) fn from_znode(data: &[u8], stat: &Stat) -> Option<Self> {
        let mut pauses = Self::parse(data)?;
        if pauses.czxid == 0 {
            // The list comes from a position. `quorate-paused` was created in the same transaction,
            // and so has the same zxid.
            pauses.czxid = stat.czxid.as_u64();
            pauses.mzxid = stat.czxid.as_u64();
        }
        Some(pauses)
    }

    /// Writes the times as a part of the schedule's position. The zxids mean nothing in the next
    /// tree.
    #[cfg(feature = "tcp")]
    pub(super) fn write_position(&self, writer: &mut super::position::Writer) {
        writer.number(self.times.len() as u64);
        if !self.is_empty() {
            writer.number(self.converted as u64);
        }
        for &time in &self.times {
            writer.time(time);
        }
    }

    /// Returns `None` if the numbers are invalid.
    pub(super) fn read_position(reader: &mut Reader<'_>) -> Option<Self> {
        let count = reader.number_up_to(TIMES_MAX)?;
        let converted = if count > 0 { reader.number_up_to(count)? } else { 0 };
        let times = (0..count).map(|_| reader.time()).collect::<Option<_>>()?;
        Some(Self { czxid: 0, mzxid: 0, converted, times })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// Adds the command that `quorate-paused` holds, unless the list has it.
    pub(super) fn add(&mut self, command: &[u8], stat: &Stat) {
        let czxid = stat.czxid.as_u64();
        // This list is for an earlier znode, or is empty. The creation of the znode began the first
        // pause.
        if self.czxid != czxid || self.times.is_empty() {
            *self = Self { czxid, mzxid: 0, converted: 0, times: vec![stat.ctime_ms] };
        }
        // The list has this command already.
        if self.mzxid >= stat.mzxid.as_u64() {
            return;
        }
        self.mzxid = stat.mzxid.as_u64();

        let resumes = command == RESUME;
        // The last pause is reopened in two cases: the list has no room for another, or two
        // resumptions follow each other, because the pause between them came from an earlier
        // release, which does not write this list. Skipping too many times does less harm than
        // running one that was paused.
        if !self.is_open() && (resumes || self.times.len() == TIMES_MAX) {
            self.times.pop();
            self.converted = self.converted.min(self.times.len());
        }
        // A resumption ends an open pause, and a pause starts a new one. A pause within a pause
        // changes nothing.
        if self.is_open() == resumes {
            self.times.push(stat.mtime_ms);
        }
        debug_assert!(self.times.len() <= TIMES_MAX, "the list could not be parsed again");
    }

    /// Converts the new times to the schedule's clock, which is `skew` ahead of the Raft leader's.
    /// Returns whether a resumption is among them.
    ///
    /// An earlier Raft leader with another clock may have set those times. No pause is therefore
    /// taken to start before `running_at`, when the schedule's leader last saw it unpaused, and no
    /// time is after `now`.
    pub(super) fn convert(&mut self, skew: i128, running_at: u64, now: u64) -> bool {
        let mut has_resumption = false;
        for (index, time) in self.times.iter_mut().enumerate() {
            if index >= self.converted {
                let is_end = index % 2 == 1;
                has_resumption |= is_end;
                if *time > 0 {
                    *time = u64::try_from(i128::from(*time) + skew).unwrap_or(0);
                } else if is_end {
                    // A time is 0 if the Raft leader has no wall clock. The pause then ends now,
                    // and starts at `running_at`.
                    *time = now;
                }
                *time = running_at.max(*time);
            }
            *time = now.min(*time);
        }
        self.converted = self.times.len();
        has_resumption
    }

    /// Removes the converted pauses that have ended by the time `last`, except the latest, which
    /// the next command may extend.
    pub(super) fn remove_passed(&mut self, last: u64) {
        // Each pause takes two times, so `times[1]` is the end of the oldest.
        while self.converted > 2 && self.times[1] <= last {
            self.times.drain(..2);
            self.converted -= 2;
        }
    }

    pub(super) fn is_converted(&self) -> bool {
        self.converted == self.times.len()
    }

    /// Returns whether this list has a later command than `other`.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        self.mzxid > other.mzxid
    }

    /// Returns the pauses that have ended, oldest first.
    pub(super) fn ended(&self) -> Vec<Range<u64>> {
        self.times.chunks_exact(2).map(|pair| pair[0]..pair[1]).collect()
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut text = format!("{MARKER}{} {} {}", self.czxid, self.mzxid, self.converted);
        for time in &self.times {
            text.push_str(&format!(" {time}"));
        }
        text.into()
    }

    /// Returns whether the last pause has no end yet.
    pub(super) fn is_open(&self) -> bool {
        self.times.len() % 2 == 1
    }
}

const MARKER: &str = "quorate:pauses ";
/// The starts and the ends of 16 pauses.
const TIMES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Zxid;

    /// Returns the stat of a znode whose zxids equal its times.
    fn stat(ctime_ms: u64, mtime_ms: u64) -> Stat {
        let czxid = Zxid::new(ctime_ms);
        Stat { czxid, mzxid: Zxid::new(mtime_ms), ctime_ms, mtime_ms, ..Stat::default() }
    }

    #[test]
    fn each_command_is_added_and_converted_once() {
        let mut pauses = SchedulePauses::default();
        // A pause from 10 to 20. The arguments of `convert` are `skew`, `running_at` and `now`.
        for is_new in [true, false] {
            pauses.add(RESUME, &stat(10, 20));
            assert_eq!(pauses.convert(100, 0, 999), is_new);
        }
        // A second pause begins. The data has the czxid, the mzxid, the number of converted times,
        // and the times.
        pauses.add(b"", &stat(10, 30));
        assert_eq!(pauses.encode(), "quorate:pauses 10 30 2 110 120 30");
        // Its start would be 130, but the schedule was seen running at 135.
        assert!(!pauses.convert(100, 135, 999));
        pauses.add(RESUME, &stat(10, 40));
        pauses.convert(100, 0, 999);
        assert_eq!(SchedulePauses::parse(&pauses.encode()).as_ref(), Some(&pauses));
        // A second resumption extends that pause to 160, which `now` limits to 150.
        pauses.add(RESUME, &stat(10, 60));
        pauses.convert(100, 0, 150);
        pauses.remove_passed(119);
        assert_eq!(pauses.ended(), [110..120, 135..150]);
        pauses.remove_passed(999);
        assert_eq!(pauses.times, [135, 150]);

        // A znode with another czxid starts a new list.
        pauses.add(b"", &stat(70, 70));
        assert_eq!(pauses.encode(), "quorate:pauses 70 70 0 70");
    }

    #[test]
    fn a_pause_without_dates_lasts_from_the_last_sight_of_none_until_now() {
        let mut pauses = SchedulePauses::default();
        pauses.add(RESUME, &Stat { ctime_ms: 0, mtime_ms: 0, ..stat(1, 2) });
        pauses.convert(50, 7, 50);
        assert_eq!(pauses.times, [7, 50]);
    }

    #[test]
    fn a_full_list_extends_its_last_pause_and_a_longer_one_is_invalid() {
        let mut pauses = SchedulePauses::default();
        for time in 1..=40 {
            pauses.add(if time % 2 == 0 { RESUME } else { b"" }, &stat(1, time));
        }
        assert_eq!(pauses.ended()[14..], [29..30, 31..40]);
        assert_eq!(SchedulePauses::parse(&[&pauses.encode()[..], b" 41"].concat()), None);
        // This claims two converted times, but has only one time.
        assert_eq!(SchedulePauses::parse(b"quorate:pauses 1 1 2 5"), None);
        assert_eq!(SchedulePauses::parse(&pauses.encode()), Some(pauses));
    }
}
