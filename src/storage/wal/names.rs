//! Classification of directory entries by name (docs/design/storage.md, "Files").
//!
//! A data directory can be shared with other programs, so an entry belongs to the store only if
//! its whole name is one that the log generates.
//!
//! Each snapshot gets the next serial. Two snapshots with the same index and term thus have
//! different names, so renaming the second into place never replaces a live file.

use crate::storage::wal::{
    log::SPARE_PREFIX,
    manifest::MANIFEST,
    recover::{SEGMENT_PREFIX, SEGMENT_SUFFIX},
    snapshot,
};

/// The kind of a file in a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FileKind {
    Manifest,
    /// A segment, with its sequence number.
    Segment(u64),
    Spare,
    Snapshot,
    /// An unfinished manifest, spare or snapshot.
    Temporary,
}

impl FileKind {
    /// Returns the kind of the file called `name`, or `None` if the log does not use that name.
    pub(super) fn of(name: &str) -> Option<Self> {
        let Some(finished) = name.strip_suffix(snapshot::TEMPORARY_SUFFIX) else {
            return Self::of_finished(name);
        };
        match Self::of_finished(finished)? {
            // A segment is created by renaming a spare, so it never has a temporary name.
            Self::Segment(_) => None,
            _ => Some(Self::Temporary),
        }
    }

    /// Like `of`, for a name without the suffix of temporary files.
    fn of_finished(name: &str) -> Option<Self> {
        if name == MANIFEST {
            return Some(Self::Manifest);
        }
        // Each array has the widths to which the numbers in the name are padded. A segment has its
        // sequence number, a spare has the boot counter and a count within that boot, and a
        // snapshot has its index, its term and a serial number.
        if let Some([sequence]) = numbers(name, SEGMENT_PREFIX, [16], SEGMENT_SUFFIX) {
            return Some(Self::Segment(sequence));
        }
        if numbers(name, SPARE_PREFIX, [1, 1], SEGMENT_SUFFIX).is_some() {
            return Some(Self::Spare);
        }
        numbers(name, snapshot::PREFIX, [16, 16, 1], snapshot::SUFFIX).map(|_| Self::Snapshot)
    }
}

/// Returns `true` if `name` is the name of a file that a [`Wal`](crate::wal::Wal) creates: the
/// manifest, a segment, a spare segment, a snapshot or a temporary file.
///
/// The lock file, `LOCK`, is not included, because it stays in the directory when a store is moved.
///
/// ```
/// use quorate::internal::is_store_file;
///
/// assert!(is_store_file("wal-0000000000000001.log"));
/// assert!(!is_store_file("lost+found"));
/// ```
pub fn is_store_file(name: &str) -> bool {
    FileKind::of(name).is_some()
}

/// Parses the hyphen-separated numbers between `prefix` and `suffix`. Each must be in lowercase
/// hexadecimal, padded with zeros to its width.
fn numbers<const N: usize>(
    name: &str,
    prefix: &str,
    widths: [usize; N],
    suffix: &str,
) -> Option<[u64; N]> {
    let mut fields = name.strip_prefix(prefix)?.strip_suffix(suffix)?.split('-');
    let mut numbers = [0; N];
    for (number, width) in numbers.iter_mut().zip(widths) {
        let field = fields.next()?;
        *number = u64::from_str_radix(field, 16).ok()?;
        // Parsing also accepts a sign, capitals and further zeros, which the log never writes.
        if format!("{number:0width$x}") != field {
            return None;
        }
    }
    if fields.next().is_some() {
        return None;
    }
    Some(numbers)
}
