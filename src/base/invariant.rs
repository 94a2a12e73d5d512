//! Support for the checks of invariants (docs/design/run-loop.md, "Invariants").
//!
//! The simulator runs the checks after every turn. A check that passes must therefore not allocate,
//! and must examine at most `SCAN_MAX` items of a collection that can be long.

/// Returns the formatted message as an error, unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}
pub(crate) use ensure;

/// Checks that `recorded` is the sum of `sizes`, unless they are too many to add up.
#[cfg(any(test, feature = "sim"))]
pub(crate) fn check_total(
    what: &str,
    recorded: usize,
    sizes: impl ExactSizeIterator<Item = usize>,
) -> Result<(), String> {
    if sizes.len() <= SCAN_MAX {
        let actual: usize = sizes.sum();
        ensure!(recorded == actual, "{what} is recorded as {recorded}, but is {actual}");
    }
    Ok(())
}

/// Checks that `numbers` ascend in steps of one. Only the ends of a long sequence are examined.
#[cfg(any(test, feature = "sim"))]
pub(crate) fn check_consecutive(
    what: &str,
    mut numbers: impl ExactSizeIterator<Item = u64> + DoubleEndedIterator,
) -> Result<(), String> {
    let Some(first) = numbers.next() else { return Ok(()) };
    let expected_last = first + numbers.len() as u64;
    // The last number reveals a gap in the part that is not examined.
    let last = numbers.next_back().map(|last| (last, expected_last));
    for (number, expected) in numbers.zip(first + 1..).take(SCAN_MAX).chain(last) {
        ensure!(number == expected, "{what} are not consecutive: {number} instead of {expected}");
    }
    Ok(())
}

/// A test case: a part of the error message that the check must return, and a change that breaks an
/// invariant.
#[cfg(test)]
pub(crate) type Corruption<T> = (&'static str, fn(&mut T));

/// Asserts that `check` accepts a `valid` value, and reports each corruption of one.
#[cfg(test)]
#[track_caller]
pub(crate) fn assert_detected<T>(
    valid: impl Fn() -> T,
    check: impl Fn(&T) -> Result<(), String>,
    corruptions: &[Corruption<T>],
) {
    for (expected, corrupt) in corruptions {
        let mut value = valid();
        assert_eq!(check(&value), Ok(()));
        corrupt(&mut value);
        let result = check(&value);
        assert!(result.as_ref().is_err_and(|why| why.contains(expected)), "{expected}: {result:?}");
    }
}

/// The most items of one collection that a check examines.
#[cfg(any(test, feature = "sim"))]
pub(crate) const SCAN_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_found_in_a_sequence_of_any_length() {
        for length in [2, 3, 10 * SCAN_MAX as u64] {
            let mut numbers: Vec<u64> = (5..5 + length).collect();
            assert_eq!(check_consecutive("numbers", numbers.iter().copied()), Ok(()));
            // This opens a gap in the middle, which in the longest sequence lies beyond `SCAN_MAX`.
            for number in &mut numbers[length as usize / 2..] {
                *number += 1;
            }
            assert!(check_consecutive("numbers", numbers.into_iter()).is_err(), "{length}");
        }
        // Both ends are right here, so only the scan finds the error.
        assert!(check_consecutive("numbers", [1, 3, 2, 4].into_iter()).is_err());
    }
}
