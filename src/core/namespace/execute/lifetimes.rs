//! The writes that make a znode persistent (docs/design/tree.md, "What was written stays").
//!
//! Recipes mark their own sets (`has_sets_of_recipe`), such as that of a semaphore's limit, so that
//! unused paths still go. A remote client of 0.9 marks nothing, so all its sets count as those of
//! recipes.
//!
//! The history knows a change of the lifetime only as part of a change of the data. That change has
//! the znode's previous state, so undoing it restores the lifetime. An ACL or a quota that makes a
//! container persistent therefore also writes its data again, which watches see. The snapshot
//! decoder rejects a history with any other change of a lifetime.

use super::Run;
use crate::{
    base::{
        op::{Identities, OpError, Outcome, Rights, Stat},
        path::Path,
    },
    core::namespace::znode::DataWrite,
};

impl Run<'_> {
    /// Returns the kind of write that a set makes at `path`.
    pub(super) fn write_of_set(&self, path: &Path) -> Result<DataWrite, OpError> {
        if let Some(write) = self.lasting_write(path)? {
            return Ok(write);
        }
        let keeps_container = !self.has_sets_of_recipe && self.must_keep_container(path);
        Ok(if keeps_container { DataWrite::Persistent } else { DataWrite::Set })
    }

    /// Returns the kind of write for a value that must last, or `None` if the transaction does not
    /// ask for that. Fails if the znode ends with a lease.
    pub(super) fn lasting_write(&self, path: &Path) -> Result<Option<DataWrite>, OpError> {
        if !self.is_lasting {
            return Ok(None);
        }
        match self.state.tree.get(path.as_str()) {
            Some(znode) if znode.owner.is_some() => {
                znode.require(path.as_str(), &self.actor.who, Rights::WRITE)?;
                Err(OpError::Ephemeral { path: path.clone() })
            }
            _ => Ok(Some(DataWrite::Persistent)),
        }
    }

    /// Makes a transient container persistent, after its ACL or quota was set. Returns its new
    /// stat, or `None` for any other znode.
    ///
    /// The znode's data is written again, because the history and the watches know a change of the
    /// lifetime only as a part of such a write.
    pub(super) fn keep_container(&mut self, path: &Path) -> Option<Stat> {
        if !self.must_keep_container(path) {
            return None;
        }
        let value = self.state.tree.get(path.as_str())?.value.clone();
        let write = (DataWrite::Persistent, None);
        let who = Identities::superuser();
        let set = self.state.tree.set(path.clone(), value.payload(), write, &who, self.at);
        match self.record_write(set.expect("no ACL or quota refuses a superuser the same data")) {
            Outcome::Set { stat } => Some(stat),
            _ => None,
        }
    }

    fn must_keep_container(&self, path: &Path) -> bool {
        self.at.rules.keeps_written_containers
            && self.state.tree.get(path.as_str()).is_some_and(|znode| znode.is_transient())
    }
}
