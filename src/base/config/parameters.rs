//! Validation and comparison of the parameters that all replicas must agree on.
//!
//! `Parameters` is generated from the table in `limits.rs`. Times are in microseconds.

use thiserror::Error;

use super::{INTERVAL_US_MAX, Parameters, SHORT_TTL_TICKS, SIZE_BYTES_MAX, WINDOW_BYTES_MAX};
use crate::base::mutant::Mutant;

impl Parameters {
    /// Returns `true` if the values are within the ranges that any member can be configured with.
    /// `advance_us_max` is the election timeout, which is the most by which one log entry may
    /// advance the replicated clock.
    ///
    /// This ensures that derived values cannot overflow, and that a snapshot cannot allow longer
    /// items than a valid configuration does.
    pub(crate) fn are_possible(&self) -> bool {
        let intervals =
            [self.tick_us, self.advance_us_max, self.renewal_us, self.container_grace_us];
        self.ttl_us_min <= self.ttl_us_max
            && self.payload_bytes_max <= SIZE_BYTES_MAX as u64
            && self.window_bytes_max <= WINDOW_BYTES_MAX
            && intervals.into_iter().chain([self.ttl_us_max]).all(|us| us <= INTERVAL_US_MAX)
    }

    /// Adds the safety margin of one tick to a time on the replicated clock.
    ///
    /// That clock can lag behind the arrival of a request by up to a tick. The deadline of every
    /// session, lease, TTL znode and container therefore comes from this function, or it could
    /// expire before its TTL has passed (docs/design/sessions.md, "Deadlines").
    pub(crate) fn with_margin(&self, clock_us: u64) -> u64 {
        let margin_us = if Mutant::NoSpareTick.active() { 0 } else { self.tick_us };
        clock_us.saturating_add(margin_us)
    }

    /// Returns the least TTL of a *short session*. Such a session may have a TTL below the
    /// cluster's minimum, so that its locks pass on soon after a crash.
    pub(crate) fn short_ttl_us_min(&self) -> u64 {
        self.tick_us.saturating_mul(SHORT_TTL_TICKS)
    }

    /// Returns the time for which the leader collects keep-alives, given the least TTL of any
    /// session (docs/design/sessions.md, "Short sessions").
    pub(crate) fn renewal_us_for(&self, shortest_us: Option<u64>) -> u64 {
        let Some(shortest_us) = shortest_us else { return self.renewal_us };
        // An ordinary session can be below `ttl_us_min` too, if that limit was raised after the
        // session had opened, and it needs no faster renewals. A TTL therefore counts as short only
        // if it is also below four renewal intervals. Four is the ratio of the default minimum TTL
        // (2 s) to the default renewal interval (500 ms).
        let is_short = shortest_us < self.ttl_us_min.min(4 * self.renewal_us);
        if !is_short {
            return self.renewal_us;
        }
        // `SHORT_TTL_TICKS` is also the number of renewal intervals per short TTL. The leader
        // cannot renew more often than it is ticked.
        (shortest_us / SHORT_TTL_TICKS).max(self.tick_us).min(self.renewal_us)
    }

    /// Returns the more permissive value of each parameter. The result bounds a state that was
    /// built under both sets of parameters.
    pub(crate) fn widest(self, other: &Self) -> Self {
        Self { ttl_us_min: self.ttl_us_min.min(other.ttl_us_min), ..self.max(other) }
    }

    /// Returns the values in the order of their protobuf field numbers, for the state digest.
    ///
    /// A store has 0 for limits that were introduced after it was created. Trailing zeros are
    /// omitted so that its digest does not change.
    pub(crate) fn words(&self) -> impl Iterator<Item = u64> {
        let values = self.settings().map(|(_, value)| value);
        let length = values.iter().rposition(|value| *value != 0).map_or(0, |last| last + 1);
        values.into_iter().take(length)
    }

    /// Returns the first interval in which the member's `own` parameters differ from `self`, those
    /// of the cluster.
    ///
    /// Limits are not compared, because configured limits are only the initial values for a new
    /// cluster.
    pub(crate) fn other_interval(&self, own: &Self) -> Option<OtherParameters> {
        self.difference(&self.with_intervals_of(own))
    }

    /// Returns the first setting in which the member's configuration differs from the cluster's.
    pub(crate) fn difference(&self, own: &Self) -> Option<OtherParameters> {
        let mut pairs = self.settings().into_iter().zip(own.settings());
        let ((setting, cluster), (_, own)) = pairs.find(|(cluster, own)| cluster.1 != own.1)?;
        Some(OtherParameters { setting, cluster, own })
    }
}

/// A mismatch between a member's configured intervals and those of its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "the cluster's {setting} is {cluster}, but this member is configured with {own}: start it with \
     the intervals of the founders"
)]
pub struct OtherParameters {
    /// The name of the setting.
    pub setting: &'static str,
    /// The cluster's value.
    pub cluster: u64,
    /// This member's value.
    pub own: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{
        config::Config,
        id::{ClusterId, NodeId},
    };

    fn defaults() -> Parameters {
        let id = NodeId::new(1).unwrap();
        Config::founding(ClusterId::named("test"), id, [id]).build().unwrap().parameters()
    }

    #[test]
    fn each_parameter_is_possible_up_to_its_bound() {
        type Set = fn(&mut Parameters, u64);
        // Each row has a function that sets one parameter, and the highest possible value of that
        // parameter.
        let bounds: [(Set, u64); 8] = [
            (|parameters, value| parameters.ttl_us_min = value, defaults().ttl_us_max),
            (|parameters, value| parameters.payload_bytes_max = value, SIZE_BYTES_MAX as u64),
            (|parameters, value| parameters.window_bytes_max = value, WINDOW_BYTES_MAX),
            (|parameters, value| parameters.tick_us = value, INTERVAL_US_MAX),
            (|parameters, value| parameters.advance_us_max = value, INTERVAL_US_MAX),
            (|parameters, value| parameters.renewal_us = value, INTERVAL_US_MAX),
            (|parameters, value| parameters.container_grace_us = value, INTERVAL_US_MAX),
            (|parameters, value| parameters.ttl_us_max = value, INTERVAL_US_MAX),
        ];
        for (set, bound) in bounds {
            let mut parameters = defaults();
            set(&mut parameters, bound);
            assert!(parameters.are_possible(), "{parameters:?}");
            set(&mut parameters, bound + 1);
            assert!(!parameters.are_possible(), "{parameters:?}");
        }
    }

    #[test]
    fn only_a_ttl_below_the_minimum_and_four_renewal_intervals_shortens_the_interval() {
        // Each row has the cluster's minimum TTL, the shortest TTL of any session, and the
        // resulting renewal interval. The configured interval is 500, so four intervals are 2,000.
        // A short session lowers the interval to a tenth of its TTL.
        for (ttl_us_min, shortest_us, expected) in [
            (1_000, None, 500),
            (1_000, Some(1_000), 500),
            (1_000, Some(990), 99),
            (9_000, Some(2_000), 500),
            (9_000, Some(1_990), 199),
            // The interval is at least a tick.
            (1_000, Some(300), 50),
        ] {
            let parameters = Parameters { tick_us: 50, renewal_us: 500, ttl_us_min, ..defaults() };
            assert_eq!(parameters.renewal_us_for(shortest_us), expected, "{shortest_us:?}");
        }
    }
}
