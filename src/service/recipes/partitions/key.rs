//! The function from a key to its partition. Applications store data by its results, and programs
//! in other languages repeat it, so it must never change.

/// Returns the partition of `key` among `count` [partitions](crate::Service::partitions), which is
/// below `count`. Returns 0 if `count` is 0.
///
/// Keys spread evenly. When the count [grows](crate::Service::grow_partitions), keys move only to
/// the new partitions. Pass [`Assignment::count`](super::Assignment::count) to use the current
/// count, and expect instances to disagree briefly on the partition of a key that moves.
///
/// The result is the same in every release and on every platform. It is the jump consistent hash of
/// the key's 64-bit FNV-1a hash.
///
/// ```
/// use quorate::service::partition_of;
/// assert_eq!(partition_of("acme", 32), 15);
/// assert_eq!(partition_of("acme", 65_536), 35_179);
/// ```
///
/// Programs in other languages can repeat it:
///
/// ```python
/// def partition_of(key: bytes, count: int) -> int:
///     state = 0xCBF29CE484222325
///     for byte in key:
///         state = (state ^ byte) * 0x100000001B3 % 2**64
///     partition = 0
///     while True:
///         state = (state * 2862933555777941757 + 1) % 2**64
///         jump = int((partition + 1) * (2**31 / ((state >> 33) + 1)))
///         if jump >= count:
///             return partition
///         partition = jump
/// ```
#[doc(alias = "shard_of", alias = "partitioner", alias = "consistent_hash")]
pub fn partition_of(key: impl AsRef<[u8]>, count: u32) -> u32 {
    // This is the jump consistent hash of Lamping and Veach. The key seeds a random number
    // generator, which draws each partition to which the key would move as the count grows. The
    // last of those below `count` is the result.
    let mut state = fnv1a(key.as_ref());
    let mut partition = 0;
    // The partition grows in each round, and a key takes about ln(count) rounds.
    loop {
        state = state.wrapping_mul(JUMP_MULTIPLIER).wrapping_add(1);
        // The top 31 bits give a number in (0, 1], and `stride` is its inverse.
        let stride = f64::from(1_u32 << 31) / ((state >> 33) + 1) as f64;
        let next = f64::from(partition + 1) * stride;
        if next >= f64::from(count) {
            return partition;
        }
        partition = next as u32;
    }
}

/// Returns the 64-bit FNV-1a hash of `bytes`.
fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hash = FNV_OFFSET_BASIS;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
    hash
}

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;
/// The multiplier of the linear congruential generator in the published algorithm.
const JUMP_MULTIPLIER: u64 = 2_862_933_555_777_941_757;

#[cfg(test)]
mod tests {
    use super::*;

    /// The partitions are those that the Python function above computes.
    #[test]
    fn known_keys_keep_their_partitions() {
        // This is a published test vector of FNV-1a.
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
        for (key, count, partition) in [
            ("acme", 0, 0),
            ("acme", 1, 0),
            ("acme", 32, 15),
            ("acme", 65_536, 35_179),
            ("acme", 4_294_967_295, 3_122_618_765),
            ("", 32, 17),
            ("customer-42", 1_000, 478),
            // For this key, the first `next` is exactly 4.0, which must not become a partition.
            ("ajraji", 4, 0),
        ] {
            assert_eq!(partition_of(key, count), partition, "{key:?} among {count}");
        }
    }

    #[test]
    fn keys_spread_evenly_and_move_only_to_new_partitions() {
        let mut shares = [0_u32; 33];
        for number in 0..33_000 {
            let key = format!("customer-{number}");
            let before = partition_of(&key, 32);
            let after = partition_of(&key, 33);
            assert!(after == before || after == 32, "{key} has moved from {before} to {after}");
            shares[after as usize] += 1;
        }
        // Each partition should get 1,000 keys, and 130 is about four standard deviations.
        assert!(shares.iter().all(|share| share.abs_diff(1_000) < 130), "{shares:?}");
    }
}
