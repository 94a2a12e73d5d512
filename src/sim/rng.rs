//! The simulator's only source of randomness.

use std::{ops::RangeInclusive, time::Duration};

/// A seeded random number generator (SplitMix64).
///
/// ```
/// use quorate::sim::Rng;
/// let (mut one, mut other) = (Rng::new(7), Rng::new(7));
/// assert_eq!(one.next(), other.next());
/// assert!(one.below(6) < 6);
/// ```
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(mix(seed))
    }

    /// Creates an independent stream for `purpose`, which draws from other streams do not affect.
    ///
    /// A purpose is an arbitrary number. Changing one changes the run of every seed.
    pub(super) fn stream(seed: u64, purpose: u64) -> Self {
        Self(mix(seed ^ mix(purpose)))
    }

    /// Returns the next random number.
    #[expect(clippy::should_implement_trait, reason = "the sequence is infinite")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN);
        finish(self.0)
    }

    /// Returns a number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        // The upper half of the product scales the number to the range.
        let wide = u128::from(self.next()) * u128::from(end);
        (wide >> 64) as u64
    }

    /// Returns `true` with a probability of `ppm` parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.below(1_000_000) < u64::from(ppm)
    }

    /// Returns a duration from `least` up to `most`, with microsecond resolution.
    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let span = most.saturating_sub(least).as_micros() as u64;
        least + Duration::from_micros(self.below(span + 1))
    }

    /// Returns a duration in `range`, with microsecond resolution.
    pub(super) fn within(&mut self, range: &RangeInclusive<Duration>) -> Duration {
        self.between(*range.start(), *range.end())
    }

    /// Returns a number with a magnitude in `range` and a random sign.
    pub(super) fn either_way(&mut self, range: &RangeInclusive<u64>) -> i64 {
        let least = *range.start() as i64;
        let span = range.end().saturating_sub(*range.start());
        // The draw is from `-span` to `span`, and is moved away from zero by `least`. A draw of
        // zero has no sign, so it gets a random one.
        match self.below(2 * span + 1) as i64 - span as i64 {
            0 if self.chance(500_000) => -least,
            beyond @ 0.. => least + beyond,
            beyond => beyond - least,
        }
    }

    /// Returns an exponentially distributed duration with the given `mean`, capped at ten times
    /// that.
    pub fn exponential(&mut self, mean: Duration) -> Duration {
        // A uniform number above 0 and up to 1, with the 53 bits of precision that an `f64` has.
        let unit = ((self.next() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        // The negative logarithm of a uniform number is exponentially distributed, with a mean of
        // 1.
        let times = (-unit.ln()).min(10.0);
        Duration::from_micros((mean.as_micros() as f64 * times) as u64)
    }

    /// Returns a random element of a slice, or `None` if it is empty.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        of.get(self.below(of.len() as u64) as usize).copied()
    }

    /// Returns 16 random bytes.
    pub fn bytes(&mut self) -> [u8; 16] {
        (u128::from(self.next()) << 64 | u128::from(self.next())).to_le_bytes()
    }
}

/// Hashes one number.
pub(super) fn mix(value: u64) -> u64 {
    finish(value.wrapping_add(GOLDEN))
}

/// The output function of SplitMix64, with its published constants.
fn finish(value: u64) -> u64 {
    let mixed = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
