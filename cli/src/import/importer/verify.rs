//! The second pass, which compares the trees and raises sequence counters that are behind.
//!
//! A znode's *sequence counter* is the number of children ever created below it, and gives the next
//! sequential child its number. If the copy's counter were lower, new children would sort before
//! the copied ones. The versions of a znode's data and ACL are *counters* too, but the first pass
//! has already raised those.

use std::collections::BTreeSet;

use super::{
    answer::Error,
    copy::{amend, distance},
    ends::Endpoints,
    node::{Kind, Node},
    policy::Loss,
    rights,
    tally::Outcome,
    walk::join,
    write::make_and_remove,
};
use crate::console;

/// Compares a znode with its copy, and returns the names of its children.
pub(crate) fn verify(ends: &Endpoints<'_>, path: &str) -> Result<Vec<String>, Error> {
    if ends.policy.skips(path) || ends.given_up().contains(path) {
        return Ok(Vec::new());
    }
    let Some(source) = ends.source(path)? else { return Ok(Vec::new()) };
    // An ephemeral znode is not copied, so a persistent one at its path is only in the target.
    if source.kind == Kind::Ephemeral {
        report_if_persistent(ends, path)?;
        return Ok(Vec::new());
    }
    let names = ends.from.children(&source, path)?;
    let Some(target) = read_target(ends, path, &source)? else {
        if source.kind.expires() {
            ends.tally.count(Outcome::Expired);
            // The target has deleted this container or TTL znode. Its descendants are still
            // verified: a persistent one must not be missing.
            return Ok(names);
        }
        ends.tally.report(Outcome::Differing, path, "missing in the target");
        return Ok(Vec::new());
    };
    let target_names = target.children(ends.to, path)?;
    report_extra_children(ends, path, &names, target_names)?;
    let differs = |what| ends.tally.report(Outcome::Differing, path, what);
    if source.data() != target.data() {
        differs("its data differs");
    } else if !rights::are_equal(&source.znode.acl, &target.znode.acl) {
        differs("its ACL differs");
    } else if ends.from.differs(source.kind, target.kind) {
        // A ZooKeeper server reports container and TTL znodes as persistent, so unequal kinds are
        // not always a difference. `from.differs` is true only for a certain one.
        differs("its kind differs");
    } else {
        compare_counters(ends, path, &source, &target)?;
    }
    Ok(names)
}

/// Reads the copy of `source`. The copy of a container or TTL znode may have expired and been
/// created again for a descendant, which resets its versions, so `amend` first raises them again.
fn read_target(ends: &Endpoints<'_>, path: &str, source: &Node) -> Result<Option<Node>, Error> {
    match Node::read(ends.to, path)? {
        Some(target) if source.kind.expires() => match amend(ends, path, source, &target) {
            // `false` means that nothing was written. After a write or an expiry, `target` is
            // stale.
            Ok(false) => Ok(Some(target)),
            Err(error) if !source.has_expired(error) => Err(error),
            _ => Node::read(ends.to, path),
        },
        target => Ok(target),
    }
}

/// Reports children that exist only in the target, except for ephemeral ones.
fn report_extra_children(
    ends: &Endpoints<'_>,
    path: &str,
    names: &[String],
    target_names: Vec<String>,
) -> Result<(), Error> {
    let names: BTreeSet<&String> = names.iter().collect();
    for name in target_names.iter().filter(|name| !names.contains(name)) {
        let child = join(path, name);
        if ends.policy.skips(&child) {
            continue;
        }
        report_if_persistent(ends, &child)?;
    }
    Ok(())
}

/// Reports a persistent znode of the target at a path where the source has none.
fn report_if_persistent(ends: &Endpoints<'_>, path: &str) -> Result<(), Error> {
    if Node::read(ends.to, path)?.is_some_and(|node| node.kind != Kind::Ephemeral) {
        ends.tally.report(Outcome::OnlyInTarget, path, "it is in the target only");
    }
    Ok(())
}

/// Raises the sequence counter of a copy with the right content, and counts the copy as equal
/// unless a counter still differs without the user's consent.
fn compare_counters(
    ends: &Endpoints<'_>,
    path: &str,
    source: &Node,
    target: &Node,
) -> Result<(), Error> {
    let wanted = &source.znode.stat;
    let found = &target.znode.stat;
    let mut losses = Vec::new();
    // `children_made` is the sequence counter. If the copy's is ahead, `distance` is `None`. That
    // does no harm: new children still sort after the copied ones.
    let behind = distance(found.children_made, wanted.children_made).unwrap_or(0);
    if behind > ends.counters_max {
        let numbers = (found.children_made, wanted.children_made);
        losses.push((Outcome::LowerSequence, "sequence number", numbers));
    } else {
        match make_and_remove(ends.to, &join(path, PLACEHOLDER), behind) {
            // The copy, a container or TTL znode, has expired in the meantime.
            Err(error) if source.has_expired(error) => {}
            raised => raised?,
        }
    }
    if found.version != wanted.version {
        losses.push((Outcome::OtherVersion, "version", (found.version, wanted.version)));
    } else if found.aversion != wanted.aversion {
        losses.push((Outcome::OtherVersion, "ACL version", (found.aversion, wanted.aversion)));
    }
    let errors =
        losses.iter().filter_map(|(_, name, numbers)| accept(ends, path, name, *numbers).err());
    let errors: Vec<_> = errors.collect();
    if !errors.is_empty() {
        for error in &errors {
            console::log(error);
        }
        ends.tally.count(Outcome::Differing);
        return Ok(());
    }
    ends.tally.count(Outcome::Equal);
    for (outcome, ..) in losses {
        ends.tally.count(outcome);
    }
    // The caller has ruled out a real difference, so one server reports a container or TTL znode as
    // persistent.
    if source.kind != target.kind {
        ends.tally.count(Outcome::HiddenKind);
    }
    Ok(())
}

/// Fails unless the user accepts that the counter `name` differs.
fn accept(
    ends: &Endpoints<'_>,
    path: &str,
    name: &str,
    (found, wanted): (i32, i32),
) -> Result<(), String> {
    // The first pass raises every version that is at most `counters_max` behind, so such a gap
    // means that the source has changed since. A counter that is ahead cannot be lowered.
    let remedy = match distance(found, wanted) {
        Some(behind) if behind > ends.counters_max => {
            format!("raise --counters-max to {behind}, import into a new store")
        }
        Some(_) => "stop the writers of the source and import again".to_owned(),
        None => "delete the znode in the target and import again".to_owned(),
    };
    let problem = format!("{path}: its {name} is {found} instead of {wanted}");
    ends.policy.accept(Loss::Counters, &problem, &remedy)
}

/// The name of a child that is created and deleted to raise its parent's sequence counter.
const PLACEHOLDER: &str = "quorate-import";
