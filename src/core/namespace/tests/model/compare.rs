//! Compares all observable state of the state machine with the model.
//!
//! The file also has the helpers that take a state through a snapshot. `random` chooses the
//! requests, such as the size of a page.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;

use super::{
    Model,
    commands::{Random, path},
};
use crate::{
    base::{
        id::{ClusterId, LeaseId, SessionId, Zxid},
        op::{Detail, Identities, List, OpError, Owned, Rights, Usage},
        path::Path,
        release::Release,
    },
    core::{
        command::Command,
        namespace::{
            Applied, Change, Decoder, Difference, DifferenceKind, Encoder, Namespace, PageReader,
            PastError, Scans, View, walk::Walk,
        },
    },
};

/// Asserts that every kind of read of the view matches the model.
fn compare_tree(view: &View, model: &Model, random: &mut Random) {
    assert_eq!(view.zxid().as_u64(), model.zxid);
    for (text, node) in &model.nodes {
        let path = path(text);
        let (data, stat) = view.read(&path).unwrap();
        assert_eq!(&data[..], &node.data[..]);
        assert_eq!(Some(stat), model.stat(text));
        let limit = 1 + random.below(3) as u32;
        let (mut names, mut list) = (Vec::new(), List::of(path.clone()).limit(limit));
        loop {
            let page = view.list(&list).unwrap();
            assert_eq!(page.stat, stat);
            assert!(page.children.len() <= limit as usize);
            names.extend(page.children.into_iter().map(|child| child.name));
            let Some(resume) = page.resume else { break };
            list = list.after(resume);
        }
        assert_eq!(names, model.children(text));
        // The subtree includes the znode itself. The `false` means that the count is complete.
        let below = model.subtree(text).len() as u64 - 1;
        assert_eq!(view.descendants(&path, u64::MAX), Ok((below, false)));
        let list = random.list(text);
        let who = random.identities();
        let theirs = view.clone().seen_by(who.clone());
        let expected = model.right(text, &who, Rights::READ);
        assert_eq!(theirs.list(&list), expected.map(|()| model.list(&list, &who)));
        // One of the five permissions.
        let right = Rights::from_bits(1 << random.below(5)).unwrap();
        assert_eq!(theirs.allows(&path, right), model.right(text, &who, right).is_ok());
        let quota = model.quota(text).map(|quota| (quota, model.usage(text)));
        assert_eq!(view.quota(&path), Ok(quota));
    }
    let mut list = List::of(Path::root()).recursive().limit(1 + random.below(4) as u32);
    let mut paths = vec!["/".to_owned()];
    loop {
        let page = view.list(&list).unwrap();
        paths.extend(page.children.iter().map(|child| format!("/{}", child.name)));
        let Some(resume) = page.resume else { break };
        list = list.after(resume);
    }
    assert_eq!(paths, model.subtree("/"));
    assert_eq!(view.descendants(&Path::root(), u64::MAX).unwrap().0, model.nodes.len() as u64 - 1);
    for id in model.sessions.keys() {
        let owned = model.ephemerals(id.lease()).iter().map(|it| path(it)).collect();
        assert_eq!(view.owned(id.lease(), None), Ok(Owned { paths: owned, resume: None }));
    }
}

/// Asserts that the page of a scan matches the model, however it is split into parts.
fn compare_scans(ns: &Namespace, model: &Model, random: &mut Random) {
    let mut scans = Scans::default();
    for text in model.nodes.keys() {
        let list = random.list(text);
        let who = random.identities();
        let expected = model.right(text, &who, Rights::READ).map(|()| model.list(&list, &who));
        let mut reader = PageReader::new(list, None);
        // Each call examines only `looks` znodes, and returns nothing until the page is complete.
        let scanned = (0..=model.nodes.len()).find_map(|_| {
            let looks = 1 + random.below(3) as usize;
            scans.read(ns, &who, &mut reader, looks, Duration::ZERO).transpose()
        });
        assert_eq!(scanned.unwrap().map(|(page, _)| page.decode().unwrap()), expected);
    }
}

/// Asserts that historical reads and diffs match the model's copies of earlier states.
pub(in crate::core::namespace) fn compare_past(ns: &Namespace, model: &Model, random: &mut Random) {
    let past = ns.past();
    assert_eq!((past.oldest(), past.newest()), (model.floor, Zxid::new(model.zxid)));
    let oldest = model.floor.as_u64();
    if let Some(before) = oldest.checked_sub(1) {
        let (zxid, oldest) = (Zxid::new(before), model.floor);
        assert_eq!(past.at(zxid).err(), Some(PastError::Compacted { zxid, oldest }));
    }
    let (zxid, applied) = (Zxid::new(model.zxid + 1), past.newest());
    assert_eq!(past.at(zxid).err(), Some(PastError::Behind { zxid, applied }));
    let any = |random: &mut Random| oldest + random.below(model.zxid - oldest + 1);
    for zxid in [oldest, any(random), any(random), model.zxid] {
        compare_tree(&past.at(Zxid::new(zxid)).unwrap(), &model.at(zxid), random);
    }
    let (from, to) = (any(random), any(random));
    let (before, after) = (model.at(from), model.at(to));
    let mut expected = Vec::new();
    let paths: BTreeSet<&String> = before.nodes.keys().chain(after.nodes.keys()).collect();
    for at in paths {
        let (before, after) = (before.content(at), after.content(at));
        let kind = match (&before, &after) {
            (None, _) => DifferenceKind::Created,
            (_, None) => DifferenceKind::Deleted,
            (Some(before), Some(after)) => {
                let (before, after) = (before.stat, after.stat);
                let data = before.version != after.version;
                let acl = before.aversion != after.aversion;
                match before.czxid == after.czxid {
                    false => DifferenceKind::Recreated,
                    true if data || acl => DifferenceKind::Changed { data, acl },
                    true => continue,
                }
            }
        };
        expected.push(Difference { path: path(at), kind, before, after });
    }
    let diff = past.diff(Zxid::new(from), Zxid::new(to)).unwrap();
    assert_eq!(diff.collect::<Vec<_>>(), expected);
}

/// Applies a command to the state machine and the model, and asserts the same reply, events and
/// zxid.
pub(in crate::core::namespace) fn apply_to_both(
    ns: &mut Namespace,
    model: &mut Model,
    command: Command,
) -> Applied {
    let expected = model.apply(command.clone());
    assert_eq!(ns.apply(command.clone()), expected, "{command:?}");
    let changes = ns.drain_changes();
    let events: Vec<_> = changes.iter().filter_map(|it| it.event(Detail::BeforeAndAfter)).collect();
    assert_eq!(events, std::mem::take(&mut model.changes), "{command:?}");
    assert_eq!(ns.zxid().as_u64(), model.zxid, "{command:?}");
    expected
}

/// Asserts that the tree, its past, the sessions, the deadlines and the history match the model.
pub(in crate::core::namespace) fn compare(ns: &Namespace, model: &Model, random: &mut Random) {
    compare_tree(&ns.view(), model, random);
    compare_past(ns, model, random);
    compare_scans(ns, model, random);
    assert_eq!(ns.state.tree.len(), model.nodes.len());
    assert_eq!(ns.state.sessions.len(), model.sessions.len());
    for (id, lease) in &model.sessions {
        assert_eq!(ns.session(*id), model.session(*id));
        check_lease(ns, model, id.lease(), (*id, lease.ttl_us, lease.deadline_us));
        // The range includes the next sequence number, which must have no reply yet.
        for seq in 0..lease.last_seq + 2 {
            assert_eq!(ns.cached_reply(*id, seq), lease.replies.get(&seq).cloned());
        }
    }
    compare_leases(ns, model);
    // A container or a TTL znode is due one tick after the end of its grace period or TTL, because
    // the replicated clock may have lagged by that much when the deadline was set.
    let deadline = |path: &String| Some((model.lifetime_end(path)?, path.clone()));
    let mut due: Vec<_> = model.nodes.keys().filter_map(deadline).collect();
    assert_eq!(ns.has_deadlines(), !model.sessions.is_empty() || !due.is_empty());
    due.retain(|it| it.0 + model.parameters.tick_us <= model.clock_us);
    due.sort();
    // A small limit, so that the order and the cut-off are checked too.
    due.truncate(3);
    let czxid = |path: &String| model.stat(path).unwrap().czxid;
    let due: Vec<_> = due.iter().map(|it| (path(&it.1), czxid(&it.1))).collect();
    assert_eq!(ns.due_nodes(model.clock_us, 3), due);
    assert_eq!(ns.history_floor(), model.floor);
    // The history after the newest zxid and after two older ones, which may be below the floor.
    // Their distance of 9 is arbitrary.
    for back in 0..3 {
        let zxid = Zxid::new(model.zxid.saturating_sub(back * 9));
        let told = |it: &Change| it.event(Detail::BeforeAndAfter);
        let events = ns.history_after(zxid).map(|it| it.filter_map(told).collect::<Vec<_>>());
        let later = model.history.iter().filter(|it| it.zxid > zxid.as_u64());
        let expected: Vec<_> = later.filter_map(|it| it.event()).collect();
        let expected = if zxid < model.floor { Err(model.floor) } else { Ok(expected) };
        assert_eq!(events, expected);
    }
    check_indexes(ns);
}

/// Asserts that the additional leases, the pages of all leases and the due ones match the model.
fn compare_leases(ns: &Namespace, model: &Model) {
    for (id, granted) in &model.granted {
        check_lease(ns, model, *id, (granted.session, granted.ttl_us, granted.deadline_us));
    }
    let sessions = model.sessions.iter().map(|it| (it.1.deadline_us, it.0.lease()));
    let granted = model.granted.iter().map(|it| (it.1.deadline_us, *it.0));
    let mut due: Vec<_> = sessions.chain(granted).collect();
    due.retain(|it| it.0 <= model.clock_us);
    due.sort();
    let mut all: Vec<_> = model.sessions.keys().map(|id| id.lease()).collect();
    all.extend(model.granted.keys());
    all.sort();
    let page = |after| ns.view().leases(after).unwrap().into_iter().map(|it| it.lease);
    assert!(page(None).eq(all.iter().copied()));
    for (at, id) in all.iter().enumerate() {
        assert!(page(Some(*id)).eq(all[at + 1..].iter().copied()));
    }
    // Only a superuser may list the leases.
    let others = ns.view().seen_by(Identities::none()).leases(None);
    assert!(matches!(others, Err(OpError::NoAuth { .. })));
    // `due` is asked for two leases below. The second is left out if together they own more znodes
    // than one session may. The id of a session is also that of its own lease.
    due.truncate(2);
    let owned = |id: LeaseId| match SessionId::new(id.as_u64()) {
        Some(session) if model.sessions.contains_key(&session) => model.owned(session).len(),
        _ => model.ephemerals(id).len(),
    };
    let nodes: usize = due.iter().map(|it| owned(it.1)).sum();
    if nodes as u64 > model.parameters.ephemerals_max {
        due.truncate(1);
    }
    let due: Vec<_> = due.into_iter().map(|it| it.1).collect();
    assert_eq!(ns.due(model.clock_us, 2), due);
}

/// Asserts what a view reports of the lease `id`. `lease` is its session, TTL and deadline, with
/// times in microseconds.
fn check_lease(ns: &Namespace, model: &Model, id: LeaseId, lease: (SessionId, u64, u64)) {
    let view = ns.view();
    let owned: Vec<_> = model.ephemerals(id).iter().map(|it| path(it)).collect();
    let stat = view.lease(id).unwrap();
    let left = Duration::from_micros(lease.2.saturating_sub(model.clock_us));
    assert_eq!((stat.lease, stat.session, stat.ttl), (id, lease.0, Duration::from_micros(lease.1)));
    assert_eq!((stat.remaining, stat.nodes), (left, owned.len() as u64));
    assert_eq!(view.owned(id, None), Ok(Owned { paths: owned, resume: None }));
}

/// Returns an encoder of a snapshot. The lists of members and of removed members are opaque to the
/// namespace, so any bytes serve.
pub(in crate::core::namespace) fn encoder(ns: &Namespace) -> Encoder {
    let (members, removed) = (Bytes::from_static(b"members"), Bytes::from_static(b"gone"));
    Encoder::new(ns.freeze(), ClusterId::named("test"), members, removed)
}

pub(in crate::core::namespace) fn snapshot(ns: &Namespace) -> Vec<u8> {
    let mut encoder = encoder(ns);
    std::iter::from_fn(|| encoder.next_chunk(1 << 16)).flatten().collect()
}

/// Writes a snapshot, and restores it from chunks of this size.
pub(in crate::core::namespace) fn restored(ns: &Namespace, piece: usize) -> Namespace {
    let bytes = snapshot(ns);
    let mut decoder = Decoder::new(ClusterId::named("test"));
    for piece in bytes.chunks(piece) {
        decoder.feed(Bytes::copy_from_slice(piece)).unwrap();
    }
    let (restored, members, removed) = decoder.finish().unwrap();
    assert_eq!((&members[..], &removed[..]), (&b"members"[..], &b"gone"[..]));
    assert_eq!(snapshot(&restored), bytes);
    assert_eq!(restored.state.digest(), ns.state.digest());
    restored
}

/// Rebuilds every index from the primary data, and compares the two.
pub(in crate::core::namespace) fn check_indexes(ns: &Namespace) {
    let state = &ns.state;
    let (mut deadlines, mut secrets) = (Vec::new(), Vec::new());
    let (mut owned, mut leases) = (Vec::new(), 0);
    let mut next = state.sessions.after(None);
    while let Some((id, session)) = next {
        deadlines.push((session.deadline_us, id.lease()));
        secrets.push((session.secret, id));
        let all = owned.len();
        owned.extend(session.ephemerals.iter().map(|path| (path.to_string(), id.lease())));
        let mut lease = session.lease_after(None);
        while let Some(at) = lease {
            let stored = state.sessions.lease(at).expect("it is there");
            assert_eq!(stored.session, id);
            leases += 1;
            deadlines.push((stored.deadline_us, at));
            owned.extend(stored.ephemerals.iter().map(|path| (path.to_string(), at)));
            lease = session.lease_after(Some(at));
        }
        assert_eq!(owned.len() - all, session.owned as usize);
        next = state.sessions.after(Some(id));
    }
    deadlines.sort();
    secrets.sort();
    owned.sort();
    assert_eq!(state.sessions.indexes(), (deadlines, secrets));
    assert_eq!(state.sessions.leases(), leases);
    // The walk leaves out the root, which is counted here.
    let (mut count, mut owners, mut due) = (1, Vec::new(), Vec::new());
    let mut usages = BTreeMap::new();
    for path in state.tree.quotas.keys() {
        let root = state.tree.get(path).unwrap();
        usages.insert(path.to_string(), Usage { nodes: 1, bytes: root.data().len() as u64 });
    }
    let root = state.tree.get("/").unwrap();
    // The tree's `weight` counts the bytes of all paths and data. The root's path has one byte.
    let mut bytes = (1 + root.data().len()) as u64;
    let mut walk = Walk::below(root);
    while let Some(znode) = walk.next(&state.tree) {
        let path = znode.path();
        count += 1;
        bytes += (path.len() + znode.data().len()) as u64;
        for (top, usage) in &mut usages {
            let above = format!("{}/", top.trim_end_matches('/'));
            if path != top.as_str() && path.starts_with(&above) {
                usage.nodes += 1;
                usage.bytes += znode.data().len() as u64;
            }
        }
        let end_us = znode.lifetime_end(state.parameters.container_grace_us);
        due.extend(end_us.map(|end_us| (end_us, path.to_string())));
        owners.extend(znode.owner.map(|owner| (path.to_string(), owner)));
    }
    owners.sort();
    due.sort();
    let indexed = state.tree.deadlines.ended(
        crate::core::namespace::rules::Rules::of(Release::NEWEST_RULES),
        |_| true,
        usize::MAX,
    );
    assert!(indexed.into_iter().map(|(end_us, path)| (end_us, path.to_string())).eq(due));
    assert_eq!(owned, owners);
    assert_eq!((state.tree.len(), state.tree.weight.bytes), (count, bytes));
    assert_eq!(state.tree.weight.owned, owned.len() as u64);
    for (path, usage) in usages {
        // `metered` returns the quota of a znode, with its usage.
        assert_eq!(state.tree.metered(&path).unwrap().usage, usage, "{path}");
    }
}
