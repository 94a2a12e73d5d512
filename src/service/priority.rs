//! The priority of a transaction or an update that keeps losing (docs/design/recipes.md,
//! "Updates and transactions").
//!
//! Such a call holds a lock of `update_queue.rs`. The data of its claim announces how long it
//! needs, and where others must not write meanwhile. This file has the side of those others.
//!
//! From its third conflict on, a transaction queues for the smallest subtree that has all its
//! reads, and its claim names their parents. Before an attempt writes below one of those, it waits
//! for that holder. It does not join the queue.

use std::{collections::BTreeSet, str, time::Duration};

use super::{inner::Inner, update_queue::OVERRUN_TIMEOUT_MIN};
use crate::{
    base::{
        collections::CollectOrdered,
        op::{Child, List, Page},
        path::Path,
        time::doubled,
    },
    client::{Client, Completion, Error},
    core::{recipes::layout::sequence, request::Consistency},
};

/// The parts of a locked subtree in which its holder has priority, as the checksums of their roots.
/// An empty scope is the whole subtree.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Scope(BTreeSet<String>);

/// The locks in the cluster that have contenders. A stale one only costs a conflict or a wait.
pub(super) struct BusyQueues(Vec<Child>);

/// The holder of a lock in the cluster, as a waiting call has seen it.
#[derive(Default)]
pub(super) struct Holder {
    name: String,
    /// The time at which a listing first showed it, from which its announced time counts.
    seen_at: Duration,
    scope: Scope,
}

impl Scope {
    /// Adds the znode at `path` with its siblings, so that the calls on one table have one scope.
    pub(super) fn add(&mut self, path: &Path) {
        let parent = path.parent().filter(|parent| !parent.is_root());
        // The root stands for all further parts.
        let part =
            if self.0.len() < PARTS_MAX { parent.as_ref().unwrap_or(path).as_str() } else { "/" };
        self.0.insert(queue_name(part));
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        self.0.is_empty() || (!other.0.is_empty() && self.0.is_superset(&other.0))
    }

    /// Returns the data of a claim that needs `time`: its milliseconds, and then the checksums.
    pub(super) fn announce(&self, time: Duration) -> String {
        self.0.iter().fold(time.as_millis().to_string(), |text, part| text + " " + part)
    }

    /// Reads the data of a claim. An invalid time stands for `OVERRUN_TIMEOUT_MIN`.
    fn announced(data: Option<&[u8]>) -> (Duration, Self) {
        let mut words = data.and_then(|data| str::from_utf8(data).ok()).unwrap_or("").split(' ');
        let millis = words.next().and_then(|word| word.parse().ok());
        let time = millis.map_or(OVERRUN_TIMEOUT_MIN, Duration::from_millis).min(ANNOUNCED_MAX);
        (time, Self(words.take(PARTS_MAX + 1).map(str::to_owned).collect_set()))
    }

    /// Returns whether a write is in the scope. `touched` has its paths with their ancestors.
    pub(super) fn is_touched(&self, touched: &BTreeSet<&str>) -> bool {
        self.0.is_empty() || touched.iter().any(|path| self.0.contains(&queue_name(path)))
    }
}

impl BusyQueues {
    pub(super) fn read(client: &Client) -> Completion<Page> {
        let parent = Path::new(CLUSTER_QUEUES).expect("it is valid");
        client.list(List::of(parent).with_stat(), Consistency::Local)
    }

    /// Takes the result of [`read`](Self::read). A failure counts as no contenders.
    pub(super) fn new(listing: Result<Page, Error>) -> Self {
        let mut queues = listing.map(|page| page.children).unwrap_or_default();
        queues.retain(|queue| queue.stat.is_some_and(|stat| stat.children > 0));
        Self(queues)
    }

    /// Returns the lock of the subtree at `root`, if it has contenders.
    pub(super) fn queue_of(&self, root: &str) -> Option<Path> {
        if self.0.is_empty() {
            return None;
        }
        let name = queue_name(root);
        self.0.binary_search_by(|queue| queue.name.cmp(&name)).ok()?;
        cluster_queue(&name)
    }
}

impl Holder {
    /// Makes a [look](Self::look) with a local read. A failure counts as no holder.
    async fn persists(&mut self, client: &Client, queue: &Path) -> bool {
        let listing = client.list(List::of(queue.clone()).with_data(), Consistency::Local).await;
        let Ok(page) = listing else { return false };
        self.look(client, queue, page.children).await == Ok(true)
    }

    /// Finds the holder among the `children` of `queue`, and deletes its znode if it has taken
    /// longer than it has announced. Returns whether it is the same as before, and still holds.
    pub(super) async fn look(
        &mut self,
        client: &Client,
        queue: &Path,
        children: Vec<Child>,
    ) -> Result<bool, Error> {
        // The holder is the child with the lowest sequence number.
        let contenders = children.into_iter().filter(|child| sequence(&child.name).is_some());
        let Some(first) = contenders.min_by_key(|child| sequence(&child.name)) else {
            return Ok(false);
        };
        let (time, scope) = Scope::announced(first.data.as_deref());
        if first.name != self.name {
            let is_first_look = self.name.is_empty();
            *self = Self { name: first.name, seen_at: client.now(), scope };
            return Ok(is_first_look);
        }
        if client.now() < self.seen_at + time {
            return Ok(true);
        }
        // This is safe, because the holder's write is conditional with or without the lock.
        match client.delete(&queue.join(&self.name)?, None).await {
            Err(error) if !error.is_no_node() => Err(error),
            Ok(_) | Err(_) => Ok(false),
        }
    }
}

/// Waits until the call that now has priority in the subtree at `root` is done, unless `touched` is
/// outside its scope. Calls `on_look` from time to time. Returns whether it has waited.
///
/// The caller does not join the queue. If it did, one long transaction could make all writers of a
/// subtree line up, and under load that line would never end.
pub(super) async fn yield_at(
    service: &Inner,
    root: &str,
    busy: &BusyQueues,
    touched: &BTreeSet<&str>,
    on_look: impl Fn(),
) -> bool {
    let client = &service.client;
    // The service's own calls have priority even if an ACL denies them the lock.
    let own_call =
        || service.updates.with(root, |queue| queue.lock().priority(touched, client.now()))?;
    let first_call = own_call();
    let queue = busy.queue_of(root);
    let mut holder = Holder::default();
    let mut looks = 0;
    loop {
        let has_priority = match (first_call, &queue) {
            (Some(_), _) => own_call() == first_call && !client.is_stopped(),
            (None, Some(queue)) => {
                holder.persists(client, queue).await && holder.scope.is_touched(touched)
            }
            (None, None) => false,
        };
        if !has_priority {
            return looks > 0;
        }
        on_look();
        client.sleep(LOOK_DELAY_MAX.min(doubled(LOOK_DELAY_MIN, looks))).await;
        looks += 1;
    }
}

/// Returns the name of the lock of a subtree. Roots with the same checksum share one, which costs
/// only time.
pub(super) fn queue_name(root: &str) -> String {
    format!("{:08x}", crc32c::crc32c(root.as_bytes()))
}

pub(super) fn cluster_queue(name: &str) -> Option<Path> {
    Path::new(&format!("{CLUSTER_QUEUES}/{name}")).ok()
}

/// The parent of the queues in the cluster. They are not beside the values, where they would appear
/// in the application's listings and followed trees.
const CLUSTER_QUEUES: &str = "/quorate-updates";
/// The longest time that a holder can announce. Any client can write the data, and must not be able
/// to block the queue for good.
const ANNOUNCED_MAX: Duration = Duration::from_secs(60);
/// The delay after the first look of a call that yields. Most holders need only a few writes.
const LOOK_DELAY_MIN: Duration = Duration::from_millis(2);
const LOOK_DELAY_MAX: Duration = Duration::from_millis(32);
/// The most parts that a scope names.
const PARTS_MAX: usize = 256;
