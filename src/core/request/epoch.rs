//! The two parts of an attachment's epoch (docs/design/remote.md, rule 6).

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
