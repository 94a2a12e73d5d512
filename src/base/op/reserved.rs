//! The znodes that members maintain themselves, and the operations that would interfere with them.
//!
//! A transaction of a client is checked against these rules when it is submitted. Besides the
//! members' znodes, they protect the reports below [`SESSIONS`], each of which only its own session
//! may write.

use super::{Check, ChildRange, CreateMode, Guard, Op};
use crate::base::{id::SessionId, path::Path};

/// The parent of all reserved znodes.
pub(crate) const ROOT: &str = "/quorate";
/// Holds the id of the voter that has permission to stop. Voters take turns, so that a quorum stays
/// up.
pub(crate) const STOPPING: &str = "/quorate/stopping";
/// Has one child for each cluster that this one replaced in a rescue, named by its lineage.
pub(crate) const SUCCEEDED: &str = "/quorate/succeeded";
/// In a cluster with an anchor, holds its lineage and the origin of its data.
pub(crate) const FOUNDED: &str = "/quorate/founded";
/// In a cluster that has started again with an empty tree, holds the preceding period in which no
/// job could run.
pub(crate) const DOWNTIME: &str = "/quorate/founded/downtime";
/// Has the reports in which services describe their sessions, each named by its session.
pub(crate) const SESSIONS: &str = "/quorate/sessions";

/// The data that marks a znode as a schedule. It is not reserved, so any client may write it. The
/// tree keeps an index of such znodes, so that members find the schedules without a walk.
pub(crate) const SCHEDULE_MARKER: &str = "quorate:schedule";

/// Lists the servers and their addresses, in a cluster that serves ZooKeeper clients.
pub(crate) const SERVER_LIST: &str = "/zookeeper/config";
/// The znodes that ZooKeeper clients rely on. They can be changed, but not deleted.
pub(crate) const ZOOKEEPER: [&str; 3] = ["/zookeeper", SERVER_LIST, "/zookeeper/quota"];

/// Returns whether `path` is at or below a reserved znode.
pub(crate) fn contains(path: &str) -> bool {
    let is_below =
        |reserved| path.strip_prefix(reserved).is_some_and(|rest: &str| rest.starts_with('/'));
    [STOPPING, SUCCEEDED, FOUNDED]
        .into_iter()
        .any(|reserved| path == reserved || is_below(reserved))
}

/// Returns the path of `op` if it changes a reserved znode or could keep members from changing one.
///
/// Clients may create [`ROOT`] as a persistent znode, and change its data and ACL. Members write as
/// superusers, so ACLs do not affect them.
pub(super) fn touched_by(op: &Op) -> Option<&str> {
    // `affects_children` tells whether the operation, if it is on `ROOT`, could delete the members'
    // znodes or prevent their creation, by giving `ROOT` an owner, a limited lifetime or a quota.
    let (path, affects_children) = match op {
        // A sequential znode gets a numeric suffix, so only its parent matters.
        Op::Create { path, mode, .. } if mode.is_sequential() => {
            return contains(path.parent_str()).then(|| path.as_str());
        }
        Op::Delete { path, .. } | Op::DeleteIfPresent { path } | Op::DeleteTree { path }
            if ZOOKEEPER.contains(&path.as_str()) =>
        {
            return Some(path.as_str());
        }
        Op::DeleteRange(range) => return touched_by_range(range),
        // With an owner or a TTL, such a znode would be deleted later.
        Op::PutLeased { path, lease: Some(_), .. } | Op::PutWithTtl { path, .. }
            if ZOOKEEPER.contains(&path.as_str()) =>
        {
            return Some(path.as_str());
        }
        Op::PutLeased { path, lease, .. } => (path.as_str(), lease.is_some()),
        Op::Create { path, mode, .. } => (path.as_str(), *mode != CreateMode::Persistent),
        Op::DeleteTree { path } | Op::PutWithTtl { path, .. } => (path.as_str(), true),
        Op::SetQuota { path, quota } => (path.as_str(), quota.is_some()),
        Op::Set { path, .. }
        | Op::Put { path, .. }
        | Op::Delete { path, .. }
        | Op::DeleteIfPresent { path }
        | Op::SetAcl { path, .. } => (path.as_str(), false),
        Op::Check(_)
        | Op::Get { .. }
        | Op::GetIfPresent { .. }
        | Op::Exists { .. }
        | Op::List(_)
        | Op::GetAcl { .. }
        | Op::Grant { .. }
        | Op::Revoke { .. } => return None,
    };
    (contains(path) || (path == ROOT && affects_children)).then_some(path)
}

/// Returns the path of `op` if it changes the data of the report of a session other than `writer`.
///
/// ACLs cannot prevent that: all services must be allowed to write below `SESSIONS`, and each
/// report inherits that ACL.
pub(super) fn foreign_report(op: &Op, writer: Option<SessionId>) -> Option<&str> {
    let (Op::Set { path, .. }
    | Op::Put { path, .. }
    | Op::PutLeased { path, .. }
    | Op::PutWithTtl { path, .. }) = op
    else {
        return None;
    };
    let name = path.as_str().strip_prefix(SESSIONS)?.strip_prefix('/')?;
    if name.contains('/') {
        return None;
    }
    let is_own = writer.is_some_and(|session| session.to_string() == name);
    if is_own { None } else { Some(path.as_str()) }
}

/// Returns the path of `op` if it can create a znode below [`SESSIONS`] that is not the report of
/// `writer`.
///
/// Session ids count up, so such a znode could take the place of a later session's report.
pub(super) fn foreign_creation(op: &Op, writer: Option<SessionId>) -> Option<&str> {
    let (path, is_sequential) = match op {
        Op::Create { path, mode, .. } => (path.as_str(), mode.is_sequential()),
        // These also create the missing ancestors.
        Op::Put { path, .. } | Op::PutLeased { path, .. } | Op::PutWithTtl { path, .. } => {
            (path.as_str(), false)
        }
        _ => return None,
    };
    let name = path.strip_prefix(SESSIONS)?.strip_prefix('/')?;
    let is_own = !is_sequential && writer.is_some_and(|session| session.to_string() == name);
    if is_own { None } else { Some(path) }
}

/// Returns whether `op` deletes [`ROOT`] with its descendants.
///
/// `touched_by` reports such an operation, but `Txn::reserved_path` lets it through if the
/// transaction has no second branch. The transaction then gets the `absence_guards`.
pub(super) fn deletes_root(op: &Op) -> bool {
    matches!(op, Op::DeleteTree { path } if path.as_str() == ROOT)
}

/// Returns the guards that hold while the members have no znode below [`ROOT`]. They make a
/// client's deletion of that subtree safe.
pub(super) fn absence_guards() -> [Guard; 3] {
    [STOPPING, SUCCEEDED, FOUNDED].map(|path| Guard {
        path: Path::new(path).expect("reserved paths are valid"),
        check: Check::Exists(false),
    })
}

/// Returns a reserved path that `range` includes or lies below.
fn touched_by_range(range: &ChildRange) -> Option<&str> {
    let parent = range.path.as_str();
    if contains(parent) {
        return Some(parent);
    }
    [ROOT, STOPPING, SUCCEEDED, FOUNDED].into_iter().chain(ZOOKEEPER).find(|path| {
        path.rsplit_once('/').is_some_and(|(its_parent, name)| {
            // For a child of the root, `its_parent` is empty.
            its_parent == parent.trim_end_matches('/') && range.bounds().contains(name)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    fn path(text: &str) -> Path {
        Path::new(text).unwrap()
    }

    fn create(prefix: &str, mode: CreateMode) -> Op {
        let path = Path::sequential_prefix(prefix).unwrap();
        Op::Create { path, data: Bytes::new(), mode, acl: None }
    }

    #[test]
    fn ranges_lifetimes_and_numbered_names_are_refused_only_if_they_reach_a_reserved_znode() {
        let range = |parent, prefix| Op::DeleteRange(ChildRange::of(path(parent)).prefix(prefix));
        let leased = |at| Op::PutLeased {
            path: path(at),
            data: Bytes::new(),
            lease: crate::base::id::LeaseId::new(1),
        };
        let expiring =
            |at| Op::PutWithTtl { path: path(at), data: Bytes::new(), ttl: Duration::from_secs(1) };
        for (op, touched) in [
            (range("/", "q"), Some(ROOT)),
            (range("/", "z"), Some("/zookeeper")),
            (range("/", "a"), None),
            (range(ROOT, "st"), Some(STOPPING)),
            (range(ROOT, "se"), None),
            (range(SUCCEEDED, "0"), Some(SUCCEEDED)),
            (leased("/zookeeper/config"), Some("/zookeeper/config")),
            (leased("/zookeeper/other"), None),
            (expiring("/zookeeper/quota"), Some("/zookeeper/quota")),
            // The suffix makes each of these a sibling of the reserved znode.
            (create(STOPPING, CreateMode::PersistentSequential), None),
            (create(ROOT, CreateMode::EphemeralSequential), None),
        ] {
            assert_eq!(touched_by(&op), touched, "{op:?}");
        }
    }

    #[test]
    fn a_session_may_create_and_change_only_its_own_record() {
        let owner = SessionId::new(7).unwrap();
        let report = format!("{SESSIONS}/{owner}");
        let put = Op::Put { path: path(&report), data: Bytes::new() };
        for (writer, is_foreign) in [(Some(owner), false), (SessionId::new(8), true), (None, true)]
        {
            assert_eq!(foreign_report(&put, writer).is_some(), is_foreign, "{writer:?}");
            assert_eq!(foreign_creation(&put, writer).is_some(), is_foreign, "{writer:?}");
        }
        for other in [SESSIONS.to_owned(), format!("{SESSIONS}7"), format!("{report}/7")] {
            let put = Op::Put { path: path(&other), data: Bytes::new() };
            assert_eq!(foreign_report(&put, None), None);
        }
        // The numeric suffix would turn the owner's id in the name into that of another session.
        let numbered = create(&report, CreateMode::EphemeralSequential);
        assert!(foreign_creation(&numbered, Some(owner)).is_some());
    }
}
