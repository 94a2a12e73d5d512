//! FIFO order: a session's write takes effect only after all its earlier writes.

use std::collections::BTreeMap;

/// A checker for the order of writes, which are numbered from 1 under each name. A name identifies
/// one writer, such as a session.
///
/// Use [`ExactlyOnce`] to check for duplicated and lost writes.
///
/// ```
/// use quorate::internal::simulation::check::Fifo;
/// let mut fifo = Fifo::new();
/// for (name, number) in [("a", 1), ("b", 1), ("a", 2)] {
///     assert!(fifo.took_effect(name, number).is_ok());
/// }
/// assert!(fifo.took_effect("b", 3).is_err()); // before write 2 of b
/// ```
///
/// [`ExactlyOnce`]: super::ExactlyOnce
#[derive(Debug, Default)]
pub struct Fifo {
    /// The highest number that has taken effect under each name.
    last: BTreeMap<String, u64>,
}

impl Fifo {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the next applied write. Call this in the order in which writes were applied.
    ///
    /// # Errors
    ///
    /// Fails if an earlier write of the same name has not been applied yet.
    pub fn took_effect(&mut self, name: &str, number: u64) -> Result<(), String> {
        // Unlike `entry` alone, this allocates a key only for a new name.
        let last = match self.last.get_mut(name) {
            Some(last) => last,
            None => self.last.entry(name.to_owned()).or_default(),
        };
        if number > *last + 1 {
            return Err(format!("write {number} of {name} took effect after write {last}"));
        }
        *last = number.max(*last);
        Ok(())
    }
}
