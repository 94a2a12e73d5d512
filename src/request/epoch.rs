//! The two parts of an attachment's epoch (docs/design/remote.md, rule 6).
//!
//! Each attachment of a session needs a higher epoch than the previous one, which it then ends.
//!
//! The upper part identifies the *holder*, which is the client that uses the session. The lower
//! part counts a remote holder's attempts to attach, as after a failover. Such an attempt leaves
//! the upper part unchanged, so it cannot take the session back from a later holder.

/// Returns the upper part of an epoch.
pub(crate) fn holder(epoch: u64) -> u64 {
    epoch >> HOLDER_SHIFT
}

/// Returns the lowest epoch that `holder` can use.
pub(crate) fn first_epoch_of(holder: u64) -> u64 {
    holder << HOLDER_SHIFT
}

/// Returns the highest epoch that `holder` can use.
pub(crate) fn last_epoch_of(holder: u64) -> u64 {
    first_epoch_of(holder) | ((1 << HOLDER_SHIFT) - 1)
}

/// The number of low bits of an epoch that count the attempts of one holder.
const HOLDER_SHIFT: u32 = 20;
