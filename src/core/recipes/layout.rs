//! Naming schemes for the znodes of recipes.

/// The znode naming scheme of a recipe, which makes it interoperate with a ZooKeeper client
/// library.
///
/// Each contender creates one ephemeral sequential znode below the recipe's path, and watches only
/// its predecessor. The random `<uuid>` lets it find its znode if the response to the creation is
/// lost.
///
/// With either layout, a child counts as a contender if its name ends with `-lock-`, `-latch-`,
/// `__lock__`, `__rlock__`, `__READ__` or `__WRIT__` and 10 to 20 digits. A negative number, which
/// ZooKeeper produces after an overflow, sorts first.
///
/// With `Curator`, a lock at `/locks/a` contends with Curator's `InterProcessMutex("/locks/a")`.
/// With `Kazoo`, it contends with kazoo's `client.Lock("/locks/a")`.
///
/// # Sharing a path
///
/// The calls in each row share one queue if they use the same path:
///
/// | quorate | Curator | kazoo, with `Layout::Kazoo` |
/// |---|---|---|
/// | `with_lock` | `InterProcessMutex`, `LeaderSelector` | `Lock` |
/// | `lead` | `LeaderLatch` | `Election` |
/// | `semaphore` | `InterProcessSemaphoreV2` | `Semaphore` |
/// | `read_lock`, `write_lock` | `InterProcessReadWriteLock` | `ReadLock`, `WriteLock` |
///
/// Each of these mistakes can result in two holders:
///
/// - **Sharing a path with both Curator and kazoo.** Curator treats every child of the path as a
///   contender, but sorts names in kazoo's layout incorrectly. Every child must be in Curator's
///   layout.
/// - **Using kazoo beside quorate's default layout**, which is Curator's. kazoo then ignores the
///   other contenders, unless its `Lock` gets `extra_lock_patterns=("-lock-",)`, or `("-latch-",)`
///   for `lead`.
/// - **Using `with_lock` on the path of Curator's read-write lock**, which ignores the znode of
///   `with_lock`. Use `write_lock`.
/// - **Giving Curator's semaphore another limit than quorate's.** Curator does not store its limit,
///   so nothing detects the difference.
/// - **Downgrading a write lock in Curator 5.4 or earlier**, which lets a waiting writer in beside
///   the reader (CURATOR-621).
///
/// With an anchor, kazoo's `Semaphore` needs a rebuildable subtree, because it stores its limit as
/// a value. quorate is tested against Curator 5.4, kazoo 2.11 and the `zookeeper-client` crate.
///
/// # Unused paths
///
/// A kazoo recipe creates its path only once, and raises `NoNodeError` if that is deleted later.
/// With `Layout::Kazoo`, a service therefore creates persistent paths, as kazoo does. **If you lock
/// a new name in each request, delete those paths yourself.** Such a path already exists, so store
/// a value there with `Service::update`: `Service::create` returns `false`.
///
/// In the default layout, a path is a container, as Curator expects. kazoo can still be given a
/// container as its path: in the default layout with `extra_lock_patterns`, or in either layout if
/// quorate created that znode as an ancestor of another lock's path. Before kazoo uses such a path,
/// make it persistent with `service.put(path, "")`.
///
/// # Fencing tokens
///
/// A holder's token is the zxid that created its znode (`czxid`), whichever library created it. In
/// kazoo, that is `zk.exists(lock.path + "/" + lock.node).czxid`. To fence a write to the tree, a
/// ZooKeeper client sends it in a `multi` with a `check` of its own znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Default)]
#[non_exhaustive]
pub enum Layout {
    /// `_c_<uuid>-lock-0000000000` for a lock, `_c_<uuid>-latch-0000000000` for an election.
    #[default]
    Curator,
    /// `<uuid>__lock__0000000000` for both.
    ///
    /// As in kazoo, the path of the recipe stays when it is unused. Delete it yourself if you lock
    /// many different names.
    Kazoo,
}

/// The kind of a contender, which its znode's name records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "driver"), allow(dead_code, reason = "only services read and write"))]
pub(crate) enum ContenderRole {
    Lock,
    Candidate,
    Writer,
    /// The only role that does not wait for earlier contenders of its own kind.
    Reader,
}

impl Layout {
    /// Returns whether the cluster may delete the path of an unused recipe. A recipe of kazoo
    /// creates its path only once, and fails for good if that is deleted.
    pub(crate) fn uses_containers(self) -> bool {
        self == Self::Curator
    }

    /// Returns the name of a contender's znode, without its sequence number.
    pub(crate) fn prefix(self, role: ContenderRole, id: [u8; 16]) -> String {
        // The mark is the text between the random id and the sequence number. These are the ones
        // that Curator's and kazoo's own recipes use.
        let mark = match (self, role) {
            (Self::Curator, ContenderRole::Lock) => "-lock-",
            (Self::Curator, ContenderRole::Candidate) => "-latch-",
            (Self::Curator, ContenderRole::Writer) => "-__WRIT__",
            (Self::Curator, ContenderRole::Reader) => "-__READ__",
            (Self::Kazoo, ContenderRole::Reader) => "__rlock__",
            (Self::Kazoo, _) => "__lock__",
        };
        match self {
            // Curator writes the UUID with dashes, and kazoo without.
            Self::Curator => ["_c_", &uuid(id, true), mark].concat(),
            Self::Kazoo => [&uuid(id, false), mark].concat(),
        }
    }
}

/// Returns whether `name` is the name or prefix of a reader's znode, in either layout.
pub(crate) fn is_reader(name: &str) -> bool {
    name.contains("__READ__") || name.contains("__rlock__")
}

/// Returns whether `name` belongs to a writer in Curator's layout. Such a holder can *downgrade*:
/// it creates a reader's znode with its own number, and then deletes its writer's znode.
pub(crate) fn is_curator_writer(name: &str) -> bool {
    name.contains("__WRIT__")
}

/// Returns the sequence number of a contender's znode, or `None` for any other znode.
///
/// Both layouts are recognized. They get their numbers from the same parent, so no contender of
/// either kind is overlooked.
pub(crate) fn sequence(name: &str) -> Option<i128> {
    let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();
    if !(DIGITS_MIN..=DIGITS_MAX).contains(&digits) {
        return None;
    }
    let (head, number) = name.split_at(name.len() - digits);
    let number: i128 = number.parse().ok()?;
    if MARKS.iter().any(|mark| head.ends_with(mark)) {
        return Some(number);
    }
    // ZooKeeper's own counter wraps to negative numbers.
    let head = head.strip_suffix('-')?;
    if MARKS.iter().any(|mark| head.ends_with(mark)) { Some(-number) } else { None }
}

/// Returns the contender with the lowest sequence number among the named `children` of a queue.
pub(crate) fn first_in_queue<'a, T>(children: impl Iterator<Item = (&'a str, T)>) -> Option<T> {
    let contenders = children.filter_map(|(name, child)| Some((sequence(name)?, child)));
    contenders.min_by_key(|(number, _)| *number).map(|(_, child)| child)
}

/// Formats random bytes as a version 4 UUID.
fn uuid(mut bytes: [u8; 16], dashes: bool) -> String {
    // Sets the bits of the version and the variant (RFC 9562).
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let mut text = String::with_capacity(36);
    for (at, byte) in bytes.iter().enumerate() {
        // The groups have 4, 2, 2, 2 and 6 bytes.
        if dashes && matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        for digit in [byte >> 4, byte & 0x0f] {
            text.extend(char::from_digit(digit.into(), 16));
        }
    }
    text
}

/// The texts that precede the sequence number in the name of a contender.
const MARKS: [&str; 6] = ["-lock-", "-latch-", "__lock__", "__rlock__", "__READ__", "__WRIT__"];
/// A sequence number is padded to 10 digits.
const DIGITS_MIN: usize = 10;
/// The digits of the largest `u64`. The numbers are `i128`, which also holds the negative ones.
const DIGITS_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_curator_and_kazoo() {
        // The `4` in each name below is the version of the UUID.
        let id = [0xab; 16];
        assert_eq!(
            Layout::Curator.prefix(ContenderRole::Lock, id),
            "_c_abababab-abab-4bab-abab-abababababab-lock-"
        );
        assert_eq!(
            Layout::Curator.prefix(ContenderRole::Candidate, id),
            "_c_abababab-abab-4bab-abab-abababababab-latch-"
        );
        assert_eq!(
            Layout::Kazoo.prefix(ContenderRole::Lock, id),
            "abababababab4bababababababababab__lock__"
        );
    }

    #[test]
    fn only_the_number_counts() {
        assert_eq!(sequence("_c_ffff-lock-0000000007"), Some(7));
        assert_eq!(sequence("0000__lock__0000000008"), Some(8));
        assert_eq!(sequence("_c_0000-latch-0000000009"), Some(9));
        assert_eq!(sequence("x-lock-12345678901"), Some(12_345_678_901));
        assert_eq!(sequence("x__lock__-2147483648"), Some(-2_147_483_648));
        assert_eq!(sequence("x-lock--2147483648"), Some(-2_147_483_648));
        // These names have no mark before their number, or too few or too many digits.
        for other in [
            "",
            "config",
            "lease-0000000001",
            "x-lock-1",
            "0000000001",
            "x-lock-000000000000000000001",
        ] {
            assert_eq!(sequence(other), None, "{other:?}");
        }
    }
}
