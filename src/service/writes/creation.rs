//! The steps that create a znode together with its missing parents.
//!
//! The search for the first missing parent starts at the bottom, so it needs no permission on
//! ancestors that exist.
//!
//! Each `NoNode` moves one level up, and each success moves one level down again.

use bytes::Bytes;

use crate::{
    base::{
        op::{CreateMode, Op, OpError},
        path::Path,
    },
    client::{Error, Written},
};

/// The progress of creating a znode and its parents.
#[derive(Debug)]
pub(in crate::service) struct Creation {
    path: Path,
    data: Bytes,
    /// The mode of the znode itself.
    mode: CreateMode,
    parent_mode: CreateMode,
    /// The parents that remain to be created, deepest first. The next step creates the last one, or
    /// the znode itself if there is none.
    missing: Vec<Path>,
}

impl Creation {
    pub(in crate::service) fn new(
        path: Path,
        data: Bytes,
        mode: CreateMode,
        parent_mode: CreateMode,
    ) -> Self {
        Self { path, data, mode, parent_mode, missing: Vec::new() }
    }

    /// Returns the operation of the next step.
    pub(in crate::service) fn op(&self) -> Op {
        let (path, data, mode) = match self.missing.last() {
            Some(parent) => (parent, Bytes::new(), self.parent_mode),
            None => (&self.path, self.data.clone(), self.mode),
        };
        Op::Create { path: path.clone().into(), data, mode, acl: None }
    }

    /// Moves to the step that follows `result`. Returns `false` if `result` is final: it is the
    /// result for the znode itself, or an error that creating a parent cannot remedy.
    pub(in crate::service) fn advance(&mut self, result: &Result<Written, Error>) -> bool {
        match result.as_ref().map_err(Error::op_cause) {
            // It does not matter whether another client has created a parent first. If no parent
            // was missing, this is the result for the znode itself.
            Ok(_) | Err(Some(OpError::NodeExists { .. })) => self.missing.pop().is_some(),
            Err(Some(OpError::NoNode { .. })) => {
                let refused = self.missing.last().unwrap_or(&self.path);
                let Some(parent) = refused.parent() else { return false };
                self.missing.push(parent);
                true
            }
            Err(_) => false,
        }
    }
}
