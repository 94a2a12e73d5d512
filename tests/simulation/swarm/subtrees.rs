//! A workload on subtrees: one with a quota, which all processes fill, and others that are deleted
//! recursively while a session owns a znode in them.
//!
//! The usage that the cluster counts for the quota must equal the real one, and stay within the
//! limits. A deleted subtree is created again with a persistent znode in place of the ephemeral
//! one. That znode must outlive the session, which shows that the deletion has removed it from the
//! session's znodes.

use std::time::Duration;

use crate::{
    base::{
        id::Zxid,
        op::{CreateMode, List, Op, Quota, Txn},
        path::Path,
    },
    client::{Client, Completion, Session, Written},
    core::namespace::View,
    sim::Instance,
};

use super::{expiry::Lifetime, journal::Journal};

/// One member's state in this workload.
#[derive(Debug, Default)]
pub(super) struct Subtrees {
    /// The number of subtrees so far, which makes their names unique.
    number: u64,
    subtree: Option<Subtree>,
    /// The pending request that sets the quota.
    bounding: Option<Completion<Written>>,
    /// Whether this process has set the quota. It does not fill the subtree before that.
    bounded: bool,
    /// The pending writes under the quota.
    filling: Vec<Completion<Written>>,
}

/// A subtree that is created, deleted and created again, each step after the previous response.
#[derive(Debug)]
struct Subtree {
    path: Path,
    step: Step,
    write: Completion<Written>,
}

/// The write that is pending: the creation with an ephemeral child, the recursive deletion, or the
/// creation with a persistent child.
#[derive(Clone, Copy, Debug)]
enum Step {
    Owned,
    Deleted,
    Remade,
}

impl Subtrees {
    /// Starts a new subtree, sets the quota, or writes under the quota.
    pub(super) fn submit(&mut self, session: Option<&Session>, at: &mut Instance<'_>) {
        match (at.rng.below(4), session) {
            (0, Some(session)) if self.subtree.is_none() => {
                self.number += 1;
                let path = format!("/grove-{}.{}.{}", at.node, at.life, self.number);
                let path: Path = path.parse().expect("valid");
                let write = session.txn(planted(&path, CreateMode::Ephemeral));
                self.subtree = Some(Subtree { path, step: Step::Owned, write });
            }
            _ if !self.bounded => {
                let quota = Quota {
                    nodes_hard: Some(1 + CHILDREN_MAX),
                    bytes_hard: Some(BYTES_MAX),
                    ..Quota::default()
                };
                let pen = QUOTA_ROOT.parse().expect("valid");
                self.bounding.get_or_insert_with(|| at.client.set_quota(&pen, Some(quota)));
            }
            _ if self.filling.len() < IN_FLIGHT_MAX => self.filling.push(fill(at)),
            _ => {}
        }
    }

    pub(super) fn poll(&mut self, journal: &mut Journal, client: &Client) {
        if let Some(answer) = self.bounding.as_mut().and_then(Completion::try_take) {
            self.bounding = None;
            self.bounded = answer.is_ok();
        }
        self.filling.retain_mut(|write| write.try_take().is_none());
        let Some(mut subtree) = self.subtree.take() else {
            return;
        };
        let written = match subtree.write.try_take() {
            None => {
                self.subtree = Some(subtree);
                return;
            }
            // After an error the state of the subtree is unknown, so it is abandoned.
            Some(Err(_)) => return,
            Some(Ok(written)) => written,
        };
        (subtree.step, subtree.write) = match subtree.step {
            Step::Owned => (Step::Deleted, client.delete_tree(&subtree.path)),
            Step::Deleted => {
                (Step::Remade, client.txn(planted(&subtree.path, CreateMode::Persistent)))
            }
            // The child is persistent, so it must stay whatever happens to the session.
            Step::Remade => return journal.lifetimes.push(stays(&subtree.path, written.zxid)),
        };
        self.subtree = Some(subtree);
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.subtree.is_some() || self.bounding.is_some() || !self.filling.is_empty()
    }
}

/// Returns a transaction that creates a znode, and a child with `mode`.
fn planted(path: &Path, mode: CreateMode) -> Txn {
    let create = |path: &Path, mode| Op::Create {
        path: path.clone().into(),
        data: "".into(),
        mode,
        acl: None,
    };
    Txn::all([create(path, CreateMode::Persistent), create(&tree_of(path), mode)])
}

/// Returns the path of the only child of `subtree`.
fn tree_of(subtree: &Path) -> Path {
    format!("{subtree}/tree").parse().expect("valid")
}

/// Returns the expectation, for the check of lifetimes, that the child of `subtree` never
/// disappears after the transaction `made`. `until` and `promised` are the earliest times at which
/// it may expire. `due` is set by the check, and `again` would rewrite the child before its expiry.
fn stays(subtree: &Path, made: Zxid) -> Lifetime {
    let path = tree_of(subtree);
    Lifetime {
        path,
        until: FOR_EVER,
        promised: FOR_EVER,
        ttl: FOR_EVER,
        made,
        due: None,
        again: false,
    }
}

/// Creates, deletes or rewrites a child. There are twice as many names as the quota has room for,
/// and one value can nearly fill it, so both limits are reached.
fn fill(at: &mut Instance<'_>) -> Completion<Written> {
    let child = format!("{QUOTA_ROOT}/{}", at.rng.below(2 * CHILDREN_MAX));
    let child: Path = child.parse().expect("valid");
    let data = "x".repeat(at.rng.below(BYTES_MAX) as usize);
    match at.rng.below(5) {
        0 => at.client.delete(&child, None),
        1 => at.client.set(&child, data, None),
        _ => at.client.create(&child, data, CreateMode::Persistent),
    }
}

/// Checks that the usage of the subtree is counted correctly, and is within its quota.
pub(super) fn check(view: &View) -> Result<(), String> {
    let pen: Path = QUOTA_ROOT.parse().expect("valid");
    let Ok(Some((quota, usage))) = view.quota(&pen) else {
        return Ok(());
    };
    let own = view.read(&pen).map_or(0, |(data, _)| data.len());
    let page = view.list(&List::of(pen).with_data());
    let children = page.map(|page| page.children).unwrap_or_default();
    let data = children.iter().filter_map(|child| child.data.as_ref()).map(|data| data.len());
    let nodes = 1 + children.len() as u64;
    let bytes = (own + data.sum::<usize>()) as u64;
    if (usage.nodes, usage.bytes) != (nodes, bytes) {
        return Err(format!(
            "{QUOTA_ROOT} has {nodes} znodes and {bytes} bytes, but counts {usage:?}"
        ));
    }
    if quota.nodes_hard.is_some_and(|max| nodes > max)
        || quota.bytes_hard.is_some_and(|max| bytes > max)
    {
        return Err(format!("{QUOTA_ROOT} has {nodes} znodes and {bytes} bytes, with {quota:?}"));
    }
    Ok(())
}

/// The znode with the quota.
pub(super) const QUOTA_ROOT: &str = "/pen";
/// The quota on znodes, without the root of the subtree.
const CHILDREN_MAX: u64 = 5;
/// The quota on the data of the whole subtree.
const BYTES_MAX: u64 = 40;
/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(1 << 30);
/// The limit on the pending writes under the quota, for each process.
const IN_FLIGHT_MAX: usize = 2;
