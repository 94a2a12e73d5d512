//! ACL entries, and their comparison between servers.

use std::net::IpAddr;

use quorate::zookeeper::{AclEntry, Id};

/// An ACL entry.
#[derive(Clone)]
pub(crate) struct AclItem {
    perms: i32,
    scheme: String,
    id: String,
}

impl AclItem {
    pub(crate) fn new(entry: &AclEntry<'_>) -> Self {
        let Id { scheme, id } = entry.id;
        Self { perms: entry.perms, scheme: scheme.to_owned(), id: id.to_owned() }
    }

    /// Returns the entry that grants all permissions to `world:anyone`.
    pub(crate) fn world() -> Self {
        Self { perms: 31, scheme: "world".to_owned(), id: "anyone".to_owned() }
    }

    pub(crate) fn entry(&self) -> AclEntry<'_> {
        AclEntry { perms: self.perms, id: Id { scheme: &self.scheme, id: &self.id } }
    }

    /// Returns the id, with an explicit prefix length if it is an IP address.
    fn plain_id(&self) -> String {
        let (address, bits) = self.id.split_once('/').unwrap_or((&self.id, ""));
        match address.parse::<IpAddr>() {
            Ok(address) if self.scheme == "ip" => {
                let all = if address.is_ipv4() { "32" } else { "128" };
                format!("{address}/{}", if bits.is_empty() { all } else { bits })
            }
            _ => self.id.clone(),
        }
    }
}

/// Returns `true` if the ACLs are equal after normalizing IP addresses. quorate omits a prefix
/// length that covers the whole address.
pub(crate) fn are_equal(one: &[AclItem], other: &[AclItem]) -> bool {
    let grant = |it: &AclItem| (it.perms, it.scheme.clone(), it.plain_id());
    one.iter().map(grant).eq(other.iter().map(grant))
}
