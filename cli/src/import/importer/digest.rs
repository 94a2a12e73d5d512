//! The digest of a tree, as ZooKeeper 3.6 and later record it in snapshots and transactions.
//!
//! It is the sum of a CRC-32 of the path, data and stat of each znode. It omits ACLs, but not their
//! versions.

use flate2::Crc;

use super::tree::Znode;

/// The digest under each of the [`CHARSETS`]. ZooKeeper encodes paths for it in the default
/// charset of its JVM, which the files do not name.
#[derive(Clone, Copy, Default)]
pub(super) struct Digest([u64; CHARSETS.len()]);

impl Digest {
    /// Adds a znode. The path of the root is empty.
    pub(super) fn add(&mut self, path: &str, znode: &Znode) {
        for (sum, term) in self.0.iter_mut().zip(terms(path, znode)) {
            *sum = sum.wrapping_add(term.into());
        }
    }

    pub(super) fn remove(&mut self, path: &str, znode: &Znode) {
        for (sum, term) in self.0.iter_mut().zip(terms(path, znode)) {
            *sum = sum.wrapping_sub(term.into());
        }
    }

    /// Returns `true` if ZooKeeper's `recorded` digest equals this one in any charset.
    pub(super) fn matches(self, recorded: u64) -> bool {
        self.matches_with_error(recorded, Self::default())
    }

    /// Returns the amount by which `recorded` exceeds this digest.
    pub(super) fn error_of(self, recorded: u64) -> Self {
        Self(self.0.map(|sum| recorded.wrapping_sub(sum)))
    }

    /// Like [`matches`](Self::matches), for a `recorded` digest that is off by `error`. A bug makes
    /// ZooKeeper log such digests after a write to the root (see `files/known_error.rs`).
    pub(super) fn matches_with_error(self, recorded: u64, error: Self) -> bool {
        self.error_of(recorded).0.iter().zip(&error.0).any(|(found, known)| found == known)
    }
}

/// Returns the contribution of one znode to the sum, in each charset.
fn terms(path: &str, znode: &Znode) -> [u32; CHARSETS.len()] {
    // ZooKeeper leaves the descendants of its own subtree out of the digest.
    if path.starts_with("/zookeeper/") {
        return Default::default();
    }
    let in_utf8 = checksum(path.as_bytes(), znode);
    CHARSETS.map(|end| match end {
        Some(end) if !path.is_ascii() => {
            // Java encodes a character that the charset lacks as a question mark.
            let encode = |character| u8::try_from(character).ok().filter(|byte| *byte <= end);
            let bytes: Vec<_> =
                path.chars().map(|character| encode(character).unwrap_or(b'?')).collect();
            checksum(&bytes, znode)
        }
        _ => in_utf8,
    })
}

fn checksum(path: &[u8], znode: &Znode) -> u32 {
    let stat = &znode.stat;
    // ZooKeeper's `DigestCalculator` has this layout: five longs, three ints and the owner.
    let mut numbers = [0; 60];
    let longs = [stat.czxid, stat.mzxid, stat.pzxid, stat.ctime, stat.mtime];
    numbers[..40].copy_from_slice(longs.map(i64::to_be_bytes).as_flattened());
    // `children_made` is the `cversion` of ZooKeeper's files, and `aversion` the ACL's version.
    let ints = [stat.version, stat.children_made, stat.aversion];
    numbers[40..52].copy_from_slice(ints.map(i32::to_be_bytes).as_flattened());
    numbers[52..].copy_from_slice(&stat.owner.to_be_bytes());
    let mut crc = Crc::new();
    crc.update(path);
    crc.update(znode.data.as_deref().unwrap_or_default());
    crc.update(&numbers);
    crc.sum()
}

/// The version of the algorithm in all releases from 3.6 to 3.9.
pub(super) const VERSION: i32 = 2;
/// The possible charsets: UTF-8 (`None`), and ASCII and Latin-1, each by its highest character.
const CHARSETS: [Option<u8>; 3] = [None, Some(0x7f), Some(0xff)];
