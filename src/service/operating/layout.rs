//! The paths of the operator's znodes, and the recognition of recipes by their names and data.
//!
//! The command line sees only the tree, and finds the jobs in it with these types
//! (docs/design/operating.md, "Discovery").

use crate::{
    base::{
        op::{Stat, reserved},
        path::{Path, PathError},
    },
    core::recipes::layout::{is_curator_writer, is_reader, sequence},
    service::recipes::Size,
};

/// A recipe that describes itself in the data of its znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recipe {
    /// A schedule.
    Schedule,
    /// A group that shares partitions.
    Partitions,
    /// A semaphore in Curator's layout, with its limit.
    Semaphore(u32),
    /// A barrier, with its size.
    Barrier(u32),
}

/// A child of a recipe's znode that has a fixed name. All but `Last` are parents of claims.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// The election of a schedule.
    Leader,
    /// The time up to which a schedule has nothing left to run.
    Last,
    /// The members of a group.
    Members,
    /// The claims on partitions.
    Owners,
    /// The permits of a semaphore.
    Leases,
    /// The waiters of a semaphore.
    Locks,
    /// The participants that wait at a barrier.
    Waiting,
}

/// A znode in the queue of a lock or an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contender {
    /// The sequence number in its name. The lowest number is first.
    pub number: i128,
    /// The kind of queue that its name indicates.
    pub kind: QueueKind,
    /// Whether it asks for a read lock, which it can share with the readers before it.
    pub is_reader: bool,
}

/// The kind of a queue. kazoo's elections look like its locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum QueueKind {
    /// An exclusive lock.
    Lock,
    /// An election.
    Election,
    /// A read-write lock.
    ReadWriteLock,
}

/// The znodes of a schedule.
#[derive(Clone, Debug)]
pub struct SchedulePaths {
    /// The last recorded due time, as 8 bytes in big-endian order.
    pub last: Path,
    /// The upcoming due times, and the state with which the schedule corrects a wrong clock.
    pub notes: Path,
    /// The election.
    pub election: Path,
    /// Exists while the schedule is paused.
    pub paused: Path,
    /// Exists while an operator requests a run. The time of the request becomes that run's due
    /// time.
    pub request: Path,
    /// Exists while a run of a given time is requested.
    pub rerun: Path,
    /// The recent [outcomes](super::schedule_entries).
    pub outcomes: Path,
    /// The recent [runs](super::Run).
    pub runs: Path,
}

impl Recipe {
    /// Reads the data of a recipe's znode.
    pub fn parse(data: &[u8]) -> Option<Self> {
        if data == SCHEDULE_MARKER.as_bytes() {
            Some(Self::Schedule)
        } else if data == PARTITIONS_MARKER.as_bytes() {
            Some(Self::Partitions)
        } else if let Some(limit) = Size::parse(SEMAPHORE_MARKER, data) {
            Some(Self::Semaphore(limit.value))
        } else {
            Size::parse(BARRIER_MARKER, data).map(|size| Self::Barrier(size.value))
        }
    }
}

impl Part {
    /// Returns the part that has this name.
    pub fn parse(name: &str) -> Option<Self> {
        use Part::{Last, Leader, Leases, Locks, Members, Owners, Waiting};
        let all = [Leader, Last, Members, Owners, Leases, Locks, Waiting];
        all.into_iter().find(|part| part.name() == name)
    }

    /// Returns the name of its znode.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Last => "last",
            Self::Members => "members",
            Self::Owners => "owners",
            Self::Leases => "leases",
            Self::Locks => "locks",
            Self::Waiting => "waiting",
        }
    }
}

impl Contender {
    /// Returns the contender that has this name, in Curator's layout or in kazoo's.
    pub fn parse(name: &str) -> Option<Self> {
        let number = sequence(name)?;
        let is_reader = is_reader(name);
        let kind = if is_reader || is_curator_writer(name) {
            QueueKind::ReadWriteLock
        // This is the name that Curator's `LeaderLatch` gives a candidate.
        } else if name.contains("-latch-") {
            QueueKind::Election
        } else {
            QueueKind::Lock
        };
        Some(Self { number, kind, is_reader })
    }
}

impl SchedulePaths {
    /// Returns the znodes of the schedule at `path`.
    ///
    /// # Errors
    ///
    /// Fails if `path` is too long to have them.
    pub fn of(path: &Path) -> Result<Self, PathError> {
        Ok(Self {
            last: path.join(Part::Last.name())?,
            notes: path.join("quorate-times")?,
            election: path.join(Part::Leader.name())?,
            paused: path.join("quorate-paused")?,
            request: path.join("quorate-run")?,
            rerun: path.join("quorate-rerun")?,
            outcomes: path.join("quorate-outcomes")?,
            runs: path.join("quorate-runs")?,
        })
    }
}

/// Returns the parent of the [reports of sessions](super::SessionRecord).
pub fn session_records() -> Path {
    Path::new(reserved::SESSIONS).expect("the path is valid")
}

/// Returns the parent of the drain markers. It has only the markers with the scope
/// [`Open`](super::DrainScope::Open).
pub fn drain_markers() -> Path {
    Path::new("/quorate/drained").expect("the path is valid")
}

/// Returns the marker that makes the instances called `name` give up the jobs that no ACL protects.
///
/// # Errors
///
/// Fails if no instance can have this name.
pub fn drain_marker(name: &str) -> Result<Path, PathError> {
    drain_markers().join(name)
}

/// Returns whether only members may change the znode, because it describes the cluster itself.
pub fn is_reserved(path: &Path) -> bool {
    reserved::contains(path.as_str())
}

/// Returns whether the znode stands in for a claim that was evicted.
///
/// The placeholder of a partition must have the same name as the claim. It is written once more
/// after its creation, so its version is above 0, unlike that of a claim.
pub fn is_placeholder(path: &Path, stat: &Stat) -> bool {
    if is_placeholder_name(path.name()) {
        return true;
    }
    stat.version > 0 && path.parent().is_some_and(|parent| parent.name() == Part::Owners.name())
}

/// Returns whether `name` is that of a znode that stands in for a contender or a semaphore permit.
fn is_placeholder_name(name: &str) -> bool {
    name.contains(PLACEHOLDER)
}

/// Returns the name of the znode that stands in for a contender or a semaphore permit. It has the
/// same sequence number as `name`, and sorts later. A listing in several pages that misses the
/// deleted znode thus finds the placeholder.
pub(super) fn placeholder(name: &str) -> String {
    let prefixed = format!("{PLACEHOLDER}{name}");
    // `~` sorts after all other printable ASCII. If the name starts with an even later character,
    // only a longer name with the same start sorts after it.
    if prefixed.as_str() > name { prefixed } else { format!("{name}{prefixed}") }
}

// The data of a recipe's znode. A size follows the markers that end with a space.
pub(in crate::service) const SCHEDULE_MARKER: &str = reserved::SCHEDULE_MARKER;
pub(in crate::service) const PARTITIONS_MARKER: &str = "quorate:partitions";
pub(in crate::service) const SEMAPHORE_MARKER: &str = "quorate:semaphore ";
pub(in crate::service) const BARRIER_MARKER: &str = "quorate:barrier ";
/// The text that the name of a placeholder in a queue contains.
const PLACEHOLDER: &str = "~evicted-";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_has_the_position_of_its_claim_and_sorts_later() {
        // The last two names do not sort before the prefix `~evicted-`: one is a placeholder
        // already, and the other starts with a character beyond ASCII.
        for name in [
            "_c_1-lock-0000000007",
            "ab__rlock__0000000008",
            "_c_1-__WRIT__0000000009",
            "~evicted-_c_1-latch-0000000001",
            "\u{e9}-lock-0000000002",
        ] {
            let placeholder = placeholder(name);
            assert!(
                placeholder.as_str() > name && placeholder.contains(PLACEHOLDER),
                "{placeholder}"
            );
            assert_eq!(Contender::parse(&placeholder).unwrap(), Contender::parse(name).unwrap());
        }
    }

    #[test]
    fn a_placeholder_is_told_from_a_claim() {
        let claim = "_c_1-lock-0000000007";
        // A version of 1 means a second write, which marks a placeholder only below `owners`.
        for (path, version, expected) in [
            (format!("/lock/{claim}"), 0, false),
            (format!("/lock/{claim}"), 1, false),
            (format!("/lock/{}", placeholder(claim)), 0, true),
            ("/group/owners/3".to_owned(), 0, false),
            ("/group/owners/3".to_owned(), 1, true),
        ] {
            let stat = Stat { version, ..Stat::default() };
            assert_eq!(is_placeholder(&path.parse().unwrap(), &stat), expected, "{path} {version}");
        }
    }

    #[test]
    fn recipes_are_recognized_by_their_data() {
        assert_eq!(Recipe::parse(b"quorate:schedule"), Some(Recipe::Schedule));
        // The suffix ` set` says that a call has set the limit explicitly.
        assert_eq!(Recipe::parse(b"quorate:semaphore 3 set"), Some(Recipe::Semaphore(3)));
        assert_eq!(Recipe::parse(b"quorate:barrier 2"), Some(Recipe::Barrier(2)));
        assert_eq!(Recipe::parse(b"quorate:scheduler 1"), None);
    }
}
