//! The writes that make a znode persistent (docs/design/tree.md, "What was written stays").
//!
//! Recipes mark their own sets (`has_sets_of_recipe`), such as that of a semaphore's limit, so that
//! unused paths still go.
//!
//! The history knows a change of the lifetime only as part of a change of the data. That change has
//! the znode's previous state, so undoing it restores the lifetime. An ACL or a quota that makes a
//! container persistent therefore also writes its data again, which watches see. The snapshot
//! decoder rejects a history with any other change of a lifetime.

use super::Run;
use crate::{
    base::{
        op::{Identities, Outcome, Stat},
        path::Path,
    },
    core::namespace::znode::DataWrite,
};

impl Run<'_> {
    /// Returns the kind of write that this transaction's sets make.
    pub(super) fn write_of_set(&self) -> DataWrite {
        if self.is_lasting {
            DataWrite::Lasting
        } else if self.at.rules.keeps_written_containers && !self.has_sets_of_recipe {
            DataWrite::SetAndKeep
        } else {
            DataWrite::Set
        }
    }

    /// Makes a transient container persistent, after its ACL or quota was set. Returns its new
    /// stat, or `None` for any other znode.
    ///
    /// The znode's data is written again, because the history and the watches know a change of the
    /// lifetime only as a part of such a write.
    pub(super) fn keep_container(&mut self, path: &Path) -> Option<Stat> {
        let znode = self.state.tree.get(path.as_str())?;
        if !self.at.rules.keeps_written_containers || !znode.is_transient() {
            return None;
        }
        let value = znode.value.clone();
        let write = (DataWrite::SetAndKeep, None);
        let who = Identities::superuser();
        let set = self.state.tree.set(path.clone(), value.payload(), write, &who, self.at);
        match self.record_write(set.expect("no ACL or quota refuses a superuser the same data")) {
            Outcome::Set { stat } => Some(stat),
            _ => None,
        }
    }
}
