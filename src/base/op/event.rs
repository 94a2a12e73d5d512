//! Watch events, and the filters that select them.

use bytes::Bytes;

#[cfg(feature = "zookeeper")]
use crate::base::op::{Identities, Rights};
use crate::base::{
    id::Zxid,
    op::{Acl, Stat},
    path::Path,
};

/// A change to one znode in one transaction, as reported by a watch.
#[doc(alias = "WatchedEvent")]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The zxid of the transaction.
    pub zxid: Zxid,
    /// The kind of change.
    pub kind: EventKind,
    /// The path of the znode.
    pub path: Path,
    /// The zxid of the transaction that created the znode.
    pub czxid: Zxid,
    /// The znode before the change, if the watch requested it. `None` for a creation.
    pub before: Option<Box<Content>>,
    /// The znode after the change, if the watch requested it. `None` for a deletion.
    pub after: Option<Box<Content>>,
    /// The znode's ACL after the change, or before a deletion, or `None` if the ACL is open.
    ///
    /// It is only set for superusers. The ZooKeeper listener has one watch as a superuser for all
    /// its clients, and checks with this which of them may see the event.
    pub(crate) acl: Option<Acl>,
    /// Like `acl`, but of the parent. Only set for a creation or a deletion.
    pub(crate) acl_above: Option<Acl>,
}

impl Event {
    /// Returns whether a client with the identities `who` may be notified of this event.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn shows_to(&self, who: &Identities) -> bool {
        allows(self.acl.as_ref(), who)
    }

    /// Returns whether `who` may be notified that the parent's children changed.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn shows_above_to(&self, who: &Identities) -> bool {
        allows(self.acl_above.as_ref(), who)
    }
}

#[cfg(feature = "zookeeper")]
fn allows(acl: Option<&Acl>, who: &Identities) -> bool {
    acl.is_none_or(|acl| acl.allows(who, Rights::READ))
}

/// The data and stat of a znode at one point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Content {
    /// The data of the znode.
    pub data: Bytes,
    /// The stat of the znode.
    pub stat: Stat,
}

/// The amount of detail in a watch's events.
///
/// The previous state of a znode is stored in the history with the event, so it is available for
/// every event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
#[non_exhaustive]
pub enum Detail {
    /// Only the path and the kind of change.
    #[default]
    Path,
    /// Also the znode's data and stat after the change.
    After,
    /// Also the znode's data and stat before and after the change.
    BeforeAndAfter,
}

/// The kind of change to a znode.
#[doc(alias = "EventType")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// The znode was created.
    Created,
    /// The znode's data was set.
    DataChanged,
    /// The znode was deleted.
    Deleted,
    /// The znode's ACL was set.
    AclChanged,
}

impl EventKind {
    /// Returns whether this kind of event changes the parent's list of children.
    pub(crate) fn changes_children(self) -> bool {
        matches!(self, Self::Created | Self::Deleted)
    }
}

/// The set of changes that a watch reports.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Filter {
    /// Changes to the znode itself.
    Node(Path),
    /// The creation and deletion of the znode's children, and the znode's own deletion.
    Children(Path),
    /// Changes to the znode and all its descendants.
    Subtree(Path),
}

impl Filter {
    /// Returns the watched path.
    pub fn path(&self) -> &Path {
        match self {
            Self::Node(path) | Self::Children(path) | Self::Subtree(path) => path,
        }
    }

    /// Returns `true` if a watch with this filter reports `event`.
    pub fn matches(&self, event: &Event) -> bool {
        self.sees(event.kind, &event.path)
    }

    /// Like [`matches`](Self::matches), for a change whose event has not been built yet.
    pub(crate) fn sees(&self, kind: EventKind, path: &Path) -> bool {
        match self {
            Self::Node(watched) => watched == path,
            Self::Subtree(watched) => watched.contains(path),
            Self::Children(watched) => {
                let is_of_child =
                    kind.changes_children() && path.parent_str() == Some(watched.as_str());
                is_of_child || (kind == EventKind::Deleted && watched == path)
            }
        }
    }
}
