//! The bookkeeping that keeps a local copy of a queue current.
//!
//! The owner of a copy lists the children of the queue's znode, and then follows their events. A
//! [`QueueFollower`] tells it which page to read next, and what each event means for the copy. It
//! does not store the children, because locks and semaphores do that in their own ways.
//!
//! A copy may contain contenders that have left, but must never miss one. An ACL can hide the event
//! of a creation. Every child takes the next sequence number of its parent, so a hidden creation
//! shows as a gap in the numbers, and the queue must then be listed again.

use super::layout::sequence;
use crate::base::{
    id::Zxid,
    op::{Event, EventKind},
    path::Path,
};

/// The progress of a copy through the listings and events of one queue.
#[derive(Debug)]
pub(crate) struct QueueFollower {
    parent: Path,
    /// The zxid of the first page of the latest listing, once that has arrived.
    listed_at: Option<Zxid>,
    /// The zxid of the newest event, or `listed_at`.
    complete_to: Zxid,
    /// The number that the next child gets, once a creation has been seen. It has 128 bits, because
    /// the number in a name can be any `u64`, or negative if ZooKeeper's counter has wrapped.
    next_number: Option<i128>,
}

/// The position and freshness of a page to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PageRequest {
    /// The name after which the page starts.
    pub(crate) after: Option<String>,
    /// The zxid that the member must have applied before it serves the page.
    pub(crate) at_least: Zxid,
}

/// The effect of an event on a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CopyChange {
    /// The listing already reflects the event, or the event neither adds nor removes a child.
    Nothing,
    /// A child was created.
    Joined,
    /// A child has joined, and an earlier one may have been hidden.
    JoinedAfterGap,
    /// A child was deleted.
    Left,
    /// The event is about the queue's own znode.
    Parent,
    /// The event is about neither that znode nor a child.
    Unrelated,
}

impl QueueFollower {
    pub(crate) fn new(parent: Path) -> Self {
        Self { parent, listed_at: None, complete_to: Zxid::ZERO, next_number: None }
    }

    pub(crate) fn parent(&self) -> &Path {
        &self.parent
    }

    /// Returns the zxid of the first page. Later pages may be newer.
    pub(crate) fn listed_at(&self) -> Zxid {
        self.listed_at.unwrap_or(Zxid::ZERO)
    }

    /// Returns the zxid that the copy has reached. For each of its children that was created at or
    /// before this zxid, the copy has all predecessors that still exist.
    pub(crate) fn complete_to(&self) -> Zxid {
        self.complete_to
    }

    /// Starts a listing of a tree that has applied `at_least`. The caller empties its copy.
    pub(crate) fn start_listing(&mut self, at_least: Zxid) -> PageRequest {
        self.listed_at = None;
        PageRequest { after: None, at_least }
    }

    /// Records a page, and returns the next one if the children continue after `resume`.
    pub(crate) fn listed(&mut self, zxid: Zxid, resume: Option<String>) -> Option<PageRequest> {
        if self.listed_at.is_none() {
            self.listed_at = Some(zxid);
            self.complete_to = zxid;
        }
        // A later page must not be older than this one. It could otherwise lack a child that was
        // created before the first page, and that no event will report.
        resume.map(|name| PageRequest { after: Some(name), at_least: zxid })
    }

    /// Records the next event of the watch. Must not be called during a listing.
    pub(crate) fn follow(&mut self, event: &Event) -> CopyChange {
        if event.path == self.parent {
            // The numbers start again if the znode is created again.
            self.next_number = None;
            return CopyChange::Parent;
        }
        if event.path.parent_str() != Some(self.parent.as_str()) {
            return CopyChange::Unrelated;
        }

        // Even a creation that the listing reflects is counted, to learn the next number.
        let has_gap = event.kind == EventKind::Created && self.take_number(event.path.name());
        if event.zxid <= self.listed_at() {
            return CopyChange::Nothing;
        }
        // `complete_to` stays behind, because the copy may lack a predecessor of this child.
        if has_gap {
            return CopyChange::JoinedAfterGap;
        }
        self.complete_to = event.zxid;
        match event.kind {
            EventKind::Created => CopyChange::Joined,
            EventKind::Deleted => CopyChange::Left,
            _ => CopyChange::Nothing,
        }
    }

    /// Counts a new child, whose name may have no number. Returns whether a number was skipped.
    fn take_number(&mut self, name: &str) -> bool {
        let number = sequence(name);
        // The first number that is seen also counts as a gap, because nothing rules one out.
        let has_gap = number.is_some() && number != self.next_number;
        self.next_number = number.or(self.next_number).map(|number| number + 1);
        has_gap
    }
}

#[cfg(test)]
mod tests {
    use super::{CopyChange::*, *};
    use crate::base::op::EventKind::{Created, Deleted};

    /// Returns a follower of `/q` whose listing had one page, which was read at `zxid`.
    fn listed_at(zxid: u64) -> QueueFollower {
        let mut follower = QueueFollower::new("/q".parse().unwrap());
        follower.start_listing(Zxid::ZERO);
        follower.listed(Zxid::new(zxid), None);
        follower
    }

    /// Passes an event of the transaction `zxid` to the follower, and returns its effect.
    fn follow(follower: &mut QueueFollower, zxid: u64, kind: EventKind, path: &str) -> CopyChange {
        let zxid = Zxid::new(zxid);
        let path = path.parse().unwrap();
        follower.follow(&Event {
            zxid,
            kind,
            path,
            czxid: zxid,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        })
    }

    #[test]
    fn a_skipped_number_is_a_gap_and_any_child_takes_a_number() {
        let mut follower = listed_at(1);
        // The listing already has this child. Its event only shows that the next number is 5.
        assert_eq!(follow(&mut follower, 1, Created, "/q/a-lock-0000000004"), Nothing);
        assert_eq!(follow(&mut follower, 2, Created, "/q/a-lock-0000000005"), Joined);
        // This child takes the number 6, although its name does not show it.
        assert_eq!(follow(&mut follower, 3, Created, "/q/notes"), Joined);
        assert_eq!(follow(&mut follower, 4, Created, "/q/a-lock-0000000007"), Joined);
        assert_eq!(follow(&mut follower, 5, Deleted, "/q/a-lock-0000000004"), Left);
        assert_eq!(follow(&mut follower, 6, Created, "/q/notes/a-lock-0000000008"), Unrelated);
        // No direct child with the number 8 was seen, so the copy stays at the deletion's zxid.
        assert_eq!(follow(&mut follower, 8, Created, "/q/a-lock-0000000009"), JoinedAfterGap);
        assert_eq!(follower.complete_to(), Zxid::new(5));
    }

    #[test]
    fn the_first_creation_after_a_change_of_the_parent_is_a_gap() {
        let mut follower = listed_at(1);
        assert_eq!(follow(&mut follower, 1, Created, "/q/a-lock-0000000000"), Nothing);
        assert_eq!(follow(&mut follower, 2, Created, "/q"), Parent);
        assert_eq!(follow(&mut follower, 4, Created, "/q/a-lock-0000000001"), JoinedAfterGap);
    }

    #[test]
    fn a_listing_is_as_old_as_its_first_page() {
        let mut follower = listed_at(1);
        follower.start_listing(Zxid::new(2));
        let next = follower.listed(Zxid::new(3), Some("a".to_owned()));
        assert_eq!(next, Some(PageRequest { after: Some("a".to_owned()), at_least: Zxid::new(3) }));
        assert_eq!(follower.listed(Zxid::new(9), None), None);
        assert_eq!(follower.complete_to(), Zxid::new(3));
        assert_eq!(follow(&mut follower, 4, Deleted, "/q/a"), Left);
    }
}
