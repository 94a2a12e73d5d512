//! The guard of a conditional write.

use crate::base::{
    id::Zxid,
    mutant::Mutant,
    op::{Check, Field, Guard, Relation},
    path::Path,
};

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
