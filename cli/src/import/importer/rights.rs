//! ACL entries, and their comparison between servers.

use std::{collections::HashSet, net::IpAddr, sync::Arc};

use quorate::{
    internal::zookeeper::{AclEntry, Id, ImportError, StoreBuilder},
    tree::Acl,
};

/// An ACL entry in ZooKeeper's form, which may have a scheme that quorate does not support.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct AclItem {
    /// The permissions, as ZooKeeper's bits.
    pub(crate) perms: i32,
    pub(crate) scheme: String,
    pub(crate) id: String,
}

pub(crate) type SharedAcl = Arc<[AclItem]>;

/// The distinct ACLs of a tree, which usually has few.
#[derive(Default)]
pub(crate) struct AclTable(HashSet<SharedAcl>);

impl AclItem {
    pub(crate) fn new(entry: &AclEntry<'_>) -> Self {
        let Id { scheme, id } = entry.id;
        Self { perms: entry.perms, scheme: scheme.to_owned(), id: id.to_owned() }
    }

    /// Returns the entry that grants all permissions to `world:anyone`.
    pub(crate) fn world() -> Self {
        Self { perms: ALL_PERMISSIONS, scheme: "world".to_owned(), id: "anyone".to_owned() }
    }

    /// Returns the placeholder for an ACL that a snapshot refers to, but does not have.
    pub(crate) fn unknown(id: i64) -> Self {
        Self { perms: ALL_PERMISSIONS, scheme: UNKNOWN.to_owned(), id: id.to_string() }
    }

    pub(crate) fn entry(&self) -> AclEntry<'_> {
        AclEntry { perms: self.perms, id: Id { scheme: &self.scheme, id: &self.id } }
    }

    /// Returns the id, with an explicit prefix length if it is an IP address.
    fn normalized_id(&self) -> String {
        let (address, bits) = self.id.split_once('/').unwrap_or((&self.id, ""));
        match address.parse::<IpAddr>() {
            Ok(address) if self.scheme == "ip" => {
                let all = if address.is_ipv4() { 32 } else { 128 };
                format!("{address}/{}", bits.parse::<u8>().unwrap_or(all))
            }
            _ => self.id.clone(),
        }
    }
}

impl AclTable {
    /// Returns the one allocation that all equal ACLs use.
    pub(crate) fn share(&mut self, acl: Vec<AclItem>) -> SharedAcl {
        if let Some(known) = self.0.get(&acl[..]) {
            return known.clone();
        }
        let acl = SharedAcl::from(acl);
        self.0.insert(acl.clone());
        acl
    }
}

/// Returns `true` if the ACLs grant the same. A server removes duplicate entries and undefined
/// permissions, and quorate omits a prefix length that covers the whole address.
pub(crate) fn are_equal(one: &[AclItem], other: &[AclItem]) -> bool {
    let grant =
        |item: &AclItem| (item.perms & ALL_PERMISSIONS, item.scheme.clone(), item.normalized_id());
    let grants = |acl: &[AclItem]| acl.iter().map(grant).collect::<HashSet<_>>();
    one == other || grants(one) == grants(other)
}

/// Converts an ACL to quorate's form. The error gives the cause and the remedy.
pub(crate) fn convert(acl: &[AclItem]) -> Result<Acl, String> {
    let entries: Vec<_> = acl.iter().map(AclItem::entry).collect();
    StoreBuilder::convert_acl(&entries).map_err(|error| match &error {
        ImportError::AclEntry { scheme, id } if scheme == UNKNOWN => format!(
            "neither the snapshot nor the log has its ACL: name one with --map-acl {UNKNOWN}:{id} \
             SCHEME:ID"
        ),
        ImportError::AclEntry { .. } => format!("{error}; replace it with --map-acl"),
        _ if acl.is_empty() => "--map-acl removes every entry of its ACL".to_owned(),
        // The ACL exceeds a limit, such as that on the number of its entries.
        _ => format!("{error}; remove some with --map-acl"),
    })
}

/// Returns `true` if the copy of a znode would get a placeholder instead of a password hash. `acl`
/// is the ACL as the server has returned it, and `mapped` is the ACL for the copy, after
/// `--map-acl`.
pub(crate) fn is_masked(acl: &[AclItem], mapped: &[AclItem]) -> bool {
    // A server replaces each hash with `x`, unless the client may administer the znode. If everyone
    // may, an `x` is the real content.
    let is_hidden = |item: &AclItem| item.scheme == "digest" && item.id.ends_with(":x");
    let admits_all = |item: &AclItem| item.scheme == "world" && item.perms & ADMIN != 0;
    mapped.iter().any(is_hidden) && !acl.iter().any(admits_all)
}

// ZooKeeper's permission bits are read (1), write (2), create (4), delete (8) and admin (16).
const ADMIN: i32 = 16;
pub(super) const ALL_PERMISSIONS: i32 = 31;
/// The scheme of [`AclItem::unknown`].
const UNKNOWN: &str = "unknown";
