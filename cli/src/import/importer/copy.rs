//! The first pass, which writes every znode that is missing or differs.

use super::{
    answer::Error,
    ends::Endpoints,
    node::{Kind, Node},
    rights,
    tally::Outcome,
    write::{self, make, set},
};

/// Copies a znode, and returns the names of its children.
pub(crate) fn copy(ends: &Endpoints<'_>, path: &str) -> Result<Vec<String>, Error> {
    let Some(source) = ends.from.node(path)? else {
        ends.tally.count(Outcome::Gone);
        return Ok(Vec::new());
    };
    if source.kind == Kind::Ephemeral {
        ends.tally.count(Outcome::Ephemeral);
        return Ok(Vec::new());
    }
    let children = ends.from.children(&source, path)?;
    let found = match Node::read(ends.to, path)? {
        None => {
            let sets = sets(0, source.version, ends.counters_max);
            make(ends.to, path, &source, sets)?;
            set_acl(ends, path, &source, 0)?;
            Outcome::Made
        }
        Some(target) => match amend(ends, path, &source, &target)? {
            true => Outcome::Changed,
            false => Outcome::Same,
        },
    };
    ends.tally.count(found);
    Ok(children)
}

/// Updates the target znode to match the source. Returns `false` if it already matched.
fn amend(ends: &Endpoints<'_>, path: &str, source: &Node, target: &Node) -> Result<bool, Error> {
    let mut sets = sets(target.version, source.version, ends.counters_max);
    if sets == 0 && source.data != target.data {
        sets = 1;
    }
    set(ends.to, path, &source.data, sets)?;
    let mut listed = set_acl(ends, path, source, target.aversion)?;
    if !listed && !rights::are_equal(&source.acl, &target.acl) {
        write::set_acl(ends.to, path, &source.acl)?;
        listed = true;
    }
    Ok(sets > 0 || listed)
}

/// Returns the number of writes that raise a version from `from` to `to`.
fn sets(from: i32, to: i32, counters_max: usize) -> usize {
    let sets = usize::try_from(i64::from(to) - i64::from(from)).unwrap_or(0);
    // If the gap is too large, only the data is copied and the version is not matched.
    if sets > counters_max { 0 } else { sets }
}

/// Sets the ACL until its version matches the source. Returns `false` if nothing was written.
fn set_acl(ends: &Endpoints<'_>, path: &str, source: &Node, from: i32) -> Result<bool, Error> {
    let times = sets(from, source.aversion, ends.counters_max);
    for _ in 0..times {
        write::set_acl(ends.to, path, &source.acl)?;
    }
    Ok(times > 0)
}
