//! The table of resource limits, and of the settings on which a cluster must agree.
//!
//! A *replicated* limit applies to the whole cluster. The *intervals* are the tick interval, the
//! election timeout and the renewal interval. The digest of the state includes all these settings.

use std::time::Duration;

use super::{
    Config, ConfigError, OP_OVERHEAD_BYTES, SIZE_BYTES_MAX, TXN_OPS_MAX, WINDOW_BYTES_MAX,
    as_millis, in_range,
};
use crate::base::{proto, time::as_micros};

/// Generates two types from the table below, so that each setting is defined in one place:
///
/// - [`Limits`] has every limit, with its default and a check of its range.
/// - [`Parameters`] has the intervals and the replicated limits, as numbers for the snapshot.
///
/// The identifiers after `intervals` and `limits` name the variables that the table's expressions
/// may use. Macro hygiene requires that the table itself supplies them. They are the `Config`, the
/// `Limits` that are being checked, and the renewal interval in milliseconds.
macro_rules! settings {
    (
        intervals($config:ident) {
            $(
                $interval:expr, $interval_name:literal
                => $interval_number:literal $interval_us:ident;
            )*
        }
        limits($limits:ident, $renewal_ms:ident):
        $(
            $(#[$doc:meta])*
            $limit:ident: $type:ident = $default:expr, $name:literal, $range:expr
            $(=> $number:literal $parameter:ident)?;
        )*
    ) => {
        /// Resource limits of a member. Every limit is finite and has a default.
        ///
        /// Limits marked *replicated* apply to the whole cluster. They must be the same on every
        /// founder, and the configured values are used only at bootstrap. Afterwards, change them
        /// with [`Client::set_limits`](crate::client::Client::set_limits). Lowering one deletes
        /// nothing, but prevents further growth. The others are local, and take effect when the
        /// member starts.
        ///
        /// These limits cannot be changed:
        ///
        /// | quantity | maximum |
        /// |---|---|
        /// | members, including learners | 64 |
        /// | length of a path | 65,535 bytes |
        /// | guards of a transaction | 128 |
        /// | total length of the paths of the parents that one transaction creates | 4 MiB |
        /// | one page of children | 1,024 children; a page also ends after 1 MiB |
        /// | entries of an ACL | 64 |
        /// | identities of a client | 16 |
        /// | length of a user name, password hash or certificate subject | 256 bytes |
        /// | TTL of a znode | about 34 years |
        ///
        /// # Memory
        ///
        /// Beyond its data, its history and its log, an overloaded member holds at most the
        /// following with the default limits:
        ///
        /// - Pending writes take 72 MiB<!--=pending_bytes_max+pending_bytes_max/RESERVE_DIVISOR-->,
        ///   and 64 MiB<!--=pending_bytes_max--> more on the leader.
        /// - A large transaction takes its changes, and one list of events for all watches with the
        ///   same `Filter`.
        /// - Each remote client takes 32 MiB<!--=EVENT_BYTES_MAX--> of events, and
        ///   1,024<!--=UNANSWERED_MAX--> responses, whose values are shared with the tree.
        ///
        /// While a member lags or is down, the others keep up to 64 MiB<!--=log_tail_bytes_max-->
        /// of log in memory for it, or twice as much while it catches up, until they restart. If
        /// most znodes have changed, the member that catches up holds both the old and the new
        /// tree. The memory of a large deletion is freed only after the request timeout, during
        /// which watches can still read its changes.
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub struct Limits {
            $($(#[$doc])* pub $limit: $type,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($limit: $default,)* }
            }
        }

        impl Limits {
            pub(crate) fn check(&self, $renewal_ms: u64) -> Result<(), ConfigError> {
                let $limits = self;
                $(
                    let value = number!(as_millis, $type, self.$limit);
                    in_range(name!(" in ms", $type, $name), value, $range)?;
                )*
                Ok(())
            }
        }

        /// The settings on which all members must agree. They are part of the bootstrap snapshot.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) struct Parameters {
            $(pub(crate) $interval_us: u64,)*
            $($(pub(crate) $parameter: u64,)?)*
        }

        impl Parameters {
            pub(super) fn new($config: &Config) -> Self {
                Self {
                    $($interval_us: as_micros($interval),)*
                    $($($parameter: number!(as_micros, $type, $config.limits.$limit),)?)*
                }
            }

            pub(crate) fn from_proto(proto: proto::ParametersRecord) -> Self {
                Self {
                    $($interval_us: proto.$interval_us,)*
                    $($($parameter: proto.$parameter,)?)*
                }
            }

            /// Returns these limits combined with the intervals of `cluster`, which never change.
            pub(crate) fn with_intervals_of(self, cluster: &Self) -> Self {
                Self { $($interval_us: cluster.$interval_us,)* ..self }
            }

            /// Returns the field-wise maximum.
            pub(super) fn max(self, other: &Self) -> Self {
                Self {
                    $($interval_us: self.$interval_us.max(other.$interval_us),)*
                    $($($parameter: self.$parameter.max(other.$parameter),)?)*
                }
            }

            /// Returns the replicated limits combined with the local limits in `own`.
            pub(crate) fn limits(&self, own: &Limits) -> Limits {
                Limits { $($($limit: limit!($type, self.$parameter),)?)* ..own.clone() }
            }

            pub(crate) fn to_proto(self) -> proto::ParametersRecord {
                proto::ParametersRecord {
                    $($interval_us: self.$interval_us,)*
                    $($($parameter: self.$parameter,)?)*
                }
            }

            /// Returns the name and value of each setting, ordered by protobuf field number.
            pub(super) fn settings(&self) -> [(&'static str, u64); PARAMETERS] {
                let mut settings = [("", 0); PARAMETERS];
                $(
                    let name = name!(" in us", Duration, $interval_name);
                    settings[$interval_number - 1] = (name, self.$interval_us);
                )*
                $($(
                    settings[$number - 1] = (name!(" in us", $type, $name), self.$parameter);
                )?)*
                settings
            }
        }

        /// The number of settings in [`Parameters`]. Their field numbers are from 1 to this.
        const PARAMETERS: usize = [$($interval_number,)* $($($number,)?)*].len();
    };
}

/// Converts a limit to a number. `$in_unit` converts durations.
macro_rules! number {
    ($in_unit:ident, Duration, $value:expr) => {
        $in_unit($value)
    };
    ($in_unit:ident, $type:ident, $value:expr) => {
        $value as u64
    };
}

/// Converts a number in a protobuf message to a limit.
macro_rules! limit {
    (Duration, $number:expr) => {
        Duration::from_micros($number)
    };
    (bool, $number:expr) => {
        $number != 0
    };
    ($type:ident, $number:expr) => {
        $type::try_from($number).unwrap_or($type::MAX)
    };
}

/// Returns the name of a limit in error messages, with the unit if it is a duration.
macro_rules! name {
    ($in_unit:literal, Duration, $name:literal) => {
        concat!($name, $in_unit)
    };
    ($in_unit:literal, $type:ident, $name:literal) => {
        $name
    };
}

// Each limit has a type, a default, a name for error messages, and a range. A replicated limit is
// also a field of `ParametersRecord` (proto/quorate.proto), whose number and name follow `=>`.
// Stores that predate a field have 0 for it, which leaves their digest unchanged.
settings! {
    intervals(config) {
        config.tick_interval, "tick interval" => 1 tick_us;
        // One log entry may advance the replicated clock by at most an election timeout, hence the
        // field's name.
        config.election_timeout(), "election timeout" => 2 advance_us_max;
        config.renewal_interval, "renewal interval" => 3 renewal_us;
    }
    limits(limits, renewal_ms):
    /// Maximum size of a znode's data, in bytes (*replicated*). Default: 1,048,575, the same as
    /// ZooKeeper's `jute.maxbuffer`. It also limits all values of one transaction together, and
    /// must be at most 64 MiB. From 2 MiB on, raise `window_bytes_max` with it.
    payload_bytes_max: usize = 1_048_575, "payload bytes", 1..=SIZE_MAX => 6 payload_bytes_max;
    /// Minimum TTL of a session or lease (*replicated*). Default: 2 s. It must be at least twice
    /// the renewal interval.
    session_ttl_min: Duration = Duration::from_secs(2), "shortest session",
        2 * renewal_ms..=as_millis(limits.session_ttl_max) => 4 ttl_us_min;
    /// Maximum TTL of a session or lease (*replicated*). Default: 1 h.
    session_ttl_max: Duration = Duration::from_secs(3600), "longest session", 1..=1 << 40
        => 5 ttl_us_max;
    /// Maximum number of sessions in the cluster (*replicated*). Default: 1,000,000.
    sessions_max: usize = 1_000_000, "sessions", 1..=1 << 32 => 11 sessions_max;
    /// Maximum number of leases per session, excluding the session's own lease (*replicated*).
    /// Default: 128.
    session_leases_max: usize = 128, "leases of a session", 0..=1 << 16 => 15 session_leases_max;
    /// Maximum number of leases in the cluster, excluding the sessions' own leases (*replicated*).
    /// Default: 1,000,000.
    leases_max: usize = 1_000_000, "leases", 0..=1 << 32 => 16 leases_max;
    /// Maximum number of ephemeral znodes per session, including those of its leases
    /// (*replicated*). Default: 100,000.
    ///
    /// At the end of the session, they are all deleted in one step that blocks the member. Deleting
    /// 10,000 takes 10 to 40 ms.
    ephemerals_max: usize = 100_000, "ephemeral nodes of a session", 1..=1 << 20
        => 17 ephemerals_max;
    /// Maximum number of znodes in the tree (*replicated*). Default: 16,777,216.
    nodes_max: usize = 1 << 24, "nodes of the tree", 1..=1 << 32 => 18 nodes_max;
    /// Maximum number of unacknowledged responses per session (*replicated*). The cluster caches
    /// them, in the session's *reply window*, to answer a repeated write. Default: 8,192.
    window_count_max: usize = 8_192, "window count", 1..=1 << 20 => 7 window_count_max;
    /// Maximum size of the unacknowledged responses per session, in bytes (*replicated*). Default:
    /// 4 MiB. It must be at least twice `payload_bytes_max`, plus 16 KiB.
    window_bytes_max: usize = 4 << 20, "window bytes",
        window_bytes_min(limits)..=WINDOW_BYTES_MAX => 8 window_bytes_max;
    /// Maximum number of changes retained for resuming watches (*replicated*). Default: 100,000.
    history_count_max: usize = 100_000, "history count", 1..=1 << 32 => 9 history_count_max;
    /// Maximum size of the retained changes, in bytes (*replicated*). Default: 16 MiB.
    ///
    /// If the application sets no `Limits` at all, the first leader of a new cluster lowers this to
    /// 4 MiB, which holds about 7,000 changes of 256 bytes. A watch or a scan that falls further
    /// behind must start over.
    history_bytes_max: usize = 16 << 20, "history bytes", 1 << 10..=1 << 40 => 10 history_bytes_max;
    /// Maximum number of operations in both branches of a transaction together (*replicated*).
    /// Default: 65,536, which is the highest allowed value. The size limits of a transaction and
    /// its results are reached first.
    txn_ops_max: usize = 1 << 16, "operations of a transaction", 1..=TXN_OPS_MAX
        => 12 txn_ops_max;
    /// Total number of znodes that one transaction may remove as subtrees or ranges, count for a
    /// list or a new quota, or create as the missing parents of a put (*replicated*). In a
    /// transaction of several operations, every 16 znodes that the filter of a list skips also
    /// count as one. Such a transaction also fails once its skipped znodes alone count as more than
    /// 10,000 (about 160,000 znodes), even if this limit is higher. Default: 10,000.
    subtree_nodes_max: usize = 10_000, "nodes of a subtree", 1..=1 << 20 => 13 subtree_nodes_max;
    /// Whether exceeding a hard quota only causes a warning, as in ZooKeeper without `enforceQuota`
    /// (*replicated*). Default: false, which rejects the write.
    quotas_only_warn: bool = false, "soft quotas", 0..=1 => 19 quotas_only_warn;
    /// Time for which a container is kept after its last child is deleted (*replicated*). Default:
    /// 60 s. The paths of locks can [go earlier](crate::manual::jobs#paths-and-conflicts).
    container_grace: Duration = Duration::from_secs(60), "container_grace", 0..=1 << 40
        => 14 container_grace_us;
    /// Maximum number of sessions and leases that the leader expires per renewal interval, earliest
    /// deadline first. Default: 1,000.
    ///
    /// The leader expires fewer, but at least one, if together they own more than
    /// [`ephemerals_max`](Self::ephemerals_max) znodes. In a backlog, an expiry is delayed by one
    /// interval for every `expiries_max` expiries ahead of it, and for every `ephemerals_max / 2`
    /// znodes that those own. The half allows for intervals that end early, because the next expiry
    /// would exceed `ephemerals_max`.
    expiries_max: usize = 1_000, "expiries", 1..=1 << 16;
    /// Base size of a batch in which the leader removes empty containers and expired TTL znodes.
    ///
    /// While znodes are due, the leader proposes up to one batch per tick. A batch grows by the
    /// number of containers and TTL znodes created since the previous one, so this is the number of
    /// znodes by which a backlog shrinks per batch, at any rate of creation. Default: 1,000.
    reaps_max: usize = 1_000, "reaped nodes", 1..=1 << 16;
    /// Maximum number of requests in flight, counted separately for writes and reads. Default:
    /// 65,536. A further eighth is reserved for sessions and clients that have little in flight.
    pending_count_max: usize = 65_536, "pending count", 1..=1 << 32;
    /// Maximum size of the writes in flight, in bytes. Default: 64 MiB. It must be at least
    /// `payload_bytes_max` plus 64 KiB. It has a reserve like `pending_count_max`.
    pending_bytes_max: usize = 64 << 20, "pending bytes", pending_bytes_min(limits)..=1 << 40;
    /// Maximum number of requests in flight per session on one member, counted separately for
    /// writes and reads. Default: 8,192.
    session_pending_count_max: usize = 8_192, "pending count of a session", 1..=1 << 32;
    /// Maximum size of the writes in flight per session, in bytes. A single write may be larger.
    /// Default: 16 MiB.
    session_pending_bytes_max: usize = 16 << 20, "pending bytes of a session", 1 << 10..=1 << 40;
    /// Maximum number of watches on one member. Default: 1,000,000.
    watches_max: usize = 1_000_000, "watches", 1..=1 << 32;
    /// Maximum size of the commands in one log entry, in bytes. A single command may be larger.
    /// Default: 64 KiB.
    entry_bytes_max: usize = 64 << 10, "entry bytes", 1 << 10..=SIZE_MAX;
    /// Maximum size of the proposed but uncommitted log entries, in bytes. Default: 32 MiB.
    uncommitted_bytes_max: usize = 32 << 20, "uncommitted bytes", 1 << 10..=1 << 40;
    /// Maximum size of the entries or commands in one message between members, in bytes. A single
    /// one may be larger. Heartbeats wait while a message is being sent. Default: 64 KiB.
    message_bytes_max: usize = 64 << 10, "message bytes", 1 << 10..=SIZE_MAX;
    /// Maximum number of unacknowledged messages per follower. Writes take an additional round trip
    /// if the leader proposes more entries than this within one round trip. Default: 1,024.
    inflight_max: usize = 1_024, "in-flight messages", 1..=1 << 16;
    /// Maximum size of the in-memory log from which lagging members are served, in bytes. While no
    /// member lags, 2 MiB are kept. Default: 64 MiB.
    log_tail_bytes_max: usize = 64 << 20, "log tail bytes", 1 << 10..=1 << 40;
    /// Size of the new log entries that triggers a snapshot, in bytes. If the last snapshot was
    /// larger, its size is used instead. Default: 128 MiB.
    ///
    /// This size counts only the data of the entries, which take more space on disk. With the
    /// default, an earlier snapshot is taken once the log on disk has grown by twice the last
    /// snapshot or by three quarters of the size above, whichever is less. That snapshot needs a
    /// growth of at least 8 MiB, and is taken at most every 10 s. With another value, it also waits
    /// until the log on disk has grown by that value, and is taken at most every 10 minutes.
    snapshot_log_bytes: usize = 128 << 20, "snapshot log bytes", 1 << 10..=1 << 40;
    /// Size of a snapshot chunk, in bytes. Default: 64 KiB.
    snapshot_chunk_bytes: usize = 64 << 10, "snapshot chunk bytes", 1 << 9..=4 << 20;
    /// Request timeout, in ticks. After it, a request fails as `Unknown` or timed out. Default: 200
    /// (10 s).
    request_ticks_max: u32 = 200, "request ticks", 1..=1 << 31;
    /// Maximum number of ticks for which a snapshot transfer may make no progress. Default: 200.
    transfer_ticks_max: u32 = 200, "transfer ticks", 1..=1 << 31;
    /// Maximum number of log entries between state comparisons. The leader also starts a comparison
    /// after 16,384 transactions, or 20 election timeouts after a change. Default: 1,024.
    compare_entries_max: usize = 1_024, "entries between comparisons", 1..=1 << 12;
}

/// Returns the smallest window in which a transaction can read the largest znode. A response may
/// use half of the window.
fn window_bytes_min(limits: &Limits) -> u64 {
    2 * (limits.payload_bytes_max as u64 + OP_OVERHEAD_BYTES)
}

/// Returns the smallest limit that admits a write of the largest znode, with 64 KiB for the rest of
/// its transaction. Below that limit, that write would always be rejected as a temporary overload.
fn pending_bytes_min(limits: &Limits) -> u64 {
    limits.payload_bytes_max as u64 + 8 * OP_OVERHEAD_BYTES
}

/// [`SIZE_BYTES_MAX`] in the type of the ranges.
const SIZE_MAX: u64 = SIZE_BYTES_MAX as u64;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::{Message as _, encoding};

    use super::*;
    use crate::base::id::{ClusterId, NodeId};

    /// The digest hashes the parameters in this order.
    #[test]
    fn settings_are_in_the_order_of_the_record_fields() {
        for number in 1..=PARAMETERS {
            // A protobuf message in which only the field `number` is set. The value 7 marks that
            // field.
            let mut bytes = Vec::new();
            encoding::uint64::encode(number as u32, &7, &mut bytes);
            let proto = proto::ParametersRecord::decode(&bytes[..]).unwrap();
            let parameters = Parameters::from_proto(proto);
            let settings = parameters.settings();
            let given = settings.iter().position(|(_, value)| *value == 7);
            assert_eq!(given, Some(number - 1), "{settings:?}");
            assert_eq!(parameters.to_proto().encode_to_vec(), bytes);
            // `words` yields the input of the digest, which omits the zeros after the last field
            // that is set. A field that a later release adds thus leaves older digests unchanged.
            assert_eq!(parameters.words().count(), number, "what follows is younger");
        }
        let names: BTreeSet<_> = Parameters::from_proto(proto::ParametersRecord::default())
            .settings()
            .map(|(name, _)| name)
            .into();
        assert_eq!(names.len(), PARAMETERS);
    }

    #[test]
    fn a_limit_outside_its_range_is_named_with_the_range() {
        let id = NodeId::new(1).unwrap();
        let refused = |limits: Limits| {
            let config = Config::founding(ClusterId::named("test"), id, [id]).limits(limits);
            config.build().map(drop).unwrap_err().to_string()
        };
        let limits = Limits::default;
        // The lower bounds that depend on other settings are twice the default renewal interval of
        // 500 ms, `window_bytes_min` (2 * (4,000,000 + 8 KiB)), and `pending_bytes_min` (1,048,575
        // + 64 KiB).
        for (limits, error) in [
            (
                Limits { sessions_max: 0, ..limits() },
                "sessions must be from 1 to 4294967296, not 0",
            ),
            (
                Limits { session_ttl_min: Duration::from_millis(999), ..limits() },
                "shortest session in ms must be from 1000 to 3600000, not 999",
            ),
            (
                Limits { payload_bytes_max: 4_000_000, ..limits() },
                "window bytes must be from 8016384 to 4294967296, not 4194304",
            ),
            (
                Limits { pending_bytes_max: 1_048_575, ..limits() },
                "pending bytes must be from 1114111 to 1099511627776, not 1048575",
            ),
            (
                Limits { request_ticks_max: 0, ..limits() },
                "request ticks must be from 1 to 2147483648, not 0",
            ),
        ] {
            assert_eq!(refused(limits), error);
        }
    }
}
