//! The first pass of an import, which writes every znode that is missing or differs in the target.
//! The second pass is in `verify.rs`.
//!
//! No request can set a znode's version or ACL version (`aversion`). To preserve them, the import
//! repeats a write until the target's counter has reached the source's.

use quorate::internal::zookeeper::ErrorCode;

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
    if ends.policy.skips(path) {
        ends.tally.count(Outcome::Skipped);
        return Ok(Vec::new());
    }
    let Some(source) = ends.source(path)? else {
        ends.tally.count(Outcome::Gone);
        return Ok(Vec::new());
    };
    // An ephemeral znode belongs to a session, which cannot be copied.
    if source.kind == Kind::Ephemeral {
        ends.tally.count(Outcome::Ephemeral);
        return Ok(Vec::new());
    }
    // The target's chroot, a prefix for all paths, must not place the znode in the target's own
    // `/zookeeper`.
    ends.from.check_destination(path, &ends.to.with_chroot(path))?;
    let children = ends.from.children(&source, path)?;
    let mut written = write(ends, path, &source, &[]);
    // A container or TTL znode can expire in the target before its children are copied. The write
    // then fails with `NoNode`, and is repeated together with the expired ancestors. It fails with
    // `NodeExists` if the copy of a sibling has just created them again.
    for _ in 0..EXPIRIES_MAX {
        if written
            .is_err_and(|error| error.is(ErrorCode::NoNode) || error.is(ErrorCode::NodeExists))
        {
            written = write(ends, path, &source, &expired_ancestors(ends, path)?);
        }
    }
    match written {
        // The copy of this container or TTL znode has expired in every attempt. That is no failure,
        // and the second pass adds the znode to the tally.
        Err(error) if source.has_expired(error) => {}
        written => ends.tally.count(written?),
    }
    Ok(children)
}

/// Returns the number of increments from one counter to another, or `None` if `from` is higher. A
/// negative counter has wrapped around.
pub(crate) fn distance(from: i32, to: i32) -> Option<usize> {
    (to as u32).checked_sub(from as u32).map(|distance| distance as usize)
}

/// Updates the copy of `source`, or creates it together with the missing `ancestors`. The second
/// pass raises the versions of those ancestors.
fn write(
    ends: &Endpoints<'_>,
    path: &str,
    source: &Node,
    ancestors: &[(&str, Node)],
) -> Result<Outcome, Error> {
    if let Some(target) = Node::read(ends.to, path)? {
        let is_changed = amend(ends, path, source, &target)?;
        return Ok(if is_changed { Outcome::Changed } else { Outcome::Same });
    }
    // A new znode starts with the version 0 and the ACL version 0.
    let data_writes = writes_to_raise(ends, 0, source.znode.stat.version);
    make(ends.to, ancestors, (path, source), data_writes)?;
    // A container or TTL znode that has expired right after its creation still counts as made.
    match raise_acl_version(ends, path, source, 0) {
        Err(error) if !source.has_expired(error) => Err(error),
        _ => Ok(Outcome::Made),
    }
}

/// Returns the ancestors of `path` that have expired in the target, topmost first.
fn expired_ancestors<'a>(
    ends: &Endpoints<'_>,
    mut path: &'a str,
) -> Result<Vec<(&'a str, Node)>, Error> {
    let mut ancestors = Vec::new();
    while let Some((parent, _)) = path.rsplit_once('/').filter(|(parent, _)| !parent.is_empty()) {
        let source = ends.source(parent)?;
        match source.filter(|source| source.kind.expires()) {
            Some(source) if Node::read(ends.to, parent)?.is_none() => {
                ancestors.push((parent, source))
            }
            _ => break,
        }
        path = parent;
    }
    ancestors.reverse();
    Ok(ancestors)
}

/// Updates the target znode to match the source. Returns `false` if it already matched.
pub(crate) fn amend(
    ends: &Endpoints<'_>,
    path: &str,
    source: &Node,
    target: &Node,
) -> Result<bool, Error> {
    if target.kind == Kind::Ephemeral {
        return Err(Error::EphemeralTarget);
    }
    let mut data_writes =
        writes_to_raise(ends, target.znode.stat.version, source.znode.stat.version);
    // Different data takes one write even if the version cannot be matched. The same holds for the
    // ACL below.
    if data_writes == 0 && source.data() != target.data() {
        data_writes = 1;
    }
    set(ends.to, path, source.znode.data.as_deref(), data_writes)?;
    let mut has_written_acl = raise_acl_version(ends, path, source, target.znode.stat.aversion)?;
    if !has_written_acl && !rights::are_equal(&source.znode.acl, &target.znode.acl) {
        write::set_acl(ends.to, path, &source.znode.acl)?;
        has_written_acl = true;
    }
    Ok(data_writes > 0 || has_written_acl)
}

/// Returns the number of writes that raise a version from `from` to `to`. Returns 0 if `from` is
/// higher or that takes more than `--counters-max`. Only the content is then copied, and the second
/// pass reports the version.
fn writes_to_raise(ends: &Endpoints<'_>, from: i32, to: i32) -> usize {
    distance(from, to).filter(|writes| *writes <= ends.counters_max).unwrap_or(0)
}

/// Sets the ACL until its version has gone from `from` to the source's. Returns `false` if nothing
/// was written.
fn raise_acl_version(
    ends: &Endpoints<'_>,
    path: &str,
    source: &Node,
    from: i32,
) -> Result<bool, Error> {
    let times = writes_to_raise(ends, from, source.znode.stat.aversion);
    for _ in 0..times {
        write::set_acl(ends.to, path, &source.znode.acl)?;
    }
    Ok(times > 0)
}

/// The number of times that a write is repeated after it has raced with an expiry, or with the
/// sibling that creates the expired parent again.
const EXPIRIES_MAX: usize = 8;
