//! Decoding of the items of the history. Each change is validated against the tree in which it is
//! undone.
//!
//! The items come newest first, and `past` is the tree in which all newer changes are undone. It
//! thus has the state after the change, and an item stores only the state before it. Redundant
//! fields, such as the stat of an existing znode, are verified when the item is re-encoded and
//! compared.

use std::sync::Arc;

use crate::{
    base::{
        config::Parameters,
        id::Zxid,
        op::{EventKind, Lifetime, Stat, Usage},
        path::Path,
        proto,
    },
    core::{
        command::access::quota_from_proto,
        namespace::{
            access::{StoredAcl, shared},
            digest,
            history::{Change, Parent},
            protos::{path, stat_from_proto, stored_acl_from_bytes},
            quota::Metered,
            snapshot::{
                COUNTER_MAX,
                body::{listing_of, value_of},
                check,
            },
            tree::Tree,
            znode::{Attributes, Listing, Special, Value, Znode},
        },
    },
};

/// Decodes a change and undoes it in `past`, where it must be the latest change. `clock_us` is the
/// replicated clock of the snapshot, which no `since_us` may exceed.
pub(super) fn decode_and_undo(
    item: &proto::ChangeRecord,
    past: &mut Tree,
    clock_us: u64,
    parameters: &Parameters,
) -> Result<Change, &'static str> {
    let path = path(&item.path).ok_or("the change's path is not valid")?;
    let empty = proto::ZnodeRecord::default();
    let before = item.before.as_ref().unwrap_or(&empty);
    check(
        before.data.len() as u64 <= parameters.payload_bytes_max && before.since_us <= clock_us,
        "the znode before the change is not valid",
    )?;
    let kind = match item.kind {
        0 => Some(EventKind::Created),
        1 => Some(EventKind::DataChanged),
        2 => Some(EventKind::Deleted),
        3 => Some(EventKind::AclChanged),
        // The change of a quota, which is no event.
        4 => None,
        _ => return Err("the change's kind is not valid"),
    };
    let mut change = Change {
        zxid: Zxid::new(item.zxid),
        kind,
        path,
        before: None,
        after: None,
        listing: Listing::default(),
        children: 0,
        parent: Parent::default(),
        metered: None,
        hash: 0,
    };
    match kind {
        Some(EventKind::Created) => {
            decode_creation(&mut change, past)?;
            change.parent = decode_parent(item, &change.path, past, clock_us)?;
        }
        Some(EventKind::Deleted) => {
            decode_deletion(&mut change, before, past)?;
            change.parent = decode_parent(item, &change.path, past, clock_us)?;
        }
        Some(kind) => decode_replacement(&mut change, kind, before, past)?,
        None => {
            // The change of a quota needs only its znode to exist. The quota is decoded below.
            changed_znode(&change.path, past)?;
        }
    }
    // Only these two kinds can replace or remove a quota.
    if matches!(kind, None | Some(EventKind::Deleted)) {
        change.metered = before.quota.as_ref().map(|quota| {
            let usage = Usage { nodes: before.usage_nodes, bytes: before.usage_bytes };
            Box::new(Metered { quota: quota_from_proto(quota), usage })
        });
    }
    past.undo(&change);
    Ok(with_undone_hash(change, past))
}

fn changed_znode<'a>(path: &Path, past: &'a Tree) -> Result<&'a Znode, &'static str> {
    past.get(path.as_str()).ok_or("the changed znode is missing")
}

/// Completes a creation from the new znode, because its item stores nothing of it.
fn decode_creation(change: &mut Change, past: &Tree) -> Result<(), &'static str> {
    let znode = changed_znode(&change.path, past)?;
    let zxid = change.zxid;
    let listing = Listing { pzxid: zxid, ..Listing::default() };
    // The version need not be 0. Giving a znode another owner deletes and creates it, and continues
    // its versions.
    check(
        (znode.czxid, znode.mzxid, znode.aversion()) == (zxid, zxid, 0)
            && (znode.listing(), znode.children()) == (listing, 0),
        "the created znode is not in its initial state",
    )?;
    change.after = Some(znode.value.clone());
    change.listing = listing;
    Ok(())
}

/// Decodes the znode that a change has deleted.
fn decode_deletion(
    change: &mut Change,
    before: &proto::ZnodeRecord,
    past: &Tree,
) -> Result<(), &'static str> {
    let stat = before.stat.as_ref().and_then(stat_from_proto);
    let stat = stat.ok_or("the deleted znode's stat is not valid")?;
    let above = change.path.parent_str().and_then(|parent| past.get(parent));
    let above = above.ok_or("the deleted znode's parent is missing")?;
    check(
        past.get(change.path.as_str()).is_none() && above.owner.is_none(),
        "the deleted znode still exists or has an ephemeral parent",
    )?;
    check(
        // Only the root has the zxid 0, and the root cannot be deleted.
        stat.czxid != Zxid::ZERO
            && stat.czxid <= stat.mzxid.min(stat.pzxid)
            && stat.mzxid.max(stat.pzxid) <= change.zxid,
        "the deleted znode's zxids are not valid",
    )?;
    let counters = [stat.version, stat.cversion, stat.aversion, before.next_sequence];
    check(
        // The bound keeps a later increment from overflowing.
        counters.into_iter().all(|counter| counter < COUNTER_MAX)
            // An ephemeral znode is neither a container nor a TTL znode.
            && (stat.lifetime == Lifetime::Unlimited || stat.owner.is_none()),
        "the deleted znode is not valid",
    )?;
    let acl = stored_acl_from_bytes(&before.acl).ok_or("the deleted znode's ACL is not valid")?;
    let acl = acl.and_then(StoredAcl::new);
    let special = Special::of_stat(acl, &stat, before.since_us);
    // Attributes that equal those of the parent share its allocation.
    let special = special.map(|special| shared(special, above));
    change.before = Some(value_of(&change.path, &stat, &before.data, special));
    change.listing = listing_of(&stat, before.next_sequence);
    change.children = stat.children;
    Ok(())
}

/// Decodes a change of the data or the ACL. All other fields come from the current znode.
fn decode_replacement(
    change: &mut Change,
    kind: EventKind,
    item: &proto::ZnodeRecord,
    past: &Tree,
) -> Result<(), &'static str> {
    let znode = changed_znode(&change.path, past)?;
    let stat = item.stat.as_ref().and_then(stat_from_proto);
    let stat = stat.ok_or("the changed znode's stat is not valid")?;
    let now = &znode.value;
    let mut before = Attributes::clone(now);
    if kind == EventKind::AclChanged {
        let acl = stored_acl_from_bytes(&item.acl).ok_or("the changed znode's ACL is not valid")?;
        let acl = acl.and_then(StoredAcl::new);
        let unchanged = Stat { aversion: stat.aversion, ..znode.stat() };
        let special = Special::of_stat(acl, &unchanged, now.since_us());
        before.special = special.map(Arc::new);
        change.before = Some(now.with(|attributes| *attributes = before));
        check(
            stat.aversion.checked_add(1) == Some(now.aversion()),
            "the ACL versions are not consecutive",
        )?;
    } else {
        check(!stat.null || item.data.is_empty(), "null data must be empty")?;
        before.mzxid = stat.mzxid;
        before.mtime_ms = stat.mtime_ms;
        before.version = stat.version;
        // A write can make a znode persistent, or set a TTL, but never makes it a container.
        if matches!(
            (stat.lifetime, now.lifetime()),
            (Lifetime::Container | Lifetime::Ttl(_), Lifetime::Unlimited) | (_, Lifetime::Ttl(_))
        ) {
            check(now.owner.is_none(), "an ephemeral znode had a lifetime")?;
            let earlier = Stat { aversion: now.aversion(), ..stat };
            let special = Special::of_stat(now.stored_acl().cloned(), &earlier, item.since_us);
            before.special = special.map(Arc::new);
        } else if before.since_us() != item.since_us {
            // The write has moved `since_us`, the start of the znode's TTL or grace period.
            before.restart_lifetime(item.since_us);
        }
        let data = (!stat.null).then_some(&item.data[..]);
        change.before = Some(Value::new(change.path.as_str(), before, data));
        check(
            stat.version.checked_add(1) == Some(now.version)
                && now.mzxid == change.zxid
                && (now.czxid..=change.zxid).contains(&stat.mzxid),
            "the data versions or zxids are inconsistent",
        )?;
    }
    change.after = Some(znode.value.clone());
    change.listing = znode.listing();
    change.children = znode.children();
    Ok(())
}

/// Decodes the parent's state from before a child was created or deleted.
fn decode_parent(
    item: &proto::ChangeRecord,
    path: &Path,
    past: &Tree,
    clock_us: u64,
) -> Result<Parent, &'static str> {
    let above = path.parent_str().and_then(|parent| past.get(parent));
    let now = above.ok_or("the changed znode's parent is missing")?.as_parent();
    let listing = Listing {
        pzxid: Zxid::new(item.parent_pzxid),
        cversion: item.parent_cversion,
        next_sequence: item.parent_next_sequence,
    };
    check(
        listing.pzxid <= now.listing.pzxid
            && listing.cversion <= now.listing.cversion
            && listing.next_sequence <= now.listing.next_sequence
            && item.parent_since_us <= clock_us,
        "the changed znode's parent has an inconsistent history",
    )?;
    Ok(Parent { listing, since_us: item.parent_since_us })
}

/// Sets a change's part of the state digest, which covers the znode and its data as they were
/// before the change. The change must already be undone in `past`, which then has both.
fn with_undone_hash(change: Change, past: &Tree) -> Change {
    let hash = digest::of_path(change.path.as_str());
    let before = match past.get(change.path.as_str()) {
        Some(znode) if change.before.is_some() => {
            let znode_hash = digest::of_znode(hash, znode);
            let data_hash = if change.kind == Some(EventKind::AclChanged) {
                digest::NOT_REPLACED
            } else {
                digest::of_data(hash, znode.payload())
            };
            [znode_hash, data_hash]
        }
        // A creation, or the change of a quota, has replaced no znode.
        _ => [0, 0],
    };
    change.with_hash(hash, before)
}
