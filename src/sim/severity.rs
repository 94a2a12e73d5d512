//! The severity of faults, and the distributions of delays.

use std::{ops::RangeInclusive, time::Duration};

use crate::sim::Rng;

/// The severity of faults. Each fault draws its severity from these ranges.
///
/// Use `x..=x` for a fixed value. [`Faults::strengths`] clamps probabilities to one million ppm
/// (always), durations to one hour, and drift to 10 %. If a range starts after its end, its start
/// is set to the end.
///
/// ```
/// use std::time::Duration;
/// use quorate::sim::{Distribution, FaultKind, Faults, Strengths};
/// let mut strengths = Strengths::default();
/// strengths.loss_ppm = 50_000..=50_000; // 5 % of all frames
/// strengths.delay = Duration::from_millis(20)..=Duration::from_millis(40);
/// strengths.distribution = Some(Distribution::HeavyTailed);
/// let faults = Faults::none()
///     .strengths(strengths)
///     .every(FaultKind::Loss, Duration::from_secs(10))
///     .every(FaultKind::Delay, Duration::from_secs(20));
/// # drop(faults);
/// ```
///
/// [`Faults::strengths`]: super::Faults::strengths
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Strengths {
    /// The share of frames that are lost, in parts per million. Default: 1 to 30 %.
    pub loss_ppm: RangeInclusive<u32>,
    /// The share of frames that arrive twice, in parts per million. Default: 1 to 50 %.
    pub duplication_ppm: RangeInclusive<u32>,
    /// The share of frames that are held back, in parts per million. Default: 1 to 30 %.
    pub reordering_ppm: RangeInclusive<u32>,
    /// The time for which a reordered frame is held back. Default: up to 100 ms.
    pub held_back: RangeInclusive<Duration>,
    /// The mean additional delay of frames. Default: 5 to 150 ms.
    pub delay: RangeInclusive<Duration>,
    /// The distribution of delays around their mean. Default: `None`, so each fault chooses one.
    pub distribution: Option<Distribution>,
    /// The drift of a clock in either direction, in parts per million. Default: up to 0.4 %. More
    /// than half of [`max_drift_ppm`](crate::options::ConfigBuilder::max_drift_ppm) breaks the
    /// guarantees of leases, because two clocks can drift in opposite directions.
    pub drift_ppm: RangeInclusive<u32>,
    /// The size of a forward jump of a monotonic clock. Default: 10 ms to 10 s.
    pub clock_jump: RangeInclusive<Duration>,
    /// The offset of a wall clock, in either direction. Default: up to an hour.
    pub wall_jump: RangeInclusive<Duration>,
    /// The duration of a sync on a slow disk. Default: 10 to 300 ms.
    pub sync_time: RangeInclusive<Duration>,
    /// The duration of each read and write on a slow disk. Default: 0.1 to 5 ms.
    pub io_time: RangeInclusive<Duration>,
}

impl Default for Strengths {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self {
            loss_ppm: 10_000..=300_000,
            duplication_ppm: 10_000..=500_000,
            reordering_ppm: 10_000..=300_000,
            held_back: Duration::ZERO..=ms(100),
            delay: ms(5)..=ms(150),
            distribution: None,
            drift_ppm: 0..=4_000,
            clock_jump: ms(10)..=ms(10_000),
            wall_jump: Duration::ZERO..=TIME_MAX,
            sync_time: ms(10)..=ms(300),
            io_time: Duration::from_micros(100)..=ms(5),
        }
    }
}

impl Strengths {
    /// Clamps every value to its limits.
    pub(super) fn bounded(mut self) -> Self {
        for chance in [&mut self.loss_ppm, &mut self.duplication_ppm, &mut self.reordering_ppm] {
            bound(chance, CERTAIN_PPM);
        }
        bound(&mut self.drift_ppm, DRIFT_PPM_MAX);
        let times = [
            &mut self.held_back,
            &mut self.delay,
            &mut self.clock_jump,
            &mut self.wall_jump,
            &mut self.sync_time,
            &mut self.io_time,
        ];
        for time in times {
            bound(time, TIME_MAX);
        }
        self
    }
}

fn bound<T: Copy + Ord>(range: &mut RangeInclusive<T>, limit: T) {
    let end = limit.min(*range.end());
    *range = end.min(*range.start())..=end;
}

/// A distribution of durations around their mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
#[non_exhaustive]
pub enum Distribution {
    /// Always the mean.
    Constant,
    /// Uniform between zero and twice the mean.
    Uniform,
    /// Exponential, capped at ten times the mean. This resembles a healthy network.
    #[default]
    Exponential,
    /// Pareto with exponent 2, capped at 50 times the mean. Most durations are shorter than the
    /// mean, and one in a hundred is at least five times as long.
    HeavyTailed,
}

impl Distribution {
    /// All distributions.
    pub const ALL: [Self; 4] =
        [Self::Constant, Self::Uniform, Self::Exponential, Self::HeavyTailed];

    /// Returns a random duration from this distribution, with the given `mean`.
    pub fn draw(self, mean: Duration, rng: &mut Rng) -> Duration {
        match self {
            Self::Constant => mean,
            Self::Uniform => rng.between(Duration::ZERO, mean.saturating_mul(2)),
            Self::Exponential => rng.exponential(mean),
            Self::HeavyTailed => {
                // The inverse square root of a uniform number up to 1 has a Pareto distribution
                // with exponent 2, whose mean is 2. The factor 0.5 scales that mean to 1.
                let unit = (rng.below(UNIT) + 1) as f64 / UNIT as f64;
                let times = (0.5 / unit.sqrt()).min(TAIL_MAX);
                Duration::from_micros((mean.as_micros() as f64 * times) as u64)
            }
        }
    }
}

const CERTAIN_PPM: u32 = 1_000_000;
const DRIFT_PPM_MAX: u32 = 100_000;
const TIME_MAX: Duration = Duration::from_secs(3_600);
/// The number of steps of a uniform number between 0 and 1: the precision of an `f64`.
const UNIT: u64 = 1 << 53;
/// The cap of a heavy-tailed duration, as a multiple of the mean.
const TAIL_MAX: f64 = 50.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distribution_has_its_mean_and_its_tail() {
        let (mean, count) = (Duration::from_millis(10), 100_000);
        // For each distribution: the range of its largest sample, as a multiple of the mean, and
        // the range of the number of samples above five times the mean. Of 100,000 samples, an
        // exponential distribution has about 670 there, and the heavy-tailed one about 1,000.
        let expected = [
            (Distribution::Constant, 1.0..1.01, 0..1),
            (Distribution::Uniform, 1.9..2.01, 0..1),
            (Distribution::Exponential, 8.0..10.01, 400..1_000),
            (Distribution::HeavyTailed, 40.0..50.01, 800..1_200),
        ];
        for (distribution, longest, long) in expected {
            let mut rng = Rng::new(1);
            let times: Vec<f64> = (0..count)
                .map(|_| distribution.draw(mean, &mut rng).as_secs_f64() / mean.as_secs_f64())
                .collect();
            let average = times.iter().sum::<f64>() / f64::from(count);
            assert!((0.97..1.03).contains(&average), "{distribution:?}: {average}");
            let most = times.iter().copied().fold(0.0, f64::max);
            assert!(longest.contains(&most), "{distribution:?}: {most}");
            let tail = times.iter().filter(|times| **times > 5.0).count();
            assert!(long.contains(&tail), "{distribution:?}: {tail}");
        }
    }

    #[test]
    fn values_are_clamped_to_their_limits() {
        let bounded = Strengths {
            loss_ppm: 5..=u32::MAX,
            drift_ppm: u32::MAX..=u32::MAX,
            delay: Duration::MAX..=Duration::MAX,
            clock_jump: TIME_MAX..=Duration::ZERO,
            ..Strengths::default()
        }
        .bounded();
        assert_eq!((bounded.loss_ppm, bounded.drift_ppm), (5..=1_000_000, 100_000..=100_000));
        assert_eq!(bounded.delay, TIME_MAX..=TIME_MAX);
        assert_eq!(bounded.clock_jump, Duration::ZERO..=Duration::ZERO);
        assert_eq!(Strengths::default().bounded(), Strengths::default());
    }
}
