//! The second pass, which compares the trees and raises sequence counters that are behind.

use std::collections::BTreeSet;

use super::{
    answer::Error,
    ends::Endpoints,
    node::{Kind, Node},
    rights,
    tally::Outcome,
    walk::join,
    write::make_and_remove,
};

/// Compares a znode with its copy, and returns the names of its children.
pub(crate) fn verify(ends: &Endpoints<'_>, path: &str) -> Result<Vec<String>, Error> {
    let source = ends.from.node(path)?;
    let target = Node::read(ends.to, path)?;
    let Some(source) = source.filter(|it| it.kind != Kind::Ephemeral) else {
        return Ok(Vec::new());
    };
    let Some(target) = target else {
        ends.tally.report(Outcome::Differing, path, "missing in the target");
        return Ok(Vec::new());
    };
    let names = ends.from.children(&source, path)?;
    let others = target.children(ends.to, path)?;
    find_unknown(ends, path, &names, others)?;
    let differs = |what| ends.tally.report(Outcome::Differing, path, what);
    match () {
        () if source.data != target.data => differs("its data differs"),
        () if !rights::are_equal(&source.acl, &target.acl) => differs("its ACL differs"),
        () if ends.from.differs(source.kind, target.kind) => differs("its kind differs"),
        () => compare_counters(ends, path, &source, &target)?,
    }
    Ok(names)
}

/// Reports children that exist only in the target, except for ephemeral ones.
fn find_unknown(
    ends: &Endpoints<'_>,
    path: &str,
    names: &[String],
    others: Vec<String>,
) -> Result<(), Error> {
    let names: BTreeSet<&String> = names.iter().collect();
    for name in others.iter().filter(|it| !names.contains(it)) {
        let child = join(path, name);
        let node = Node::read(ends.to, &child)?;
        if node.is_some_and(|it| it.kind != Kind::Ephemeral) {
            ends.tally.report(Outcome::Unknown, &child, "it is in the target only");
        }
    }
    Ok(())
}

fn compare_counters(
    ends: &Endpoints<'_>,
    path: &str,
    source: &Node,
    target: &Node,
) -> Result<(), Error> {
    ends.tally.count(Outcome::Equal);
    if source.kind != target.kind {
        ends.tally.count(Outcome::HiddenKind);
    }
    let versions = |it: &Node| (it.version, it.aversion);
    if versions(source) != versions(target) {
        ends.tally.count(Outcome::OtherVersion);
    }
    let behind = source.children_made - target.children_made;
    let behind = usize::try_from(behind).unwrap_or(0);
    if behind > ends.counters_max {
        let what = format!("the sequence number is {behind} behind, more than --counters-max");
        ends.tally.report(Outcome::LowerSequence, path, &what);
        return Ok(());
    }
    make_and_remove(ends.to, &join(path, PLACEHOLDER), behind)
}

/// The name of a child that is created and deleted to raise its parent's sequence counter.
const PLACEHOLDER: &str = "quorate-import";
