//! Interpretation of fuzzer input as a sequence of choices.

use bytes::Bytes;

/// A reader of choices from an input. It yields zeros after the end.
#[derive(Debug)]
pub(super) struct Input(Bytes);

impl Input {
    pub(super) fn new(data: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(data))
    }

    pub(super) fn is_spent(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn byte(&mut self) -> u8 {
        match self.0.is_empty() {
            true => 0,
            false => self.0.split_to(1)[0],
        }
    }

    /// Consumes one byte, and returns a number below `end`, which must not be 0.
    pub(super) fn below(&mut self, end: usize) -> usize {
        usize::from(self.byte()) % end
    }

    /// Consumes two bytes, and returns any 16-bit number.
    pub(super) fn short(&mut self) -> u16 {
        u16::from_le_bytes([self.byte(), self.byte()])
    }

    /// Returns a number that is likely to reach an edge case: 0, one near `u64::MAX`, one near 2^62
    /// (where ids and indexes end), any 16-bit number, a power of 16, or one close to an element of
    /// `near`.
    pub(super) fn number(&mut self, near: &[u64]) -> u64 {
        // The low three bits select the kind of number, and the high four vary it.
        let choice = self.byte();
        let by = u64::from(choice >> 4);
        match choice % 8 {
            0 => 0,
            1 => u64::MAX - by,
            2 => (1 << 62) - 4 + by,
            3 => u64::from(self.short()),
            4 => 1 << (by * 4),
            // The other three kinds give a number from 4 below to 11 above an element of `near`.
            _ if near.is_empty() => by,
            _ => near[self.below(near.len())].saturating_add(by).saturating_sub(4),
        }
    }

    /// Consumes a length of at most `max`, and up to that many bytes.
    pub(super) fn bytes(&mut self, max: usize) -> Bytes {
        let length = self.below(max + 1).min(self.0.len());
        self.0.split_to(length)
    }
}
