//! What an operation stores beyond the life of its session.
//!
//! A cluster with an anchor can lose its tree, so it refuses such operations outside the subtrees
//! that the application can rebuild (docs/design/anchor.md, "What may be stored").
//!
//! The ACL of a creation from a ZooKeeper client does not count, because its locks give their
//! default ACL to their empty parents. For a sequential znode, the parent must be listed.

use super::{Acl, Grant, Op, Principal, Rights};

/// Where an operation stores a value, an ACL or a quota that its author expects to find again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Persistence<'a> {
    /// It stores nothing like that.
    None,
    /// It does so at this path. For a sequential znode, that is the parent.
    At(&'a str),
    /// It does so unless the znode that it finds at this path is ephemeral.
    UnlessEphemeral(&'a str),
}

/// The cause and the remedies, for the messages of the refusals.
pub(crate) const NOT_REBUILDABLE: &str = "a cluster with an anchor can lose its tree. If the \
    application can rebuild that subtree, list it in the call of `anchor` or `pod_builder`. For \
    data that must last, use founders with disks";

impl Op {
    pub(crate) fn persistence(&self, is_for_zookeeper: bool) -> Persistence<'_> {
        let at = |path, stores| if stores { Persistence::At(path) } else { Persistence::None };
        match self {
            Self::Create { mode, .. } if mode.is_ephemeral() => Persistence::None,
            Self::Create { path, data, mode, acl } => {
                // ZooKeeper's clients give their default ACL to the empty parents of their locks,
                // and do so again in a new cluster.
                let protects = !is_for_zookeeper && acl.as_ref().is_some_and(protects);
                let path = if mode.is_sequential() { path.parent_str() } else { path.as_str() };
                at(path, protects || !data.is_empty())
            }
            // These create a znode without an owner if there is none.
            Self::Put { path, data }
            | Self::PutLeased { path, data, lease: None }
            | Self::PutWithTtl { path, data, .. } => at(path.as_str(), !data.is_empty()),
            Self::SetQuota { path, quota } => at(path.as_str(), quota.is_some()),
            Self::Set { data, .. } if data.is_empty() => Persistence::None,
            Self::SetAcl { acl, .. } if acl.is_open() => Persistence::None,
            Self::Set { path, .. } | Self::SetAcl { path, .. } => {
                Persistence::UnlessEphemeral(path.as_str())
            }
            Self::PutLeased { lease: Some(_), .. }
            | Self::Delete { .. }
            | Self::DeleteIfPresent { .. }
            | Self::DeleteTree { .. }
            | Self::DeleteRange(_)
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::Check(_)
            | Self::Get { .. }
            | Self::GetIfPresent { .. }
            | Self::Exists { .. }
            | Self::List(_)
            | Self::GetAcl { .. } => Persistence::None,
        }
    }
}

/// Returns whether the ACL of a new, empty znode can protect anything. One that only lets everyone
/// read, as that of a drain's marker does, keeps the znode empty.
fn protects(acl: &Acl) -> bool {
    let read_only = Grant { principal: Principal::World, rights: Rights::READ };
    !acl.is_open() && acl.grants() != [read_only]
}
