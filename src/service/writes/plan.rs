//! The transactions that carry out one write.
//!
//! A cluster under older rules refuses newer operations with `NeedsRelease`. Under the 0.3 rules,
//! `put` and `delete` are one operation each. A cluster under earlier rules gets the older
//! operations, with which a `put` can take several steps. Likewise, `Service::create`, whose plan
//! is `PutIfAbsent`, is one transaction from the 0.5 rules on, and several before.
//!
//! An *unwritten container* is a znode that exists only as the parent of a lock or an election, and
//! has never been given data. For example, a lock at `/a/b` creates `/a` as such a container, and
//! `create` of `/a` still succeeds.

use bytes::Bytes;

use super::Creation;
use crate::{
    client::{Error, Written},
    id::Zxid,
    mutant::Mutant,
    op::{Check, CreateMode, Field, Guard, Op, OpError, Outcome, Relation, Txn},
    path::Path,
    request::SubmitError,
};

/// The next step of a write.
#[derive(Debug)]
pub(in crate::service) enum WritePlan {
    /// A transaction that is sent as it is.
    Txn(Txn),
    /// Sets the data, and creates the znode and its parents if they are missing.
    Put { path: Path, data: Bytes },
    /// Deletes the znode if it exists.
    Delete { path: Path },
    /// The first step of a `put` under the older rules. `Create` follows if the znode is missing.
    Set { path: Path, data: Bytes },
    /// Creates a znode and its missing parents. If a persistent one exists, its data is set.
    Create(Creation),
    /// Puts a value if there is no znode, or only an unwritten container. If there is a value, the
    /// result is a failed guard or [`Outcome::Exists`].
    PutIfAbsent { path: Path, data: Bytes },
    /// The first step of `PutIfAbsent` under older rules, which reads the znode's stat.
    Inspect { path: Path, data: Bytes },
    /// The step after `Inspect`, which puts the value unless the znode has changed since.
    PutIfUnchanged {
        path: Path,
        data: Bytes,
        /// The mzxid of the unwritten container that `Inspect` has found, or `None` if it found no
        /// znode.
        mzxid: Option<Zxid>,
    },
}

impl WritePlan {
    pub(in crate::service) fn create(path: Path, data: Bytes, mode: CreateMode) -> Self {
        // The last argument is the mode of the missing parents.
        Self::Create(Creation::new(path, data, mode, CreateMode::Persistent))
    }

    /// Returns the transaction of this step.
    pub(super) fn txn(&self) -> Txn {
        match self {
            Self::Txn(txn) => txn.clone(),
            Self::Put { path, data } => {
                Txn::new(Op::Put { path: path.clone(), data: data.clone() })
            }
            Self::Delete { path } => Txn::new(Op::DeleteIfPresent { path: path.clone() }),
            Self::Set { path, data } => {
                Txn::new(Op::Set { path: path.clone(), data: data.clone(), version: None })
            }
            Self::Create(creation) => Txn::new(creation.op()),
            Self::PutIfAbsent { path, data } => {
                let check = Check::AbsentOr(Box::new(Check::Unwritten));
                let put = Op::Put { path: path.clone(), data: data.clone() };
                Txn::new(put).guard(Guard { path: path.clone(), check })
            }
            Self::Inspect { path, .. } => Txn::new(Op::Exists { path: path.clone() }),
            Self::PutIfUnchanged { path, data, mzxid } => {
                let put = Op::Put { path: path.clone(), data: data.clone() };
                Txn::new(put).guard(unchanged(path, *mzxid))
            }
        }
    }

    /// Returns whether another step may follow after this one is applied. A write that was sent
    /// behind it would overtake that step.
    pub(super) fn is_multi_step(&self) -> bool {
        matches!(
            self,
            Self::Set { .. } | Self::Create(_) | Self::Inspect { .. } | Self::PutIfUnchanged { .. }
        )
    }

    /// Moves to the step that follows `result`. Returns `false` if there is none.
    pub(super) fn advance(&mut self, result: &Result<Written, Error>) -> bool {
        let error = result.as_ref().err();
        let is_unsupported = matches!(error, Some(Error::Submit(SubmitError::NeedsRelease { .. })));
        let is_missing = error.is_some_and(Error::is_no_node);
        let exists = matches!(error.and_then(Error::op_cause), Some(OpError::NodeExists { .. }));
        match self {
            Self::Put { path, data } if is_unsupported => {
                *self = Self::Set { path: path.clone(), data: data.clone() };
            }
            Self::Delete { path } if is_unsupported => {
                let delete = Op::Delete { path: path.clone(), version: None };
                let present = Guard { path: path.clone(), check: Check::Exists(true) };
                // With the empty second branch, the transaction succeeds if there is no znode.
                *self = Self::Txn(Txn::all([delete]).guard(present).or_else([]));
            }
            Self::Set { path, data } if is_missing => {
                *self = Self::create(path.clone(), data.clone(), CreateMode::Persistent);
            }
            Self::Create(creation) => {
                // The creation has steps of its own while parents are missing.
                if creation.advance(result) {
                    return true;
                }
                // The result is final, unless a persistent znode was found to exist. For an
                // ephemeral znode, the caller handles that error itself.
                if !exists || creation.mode != CreateMode::Persistent {
                    return false;
                }
                // Another client has created the znode since the `Set` step found it missing.
                *self = Self::Set { path: creation.path.clone(), data: creation.data.clone() };
            }
            Self::PutIfAbsent { path, data } if is_unsupported => {
                *self = Self::Inspect { path: path.clone(), data: data.clone() };
            }
            Self::Inspect { path, data } => {
                let Ok(Written { outcome: Outcome::Exists(stat), .. }) = result else {
                    return false;
                };
                // The znode has a value, so the result of this read is the result of the write.
                if stat.is_some_and(|stat| !stat.is_unwritten()) {
                    return false;
                }
                let mzxid = stat.map(|stat| stat.mzxid);
                *self = Self::PutIfUnchanged { path: path.clone(), data: data.clone(), mzxid };
            }
            // The znode has changed, so inspect it again. The failed guard may instead be the fence
            // that a job's term adds to each transaction. The inspection then fails too, which ends
            // the write.
            Self::PutIfUnchanged { path, data, .. }
                if error.and_then(Error::failed_guard).is_some() =>
            {
                *self = Self::Inspect { path: path.clone(), data: data.clone() };
            }
            _ => return false,
        }
        true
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
    use crate::{release::Release, request::RequestError};

    fn path() -> Path {
        "/value".parse().unwrap()
    }

    fn rejected(error: OpError) -> Error {
        RequestError::Op(error).into()
    }

    fn unsupported() -> Error {
        SubmitError::NeedsRelease { needed: Release::V0_3, held_back_by: [].into() }.into()
    }

    /// Checks that each error leads to a step with the given transaction. Also checks that an error
    /// that no step expects would end the write, because repeating it could apply it twice.
    #[track_caller]
    fn assert_steps(mut plan: WritePlan, steps: &[(Error, Txn)]) {
        for (error, txn) in steps {
            assert!(!plan.advance(&Err(Error::timed_out())), "{plan:?}");
            assert!(plan.advance(&Err(error.clone())), "{plan:?} ends with {error:?}");
            assert_eq!(plan.txn(), *txn);
        }
        assert!(!plan.advance(&Err(Error::timed_out())), "{plan:?}");
    }

    #[test]
    fn a_put_under_older_rules_alternates_between_set_and_create() {
        let data = Bytes::from("new");
        let set = Op::Set { path: path(), data: data.clone(), version: None };
        let mode = CreateMode::Persistent;
        let create = Op::Create { path: path().into(), data: data.clone(), mode, acl: None };
        let steps = [
            (unsupported(), set.clone().into()),
            (rejected(OpError::NoNode { path: path() }), create.into()),
            (rejected(OpError::NodeExists { path: path() }), set.into()),
        ];
        assert_steps(WritePlan::Put { path: path(), data }, &steps);
    }

    #[test]
    fn a_delete_under_older_rules_accepts_a_missing_znode() {
        let exists = Guard { path: path(), check: Check::Exists(true) };
        let txn = Txn::all([Op::Delete { path: path(), version: None }]).guard(exists).or_else([]);
        assert_steps(WritePlan::Delete { path: path() }, &[(unsupported(), txn)]);
    }

    #[test]
    fn a_create_under_older_rules_inspects_the_znode_again_after_a_change() {
        let inspect = Txn::new(Op::Exists { path: path() });
        let first = WritePlan::PutIfAbsent { path: path(), data: Bytes::new() };
        assert_steps(first, &[(unsupported(), inspect.clone())]);
        let last = WritePlan::PutIfUnchanged { path: path(), data: Bytes::new(), mzxid: None };
        assert_steps(last, &[(rejected(OpError::GuardFailed { index: 0, path: path() }), inspect)]);
    }

    #[test]
    fn the_creation_of_an_ephemeral_znode_does_not_overwrite_an_existing_one() {
        let mut plan = WritePlan::create(path(), Bytes::new(), CreateMode::Ephemeral);
        assert!(!plan.advance(&Err(rejected(OpError::NodeExists { path: path() }))));
    }
}
