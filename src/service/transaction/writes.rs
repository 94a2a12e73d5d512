//! The writes of a transaction, and their effect on its later reads.

use std::iter::successors;

use bytes::Bytes;

use crate::base::{collections::SlabMap, op::Op, path::Path};

#[derive(Default)]
pub(super) struct Writes {
    /// The order matters, because a put creates parents, and a deletion needs a childless znode.
    ops: Vec<Op>,
    effects: SlabMap<Path, Effect>,
}

/// The result of the writes so far for one znode.
#[derive(Clone)]
pub(super) enum Effect {
    None,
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

    pub(super) fn effect_on(&self, path: &Path) -> Effect {
        self.effects.get(path).cloned().unwrap_or(Effect::None)
    }

    /// Returns the effects on the children of `parent`, by name.
    pub(super) fn effects_below(&self, parent: &Path) -> Vec<(String, Effect)> {
        let effects = self.effects.iter();
        let children = effects.filter(|(path, _)| path.parent().as_ref() == Some(parent));
        children.map(|(path, effect)| (path.name().to_owned(), effect.clone())).collect()
    }

    pub(super) fn into_ops(self) -> Vec<Op> {
        self.ops
    }
}

impl Effect {
    /// Returns whether the value still depends on the stored one.
    pub(super) fn keeps_value(&self) -> bool {
        matches!(self, Self::None | Self::Parent)
    }

    /// Returns the value after the writes, given the `stored` one.
    pub(super) fn apply(self, stored: Option<Bytes>) -> Option<Bytes> {
        match self {
            Self::None => stored,
            Self::Put { data, .. } => Some(data),
            Self::Deleted => None,
            Self::Parent => Some(stored.unwrap_or_default()),
            Self::NewParent => Some(Bytes::new()),
        }
    }
}
