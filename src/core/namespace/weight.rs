//! Incrementally maintained tree statistics, as ZooKeeper reports them.

use crate::core::namespace::znode::Value;

/// Totals over all znodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Weight {
    /// The total size of paths and data.
    pub(super) bytes: u64,
    /// The number of ephemeral znodes.
    pub(super) owned: u64,
}

impl Weight {
    /// Updates the totals for a znode whose value changed from `was` to `now`. `None` means that
    /// the znode does not exist.
    pub(super) fn change(&mut self, now: Option<&Value>, was: Option<&Value>) {
        let length = |value: &Value| (value.path_bytes().len() + value.data().len()) as u64;
        let bytes = |value: Option<&Value>| value.map_or(0, length);
        let owned =
            |value: Option<&Value>| u64::from(value.is_some_and(|value| value.owner.is_some()));
        // The totals already include `was`, so the subtractions do not actually wrap.
        self.bytes = self.bytes.wrapping_add(bytes(now)).wrapping_sub(bytes(was));
        self.owned = self.owned.wrapping_add(owned(now)).wrapping_sub(owned(was));
    }
}
