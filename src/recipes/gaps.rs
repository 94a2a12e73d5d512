//! Detection of contenders that a copy of a queue has missed.
//!
//! An ACL can hide the event of a creation. Every child takes the next number of its parent, so
//! that shows as a gap, and the queue must be listed again.

/// The numbers of the children that a watch has reported.
#[derive(Debug, Default)]
pub(crate) struct GapDetector {
    /// The number that the next child gets, once a creation has been seen.
    next_number: Option<i128>,
}

impl GapDetector {
    /// Records the creation of a child, whose name may have no number. Returns whether an earlier
    /// creation may have been hidden.
    #[must_use]
    pub(crate) fn created(&mut self, number: Option<i128>) -> bool {
        let has_gap = number.is_some() && number != self.next_number;
        self.next_number = number.or(self.next_number).map(|number| number + 1);
        has_gap
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_number_and_a_skipped_one_are_gaps_and_any_child_takes_a_number() {
        let mut detector = GapDetector::default();
        let numbers = [None, Some(4), Some(5), None, Some(7), Some(9), Some(10)];
        let gaps = numbers.map(|number| detector.created(number));
        assert_eq!(gaps, [false, true, false, false, false, true, false]);
    }
}
