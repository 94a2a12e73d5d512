//! The writes of a transaction, and their effect on its later reads.

use std::{collections::BTreeMap, iter::successors};

use bytes::Bytes;

use crate::{op::Op, path::Path};

#[derive(Default)]
pub(super) struct Writes {
    /// The order matters, because a put creates parents, and a deletion needs a childless znode.
    ops: Vec<Op>,
    effects: BTreeMap<Path, Effect>,
}

/// The result of the writes so far for one znode.
enum Effect {
    /// The operation at `index` is its last put.
    Put {
        index: usize,
        data: Bytes,
    },
    Deleted,
    /// It is above a put, and so is created without data unless it exists.
    Parent,
    /// It was deleted, and has then become the parent of a put.
    NewParent,
}

impl Writes {
    pub(super) fn put(&mut self, path: Path, data: Bytes) {
        for parent in successors(path.parent(), Path::parent) {
            match self.effects.get(&parent) {
                None => self.effects.insert(parent, Effect::Parent),
                Some(Effect::Deleted) => self.effects.insert(parent, Effect::NewParent),
                Some(_) => break,
            };
        }
        let op = Op::Put { path: path.clone(), data: data.clone() };
        // A loop that rewrites one value must not exhaust the size of a transaction.
        let index = if let Some(&Effect::Put { index, .. }) = self.effects.get(&path) {
            self.ops[index] = op;
            index
        } else {
            self.ops.push(op);
            self.ops.len() - 1
        };
        self.effects.insert(path, Effect::Put { index, data });
    }

    pub(super) fn delete(&mut self, path: Path) {
        self.ops.push(Op::DeleteIfPresent { path: path.clone() });
        self.effects.insert(path, Effect::Deleted);
    }

    /// Returns whether the value at `path` no longer depends on the stored one.
    pub(super) fn replaces(&self, path: &Path) -> bool {
        !matches!(self.effects.get(path), None | Some(Effect::Parent))
    }

    /// Returns the value at `path` after the writes, given the `stored` one.
    pub(super) fn apply(&self, path: &Path, stored: Option<Bytes>) -> Option<Bytes> {
        match self.effects.get(path) {
            None => stored,
            Some(Effect::Put { data, .. }) => Some(data.clone()),
            Some(Effect::Deleted) => None,
            Some(Effect::Parent) => Some(stored.unwrap_or_default()),
            Some(Effect::NewParent) => Some(Bytes::new()),
        }
    }

    pub(super) fn apply_to_children(&self, parent: &Path, children: &mut BTreeMap<String, Bytes>) {
        for path in self.effects.keys().filter(|path| path.parent().as_ref() == Some(parent)) {
            if let Some(data) = self.apply(path, children.remove(path.name())) {
                children.insert(path.name().to_owned(), data);
            }
        }
    }

    pub(super) fn into_ops(self) -> Vec<Op> {
        self.ops
    }
}
