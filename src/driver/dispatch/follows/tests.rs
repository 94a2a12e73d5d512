//! The rules for merging the groups of followers, with the outputs of a remote client's watches in
//! a chosen order (docs/design/service.md, "Followers").
//!
//! The helpers take the id of a follower, and then a zxid.

use super::*;
use crate::{
    base::op::{Content, Event, Identities, Stat},
    client::mailbox::Mailbox,
    core::remote::{Link, LinkOptions},
    sys::task::Clock,
};

/// Two followers of one subtree, with the ids 1 and 2, whose watches have caught up.
struct Pair {
    follows: Follows,
    link: Link,
    routes: Routes,
}

impl Pair {
    fn new() -> Self {
        let clock = Clock::new(|| Duration::ZERO);
        let shared = Arc::new(Shared::remote(Arc::new(Mailbox::new(8)), clock));
        let link = Link::new(LinkOptions::DEFAULT, Duration::ZERO, || None);
        let mut pair = Self { follows: Follows::new(shared), link, routes: Routes::default() };
        for id in [1, 2] {
            let who = Identities::none();
            let cell = FollowedCell::new(id, Path::root(), Scope::Subtree, Freshness::Local, who);
            pair.follows.add_group(Arc::new(cell));
            pair.follows.arm(id, &mut pair.link, &mut pair.routes);
            pair.load(id, 1);
            pair.follows.set_in_sync(id);
        }
        pair
    }

    /// Gives follower `id` an empty snapshot at `zxid`.
    fn load(&mut self, id: u64, zxid: u64) {
        self.follows.load_znodes(id, Zxid::new(zxid), Vec::new());
    }

    /// Lets the watch of follower `id` deliver the transaction `zxid`.
    fn deliver(&mut self, id: u64, zxid: u64) {
        let zxid = Zxid::new(zxid);
        let event = Event {
            zxid,
            kind: EventKind::DataChanged,
            path: Path::root(),
            czxid: Zxid::ZERO,
            before: None,
            after: Some(Box::new(Content { data: "new".into(), stat: Stat::default() })),
            acl: None,
            acl_above: None,
        };
        let changes = Delivery { zxid, events: vec![event].into() };
        self.follows.record(id, changes, &mut self.link, &mut self.routes);
    }

    /// Delivers a transaction to both watches, and returns whether they are then merged.
    fn merges_at(&mut self, zxid: u64) -> bool {
        self.deliver(1, zxid);
        self.deliver(2, zxid);
        self.follows.groups.len() == 1
    }
}

#[test]
fn a_follower_does_not_join_one_that_was_removed_after_the_same_transaction() {
    let mut pair = Pair::new();
    pair.deliver(1, 2);
    pair.follows.remove(1, &mut pair.link, &mut pair.routes);
    pair.deliver(2, 2);
    // `group_of` maps each follower to its group, so follower 2 is still in its own.
    assert_eq!(pair.follows.group_of, SlabMap::from([(2, 2)]));
}

/// If it joined the group of the first follower, the second would miss the changes up to that
/// group's new snapshot. The successor is the watch that replaces the one that has ended.
#[test]
fn a_watch_that_has_ended_is_not_shared_until_its_successor_has_caught_up() {
    let mut pair = Pair::new();
    pair.deliver(1, 2);
    pair.follows.watch_ended(1, &mut pair.link, &mut pair.routes);
    pair.deliver(2, 2);
    assert_eq!(pair.follows.groups.len(), 2);
    pair.load(1, 3);
    assert!(!pair.merges_at(4));
    pair.follows.set_in_sync(1);
    assert!(pair.merges_at(5));
}

#[test]
fn a_watch_is_shared_only_after_its_reload() {
    let mut pair = Pair::new();
    // The group has asked for a new snapshot, which has not arrived yet.
    pair.follows.reload(2, &mut pair.link, &mut pair.routes);
    assert!(!pair.merges_at(2));
    pair.load(2, 2);
    assert!(pair.merges_at(3));
}

/// Only the watch that has run since the older snapshot reports the deletion of a znode that was
/// hidden between the two.
#[test]
fn merged_followers_keep_the_watch_with_the_older_snapshot() {
    for (reloaded, kept) in [(1, 2), (2, 1)] {
        let mut pair = Pair::new();
        pair.load(reloaded, 2);
        assert!(pair.merges_at(3));
        assert!(pair.follows.groups.keys().eq([&kept]));
    }
}

#[test]
fn a_follower_whose_load_has_failed_tries_again_at_the_next_tick() {
    let mut pair = Pair::new();
    pair.follows.load_failed(1, crate::core::request::RequestError::NoLeader.into());
    assert!(pair.follows.waits_for_a_tick());
    pair.follows.tick(&mut pair.link, &mut pair.routes);
    // A retry begins with a barrier, unless there is no leader to complete one. Either counts.
    let awaits_barrier = pair.follows.barriers.values().any(|ids| ids.contains(&1));
    assert!(awaits_barrier || pair.follows.groups[&1].watch.is_some());
}
