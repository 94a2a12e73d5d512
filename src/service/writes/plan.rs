//! The transactions that carry out one write.

use bytes::Bytes;

use super::Creation;
use crate::{
    base::{
        id::Zxid,
        mutant::Mutant,
        op::{Check, CreateMode, Field, Guard, Relation, Txn},
        path::Path,
    },
    client::{Error, Written},
};

/// The next step of a write.
#[derive(Debug)]
pub(in crate::service) enum WritePlan {
    /// A transaction that is sent as it is.
    Txn(Txn),
    /// Creates an ephemeral znode and its missing parents, one at a time.
    Create(Creation),
}

impl WritePlan {
    /// Returns the plan that creates an ephemeral znode. Its missing parents become persistent.
    pub(in crate::service) fn create_ephemeral(path: Path, data: Bytes) -> Self {
        Self::Create(Creation::new(path, data, CreateMode::Ephemeral, CreateMode::Persistent))
    }

    /// Returns the transaction of this step.
    pub(super) fn txn(&self) -> Txn {
        match self {
            Self::Txn(txn) => txn.clone(),
            Self::Create(creation) => Txn::new(creation.op()),
        }
    }

    /// Returns whether another step may follow after this one is applied. A write that was sent
    /// behind it would overtake that step.
    pub(super) fn is_multi_step(&self) -> bool {
        matches!(self, Self::Create(_))
    }

    /// Moves to the step that follows `result`. Returns `false` if there is none.
    pub(super) fn advance(&mut self, result: &Result<Written, Error>) -> bool {
        match self {
            Self::Txn(_) => false,
            Self::Create(creation) => creation.advance(result),
        }
    }
}

/// Returns a guard that holds if the znode was last written at `mzxid`, or is absent for `None`.
/// Unlike the version, the mzxid also differs after a delete and a create.
pub(in crate::service) fn unchanged(path: &Path, mzxid: Option<Zxid>) -> Guard {
    let check = match mzxid {
        Some(_) if Mutant::UpdateUnguarded.active() => Check::Exists(true),
        Some(to) => Check::Compare { field: Field::Mzxid, is: Relation::Equal, to: to.as_u64() },
        None => Check::Exists(false),
    };
    Guard { path: path.clone(), check }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::op::OpError, core::request::RequestError};

    #[test]
    fn the_creation_of_an_ephemeral_znode_does_not_overwrite_an_existing_one() {
        let path: Path = "/value".parse().unwrap();
        let mut plan = WritePlan::create_ephemeral(path.clone(), Bytes::new());
        assert!(!plan.advance(&Err(RequestError::Op(OpError::NodeExists { path }).into())));
    }
}
