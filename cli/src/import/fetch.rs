//! Reads the tree of a running server into memory, so that `offline.rs` can write it to a new
//! store. An import with `--to` copies into a running cluster instead, and does not use this file.

use std::sync::{Mutex, PoisonError};

use super::importer::{
    Failure, Options,
    answer::Error,
    ends::Source,
    node::Kind,
    rights::AclTable,
    tally::{Outcome, Tally},
    tree::{Tree, Znode},
    walk::walk,
};

/// Reads the subtree in `--below`. A traversal is not atomic, so a second one must find the same
/// persistent znodes.
pub(super) fn fetch(source: &Source, options: &Options, tally: &Tally) -> Result<Tree, Failure> {
    // Only the second traversal reports its errors, so that each is counted once.
    let first = read(source, options, |_, _| {});
    let second = read(source, options, |path, error| {
        // The user may accept the loss of a znode for a cause that lies in the znode, such as an
        // ACL that denies reading. A failure of the connection cannot be accepted.
        if error.is_about_znode() {
            tally.abandon(&options.policy, path, &error.to_string(), || source.descendants(path));
        } else {
            tally.report(Outcome::Failed, path, &error.to_string());
        }
    });
    if tally.has_failures() {
        return Err("the source cannot be read completely: see the znodes above".into());
    }
    let second = second?;
    if !revisions(&first?).eq(revisions(&second)) {
        // `--to` copies into a running cluster, without this comparison of two passes.
        return Err("the source changed while it was read: stop its writers, or use --to".into());
    }
    Ok(second)
}

/// Traverses the source once. `give_up` gets each znode that cannot be read.
fn read(
    source: &Source,
    options: &Options,
    give_up: impl Fn(&str, Error) + Sync,
) -> Result<Tree, Failure> {
    // The reads below must see every write that has been acknowledged so far.
    let synced = source.sync()?;
    let below = &options.below;
    // A tree needs the parent of each znode, and the summary counts a `--skip` subtree only if its
    // top is in the tree. Empty znodes therefore stand in for the ancestors of `below`, and for the
    // top of each skipped subtree.
    let placeholder = |path: &str| (path.to_owned(), Box::new(Znode::open()));
    let ancestors: Vec<_> = if below == "/" {
        Vec::new()
    } else {
        below.match_indices('/').map(|(end, _)| placeholder(&below[..end])).collect()
    };
    // The znodes that have been read, and their distinct ACLs.
    let found = Mutex::new((ancestors, AclTable::default()));
    let lock = || found.lock().unwrap_or_else(PoisonError::into_inner);
    let visit = |path: &str| {
        if options.policy.skips(path) {
            lock().0.push(placeholder(path));
            return Ok(Vec::new());
        }
        // This refuses an application's znode that would land in `/zookeeper`, as it can if the
        // source has a chroot. A new store has no chroot, so the destination is the path itself.
        source.check_destination(path, path)?;
        let Some(mut node) = source.node(path, &options.policy)? else { return Ok(Vec::new()) };
        let children = source.children(&node, path)?;
        if node.kind == Kind::Ephemeral {
            node.znode.stat.owner = ANY_SESSION;
        }
        let (znodes, acls) = &mut *lock();
        node.znode.acl = acls.share(node.znode.acl.to_vec());
        znodes.push((path.to_owned(), Box::new(node.znode)));
        Ok(children)
    };
    // This visits the subtree concurrently, parents first. `"read"` begins its progress reports.
    walk("read", options.scope(), visit, give_up);
    let znodes = std::mem::take(&mut lock().0);
    let mut tree = Tree::from_znodes(znodes)?;
    // The servers compare this zxid with their own files before they join the import. The znodes
    // alone would not show that of a changed ACL.
    tree.zxid = tree.latest_change().max(synced);
    Ok(tree)
}

/// Returns the path of each persistent znode, with the zxid of its last write and its ACL's
/// version. Ephemeral znodes are not imported, so their changes do not matter.
fn revisions(tree: &Tree) -> impl Iterator<Item = (String, i64, i32)> {
    let persistent = tree.iter().filter(|(_, znode)| tree.kind(znode) != Kind::Ephemeral);
    persistent.map(|(path, znode)| (path, znode.stat.mzxid, znode.stat.aversion))
}

/// The owner for all ephemeral znodes. `Tree` follows ZooKeeper's files, in which the owner field
/// also marks a TTL znode, and a real session id can look like that marker.
const ANY_SESSION: i64 = 1;
