//! The numbers of which a position consists.
//!
//! Each number is a varint, as in Protocol Buffers. The first is the *base*, a time from which all
//! other times are stored as a distance, because the room in the anchor's record is scarce. No time
//! is above [`TIME_MAX`].

use prost::encoding::decode_varint;

use crate::service::recipes::schedule::{TIME_MAX, attempts::AttemptCount};

/// Writes the numbers of one position.
#[cfg(feature = "tcp")]
pub(in super::super) struct Writer {
    bytes: Vec<u8>,
    base: u64,
}

/// Reads the numbers of one position. Each method returns `None` if the data is invalid.
pub(in super::super) struct Reader<'a> {
    /// The data that has not been read yet.
    rest: &'a [u8],
    base: u64,
}

#[cfg(feature = "tcp")]
impl Writer {
    pub(super) fn new(base: u64) -> Self {
        let mut writer = Self { bytes: Vec::new(), base: base.min(TIME_MAX) };
        writer.number(writer.base);
        writer
    }

    pub(in super::super) fn number(&mut self, number: u64) {
        prost::encoding::encode_varint(number, &mut self.bytes);
    }

    /// Writes 0 for the time 0, which is common. Any other time gets an odd number if it is the
    /// base or later, and an even one if it is earlier.
    pub(in super::super) fn time(&mut self, time: u64) {
        let time = time.min(TIME_MAX);
        if time == 0 {
            self.number(0);
        } else if time >= self.base {
            self.number((time - self.base) * 2 + 1);
        } else {
            self.number((self.base - time) * 2);
        }
    }

    /// Writes `None` as the time 0.
    pub(in super::super) fn optional_time(&mut self, time: Option<u64>) {
        self.time(time.unwrap_or(0));
    }

    /// Writes the number of attempts that have started for one due time, and then that due time if
    /// there are any.
    pub(in super::super) fn count(&mut self, count: AttemptCount) {
        self.number(count.started.into());
        if count.started > 0 {
            self.time(count.due);
        }
    }

    pub(super) fn finish(self) -> bytes::Bytes {
        self.bytes.into()
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(data: &'a [u8]) -> Option<Self> {
        let mut reader = Self { rest: data, base: 0 };
        reader.base = reader.number_up_to(TIME_MAX)?;
        Some(reader)
    }

    pub(in super::super) fn base(&self) -> u64 {
        self.base
    }

    /// Reads a number, which is invalid if it exceeds `max`.
    pub(in super::super) fn number_up_to<T: TryFrom<u64> + PartialOrd>(
        &mut self,
        max: T,
    ) -> Option<T> {
        let number = T::try_from(decode_varint(&mut self.rest).ok()?).ok()?;
        if number <= max { Some(number) } else { None }
    }

    /// Reads a time: 0, or twice its distance from the base, plus 1 if it is not before the base.
    pub(in super::super) fn time(&mut self) -> Option<u64> {
        let number = self.number_up_to(2 * TIME_MAX + 1)?;
        if number == 0 {
            Some(0)
        } else if number % 2 == 1 {
            Some(self.base + number / 2).filter(|time| *time <= TIME_MAX)
        } else {
            self.base.checked_sub(number / 2)
        }
    }

    #[allow(clippy::option_option, reason = "the outer one is that of every method")]
    pub(in super::super) fn optional_time(&mut self) -> Option<Option<u64>> {
        let time = self.time()?;
        Some(if time == 0 { None } else { Some(time) })
    }

    pub(in super::super) fn count(&mut self) -> Option<AttemptCount> {
        let started = self.number_up_to(u32::MAX)?;
        let due = if started > 0 { self.time()? } else { 0 };
        Some(AttemptCount { due, started })
    }
}
