//! The changes that a large transaction has pushed out of the history, which a member keeps for a
//! short time for its watches (docs/design/watches.md, "Large transactions").
//!
//! These changes are not replicated, and are not part of any snapshot.
//!
//! Invariants:
//! - They are whole transactions in order, and end at the floor of the history.
//! - Together with the history, they exceed its limits by at most the largest recent transaction.
//!   The steps of a large deletion count as one.
//!
//! If there are several large transactions within one request timeout, the limits grow only by the
//! size of the largest, which bounds the memory. Snapshots leave these changes out, so that the
//! data of a large deletion does not go on taking disk space there.

use std::collections::VecDeque;

use super::{Change, Frozen, Namespace, history::History};
use crate::base::{config::Parameters, id::Zxid, mutant::Mutant, op::EventKind};

/// The changes that precede the history, oldest first.
#[derive(Default)]
pub(super) struct Overflow {
    changes: VecDeque<Change>,
    /// The total size of `changes`.
    bytes: u64,
    /// The latest zxid before `changes`, if there are any.
    floor: Zxid,
    /// Each recent tick in which large transactions were applied, with the size of the largest.
    recent: VecDeque<(u64, Size)>,
    /// The amount by which the kept changes may exceed the limits of the history. It is the largest
    /// size in `recent`.
    allowance: Size,
    /// The node's tick at the last call of `expire_overflow`.
    tick: u64,
    /// The steps so far of the latest large deletion.
    deletion: Size,
    /// The number of znodes that the last of those steps has left.
    nodes_after_deletion: u64,
}

/// The size of a transaction, in the two units by which the history is limited.
#[derive(Clone, Copy, Default)]
struct Size {
    changes: u64,
    bytes: u64,
}

impl Namespace {
    /// Returns the oldest zxid from which a watch can resume on this member.
    pub(crate) fn watch_floor(&self) -> Zxid {
        if self.overflow.changes.is_empty() { self.history_floor() } else { self.overflow.floor }
    }

    /// Returns the changes after `zxid` in order, or `None` if it is below the
    /// [floor](Self::watch_floor).
    pub(crate) fn changes_after(&self, zxid: Zxid) -> Option<impl Iterator<Item = &Change>> {
        if zxid < self.watch_floor() && !Mutant::WatchGap.active() {
            return None;
        }
        let older = &self.overflow.changes;
        let older = older.range(older.partition_point(|change| change.zxid <= zxid)..);
        Some(older.chain(self.history_after(zxid.max(self.history_floor())).ok()?))
    }

    /// Ends the allowance of the transactions that are `kept_ticks` old at `tick`. Returns the
    /// changes that are no longer kept, if there are any. Dropping them can be slow.
    pub(crate) fn expire_overflow(&mut self, tick: u64, kept_ticks: u64) -> Option<Vec<Change>> {
        let overflow = &mut self.overflow;
        overflow.tick = tick;
        overflow.recent.retain(|(applied_at, _)| tick.saturating_sub(*applied_at) < kept_ticks);
        let sizes = overflow.recent.iter().map(|(_, size)| *size);
        overflow.allowance = sizes.fold(Size::default(), Size::max);
        let mut dropped = Vec::new();
        overflow.trim(&self.state.history, &self.state.parameters, |change| dropped.push(change));
        if dropped.is_empty() { None } else { Some(dropped) }
    }

    /// Moves the current command's changes to the history, and trims the history to its limits.
    /// After a large transaction, the trimmed changes move to the overflow.
    pub(super) fn keep_changes(&mut self) {
        let Frozen { history, parameters, tree, .. } = &mut self.state;
        let overflow = &mut self.overflow;
        let changes = self.changes.len() as u64;
        let is_deletion_step = changes >= STEP_NODES_MIN
            && self.changes.iter().all(|change| change.kind == Some(EventKind::Deleted));
        let bytes_before = history.bytes();
        for change in self.changes.drain(..) {
            history.push(change);
        }
        let size = Size { changes, bytes: history.bytes() - bytes_before };
        if is_deletion_step {
            overflow.allow_step(size, tree.len() as u64);
        }
        let is_large = size.changes > parameters.history_count_max / 2
            || size.bytes > parameters.history_bytes_max / 2;
        if is_large {
            overflow.allow(size);
        }
        if overflow.recent.is_empty() {
            debug_assert!(overflow.changes.is_empty(), "nothing is kept without an allowance");
            return history.trim(parameters, drop);
        }
        if overflow.changes.is_empty() {
            overflow.floor = history.floor();
        }
        history.trim(parameters, |change| {
            overflow.bytes += change.size_bytes();
            overflow.changes.push_back(change);
        });
        overflow.trim(history, parameters, drop);
    }
}

impl Overflow {
    /// Records a large transaction of the current tick, and raises the allowance to its size.
    fn allow(&mut self, size: Size) {
        self.allowance = self.allowance.max(size);
        match self.recent.back_mut() {
            Some((tick, largest)) if *tick == self.tick => *largest = largest.max(size),
            _ => self.recent.push_back((self.tick, size)),
        }
    }

    /// Records a step of a deletion that has left `nodes` znodes. Steps can come faster than a
    /// watch returns its credit, so their sizes add up. They hold values that the tree has just
    /// freed, unless it has grown again in between, which starts a new deletion.
    fn allow_step(&mut self, step: Size, nodes: u64) {
        let growth = (nodes + step.changes).saturating_sub(self.nodes_after_deletion);
        if self.recent.is_empty() || growth > step.changes / 2 {
            self.deletion = Size::default();
        }
        self.nodes_after_deletion = nodes;
        if self.deletion.changes < DELETION_NODES_MAX {
            self.deletion.changes += step.changes;
            self.deletion.bytes += step.bytes;
        }
        self.allow(self.deletion);
    }

    /// Removes the oldest transactions until the rest is within the allowance.
    fn trim(&mut self, history: &History, limits: &Parameters, mut trimmed: impl FnMut(Change)) {
        while let Some(oldest) = self.changes.front() {
            let changes = (self.changes.len() + history.len()) as u64;
            // Without a recent large transaction there is no allowance, and nothing is kept.
            let fits = !self.recent.is_empty()
                && changes <= limits.history_count_max + self.allowance.changes
                && self.bytes + history.bytes() <= limits.history_bytes_max + self.allowance.bytes;
            // A change at the floor belongs to a transaction that is already partly removed.
            if fits && oldest.zxid > self.floor {
                return;
            }
            self.floor = oldest.zxid;
            self.bytes -= oldest.size_bytes();
            if let Some(change) = self.changes.pop_front() {
                trimmed(change);
            }
        }
        // The overflow is empty, and large transactions are too rare to keep its capacity.
        self.changes.shrink_to_fit();
    }
}

impl Size {
    fn max(self, other: Self) -> Self {
        Self { changes: self.changes.max(other.changes), bytes: self.bytes.max(other.bytes) }
    }
}

/// The fewest deleted znodes for which a transaction counts as a step of a large deletion.
const STEP_NODES_MIN: u64 = 500;
/// The most changes that are kept for such a deletion. They take about 50 MiB beside their values.
const DELETION_NODES_MAX: u64 = 1 << 18;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            id::{NodeId, Origin},
            op::{ChildRange, Identities, Op, Txn},
            path::Path,
        },
        core::{command::Command, namespace::tests::parameters},
    };

    fn namespace() -> Namespace {
        let limits = Parameters {
            history_count_max: 1_200,
            history_bytes_max: 1 << 30,
            txn_ops_max: 500,
            nodes_max: 10_000,
            subtree_nodes_max: 500,
            payload_bytes_max: 1 << 20,
            ..parameters()
        };
        Namespace::new(limits)
    }

    fn write(namespace: &mut Namespace, txn: Txn) {
        let before = namespace.zxid();
        let origin = Origin { node: NodeId::new(1).unwrap(), boot_nonce: 1, counter: 1 };
        namespace.apply(Command::PlainTxn { origin, identities: Identities::none(), txn });
        namespace.drain_changes();
        assert!(namespace.zxid() > before);
    }

    fn create(namespace: &mut Namespace, batch: usize) {
        let path = |index| format!("/{batch}-{index}").parse().unwrap();
        let puts = (0..500).map(|index| Op::Put { path: path(index), data: "".into() });
        write(namespace, Txn::all(puts));
    }

    fn delete(namespace: &mut Namespace) {
        write(namespace, Op::DeleteRange(ChildRange::of(Path::root()).limit(500)).into());
    }

    #[test]
    fn a_watch_can_read_all_steps_of_a_deletion_for_a_while() {
        let mut namespace = namespace();
        // This leaves the tree large, and makes the bytes limit the history too.
        namespace.state.parameters.history_bytes_max = 150_000;
        (0..12).for_each(|batch| create(&mut namespace, batch));
        let start = namespace.zxid();
        (0..6).for_each(|_| delete(&mut namespace));
        namespace.expire_overflow(9, 10);
        assert_eq!(namespace.changes_after(start).map(Iterator::count), Some(3_000));
        namespace.expire_overflow(10, 10);
        assert!(namespace.changes_after(start).is_none());
    }

    #[test]
    fn deletions_between_which_the_tree_grows_again_do_not_add_up() {
        let mut namespace = namespace();
        for batch in 0..6 {
            create(&mut namespace, batch);
            delete(&mut namespace);
        }
        let kept = namespace.changes_after(namespace.watch_floor()).unwrap().count();
        assert_eq!(kept, 1_500);
    }
}
