//! Deterministic election timeouts, which make runs reproducible (H20 in
//! docs/design/raft.md, "Hazards").
//!
//! Within a term, the timeouts of different ids are spread apart, because voters that time out
//! together split the vote.

/// Returns the election timeout in ticks for `id` in `term` and `role`, in the range `election..2 *
/// election`. `election` is the configured timeout in ticks, and `role` is the number of raft's
/// `StateRole`.
pub(super) fn timeout_ticks(seed: u64, id: u64, term: u64, role: u64, election: u32) -> u32 {
    // This part does not depend on the id, so it moves the timeouts of all ids together.
    let shared = mix(seed ^ mix(term ^ mix(role)));
    // Multiples of the golden ratio spread a few consecutive ids over the whole range.
    let spread = id.wrapping_mul(GOLDEN);
    // Add per-term jitter, so that ids that happen to collide do not do so in every term. It covers
    // only a quarter of the range, which preserves most of the spread.
    let jitter = mix(shared ^ id) >> 2;
    // The sum is a fraction of 2^64, which is scaled to the range of the timeout.
    let fraction = shared.wrapping_add(spread).wrapping_add(jitter);
    let offset = (u128::from(fraction) * u128::from(election)) >> 64;
    election.saturating_add(u32::try_from(offset).unwrap_or(0))
}

/// Applies the SplitMix64 finalizer.
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(GOLDEN);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_in_range_repeat_and_use_the_whole_range() {
        // The count of each timeout from 10 to 19 ticks. The calls pass the seed 7, the role 0 and
        // an election timeout of 10 ticks.
        let mut seen = [0u32; 10];
        for term in 0..1000 {
            for id in 1..=5 {
                let ticks = timeout_ticks(7, id, term, 0, 10);
                assert_eq!(ticks, timeout_ticks(7, id, term, 0, 10));
                assert!((10..20).contains(&ticks), "{ticks}");
                seen[(ticks - 10) as usize] += 1;
            }
        }
        // An even distribution of the 5,000 timeouts would give 500 each.
        assert!(seen.iter().all(|&count| count > 300), "{seen:?}");
        // The largest configured timeout must not overflow.
        assert!(timeout_ticks(1, 1, 1, 0, u32::MAX) >= u32::MAX - 1);
    }

    #[test]
    fn voters_rarely_time_out_together() {
        // Each row has the ids of three voters, and the most of 1,000 terms in which the two
        // shortest of their timeouts may be equal. Consecutive ids are spread best, so their bound
        // is the tightest. The calls pass the seed 3, the role 0 and an election timeout of 10
        // ticks.
        for (ids, together_max) in [
            ([1, 2, 3], 100),
            ([1, 4, 6], 250),
            // Ids that the golden ratio alone would map to the same timeout.
            ([1, 90, 234], 600),
            ([1 << 40, 7, 99], 600),
        ] {
            let together = (0..1000)
                .filter(|&term| {
                    let mut ticks = ids.map(|id| timeout_ticks(3, id, term, 0, 10));
                    ticks.sort_unstable();
                    ticks[0] == ticks[1]
                })
                .count();
            assert!(together <= together_max, "{ids:?}: {together} of 1000");
        }
    }
}
