//! Identities, access control lists (ACLs) and quotas.
//!
//! The application, or a transport that authenticated the client, supplies a session's identities;
//! this module does not verify them. They are part of the replicated state, so every replica makes
//! the same decision when it applies a command. The five permissions are those of ZooKeeper
//! (Programmer's Guide, "ZooKeeper access control using ACLs"): creating or deleting a znode
//! requires a permission on its parent.

use std::{fmt, net::IpAddr, ops::BitOr, sync::Arc};

use thiserror::Error;

/// A set of ZooKeeper's five ACL permissions.
///
/// ```
/// use quorate::tree::Rights;
/// let rights = Rights::READ | Rights::WRITE;
/// assert!(rights.contains(Rights::READ) && !rights.contains(Rights::ADMIN));
/// assert_eq!(format!("{rights:?}"), "rw");
/// ```
#[doc(alias("Perms", "Permissions"))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Rights(u8);

impl Rights {
    /// No permissions.
    pub const NONE: Self = Self(0);
    /// Permission to read the znode, its children's names and its ACL, and to use it in guards.
    pub const READ: Self = Self(1);
    /// Permission to set the znode's data.
    pub const WRITE: Self = Self(2);
    /// Permission to create children of the znode.
    pub const CREATE: Self = Self(4);
    /// Permission to delete children of the znode.
    pub const DELETE: Self = Self(8);
    /// Permission to set the znode's ACL and the quotas of its children.
    pub const ADMIN: Self = Self(16);
    /// All permissions.
    pub const ALL: Self = Self(31);

    /// Converts from ZooKeeper's permission bits. Returns `None` if an unknown bit is set.
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits > Self::ALL.0 {
            return None;
        }
        Some(Self(bits))
    }

    /// Returns ZooKeeper's permission bits.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Returns `true` if this set includes all of `rights`.
    pub const fn contains(self, rights: Self) -> bool {
        self.0 & rights.0 == rights.0
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The letters are in the order of the bits.
        let letters = "rwcda".chars().enumerate();
        let mut held = letters.filter(|(bit, _)| self.0 & 1 << bit != 0);
        held.try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}

/// A user name and password hash, as in ZooKeeper's `digest` scheme.
///
/// Both are opaque and are compared together. The hash is hidden in `Debug` output and from callers
/// without [`Rights::ADMIN`].
#[derive(Clone, PartialEq, Eq)]
pub struct DigestId {
    user: Arc<str>,
    hash: Arc<str>,
}

impl DigestId {
    /// Creates an id from a user name and a password hash.
    ///
    /// # Errors
    ///
    /// Returns [`AccessError::TooLong`] if either exceeds [`Acl::TEXT_BYTES_MAX`] bytes.
    pub fn new(user: &str, hash: &str) -> Result<Self, AccessError> {
        check_text(user)?;
        check_text(hash)?;
        Ok(Self { user: user.into(), hash: hash.into() })
    }

    /// Creates an id from a user name and a password. As in ZooKeeper, the hash is the
    /// Base64-encoded SHA-1 of `user:password`.
    ///
    /// # Errors
    ///
    /// Returns [`AccessError::TooLong`] if `user` exceeds [`Acl::TEXT_BYTES_MAX`] bytes.
    ///
    /// ```
    /// let ann = quorate::tree::DigestId::of_password("ann", "pw")?;
    /// assert_eq!(ann.hash(), "RYbu6l5aZwqon8VWmkcGvezdzfc=");
    /// # Ok::<(), quorate::tree::AccessError>(())
    /// ```
    #[cfg(any(feature = "tcp", feature = "zookeeper"))]
    pub fn of_password(user: &str, password: &str) -> Result<Self, AccessError> {
        Self::of_proof(user, format!("{user}:{password}").as_bytes())
    }

    /// Creates an id by hashing `proof`, which has the form `user:password`.
    #[cfg(any(feature = "tcp", feature = "zookeeper"))]
    pub(crate) fn of_proof(user: &str, proof: &[u8]) -> Result<Self, AccessError> {
        use base64::{Engine as _, engine::general_purpose::STANDARD};
        use sha1::{Digest as _, Sha1};

        Self::new(user, &STANDARD.encode(Sha1::digest(proof)))
    }

    /// Returns the user name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the password hash, or `x` if the ACL was read without [`Rights::ADMIN`].
    pub fn hash(&self) -> &str {
        &self.hash
    }
}

impl fmt::Debug for DigestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DigestId({:?}, ..)", self.user)
    }
}

/// The subject of an X.509 certificate that the application or the transport has verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subject(Arc<str>);

impl Subject {
    /// Creates a subject from its text.
    ///
    /// # Errors
    ///
    /// Returns [`AccessError::TooLong`] if it exceeds [`Acl::TEXT_BYTES_MAX`] bytes.
    pub fn new(subject: &str) -> Result<Self, AccessError> {
        check_text(subject)?;
        Ok(Self(subject.into()))
    }

    /// Returns the subject as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The clients that an ACL entry applies to.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Principal {
    /// All clients (`world:anyone`).
    World,
    /// The client that sets the ACL (`auth`). It is replaced by that client's digest and X.509
    /// identities when the ACL is stored.
    Auth,
    /// Clients that authenticated with this user's password (`digest`).
    Digest(DigestId),
    /// Clients that connect from this network (`ip`).
    Ip {
        /// The network address.
        addr: IpAddr,
        /// The prefix length: at most 32 for IPv4, and 128 for IPv6.
        bits: u8,
    },
    /// Clients that authenticated with a certificate for this subject (`x509`).
    X509(Subject),
}

/// An identity of a client, as authenticated by the application or the transport.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Identity {
    /// The client knows this user's password.
    Digest(DigestId),
    /// The client connects from this address.
    Ip(IpAddr),
    /// The client has a certificate for this subject.
    X509(Subject),
    /// A superuser, which bypasses all ACLs.
    Super,
}

impl Identity {
    /// Returns whether an ACL entry for `principal` applies to this identity.
    fn matches(&self, principal: &Principal) -> bool {
        match (self, principal) {
            (_, Principal::World) => true,
            (Self::Digest(own), Principal::Digest(id)) => own == id,
            (Self::X509(own), Principal::X509(subject)) => own == subject,
            (Self::Ip(own), Principal::Ip { addr, bits }) => is_in_network(*own, *addr, *bits),
            _ => false,
        }
    }

    /// Returns the principal that replaces [`Principal::Auth`] for this identity, if any.
    fn principal(&self) -> Option<Principal> {
        match self {
            Self::Digest(id) => Some(Principal::Digest(id.clone())),
            Self::X509(subject) => Some(Principal::X509(subject.clone())),
            Self::Ip(_) | Self::Super => None,
        }
    }
}

/// All identities of a client. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Identities(Option<Arc<[Identity]>>);

impl Identities {
    /// The maximum number of identities of one client.
    pub const MAX: usize = 16;

    /// Returns the empty set: an anonymous client, with only the permissions of
    /// [`Principal::World`].
    pub const fn none() -> Self {
        Self(None)
    }

    /// Returns a set that contains only [`Identity::Super`], which bypasses all ACLs.
    pub fn superuser() -> Self {
        Self(Some([Identity::Super].into()))
    }

    /// Creates a set from `identities`.
    ///
    /// # Errors
    ///
    /// Returns [`AccessError::TooMany`] if there are more than [`Identities::MAX`].
    pub fn new(identities: impl IntoIterator<Item = Identity>) -> Result<Self, AccessError> {
        let identities: Arc<[Identity]> = identities.into_iter().collect();
        check_count("identities", identities.len(), Self::MAX)?;
        // The empty set has only one representation, so that it equals `none()`.
        Ok(Self(Some(identities).filter(|identities| !identities.is_empty())))
    }

    /// Returns the identities in their original order.
    pub fn as_slice(&self) -> &[Identity] {
        self.0.as_deref().unwrap_or(&[])
    }

    pub(crate) fn is_super(&self) -> bool {
        self.as_slice().contains(&Identity::Super)
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_slice().fmt(f)
    }
}

/// An ACL entry: a principal and its permissions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The clients that the entry applies to.
    pub principal: Principal,
    /// The permissions that they are granted.
    pub rights: Rights,
}

/// An access control list (ACL). Anything that it does not grant is denied. Cloning is cheap.
///
/// ```
/// use quorate::tree::{Acl, DigestId, Grant, Principal, Rights};
/// let acl = Acl::new([
///     Grant { principal: Principal::World, rights: Rights::READ },
///     Grant {
///         principal: Principal::Digest(DigestId::new("ann", "hash")?),
///         rights: Rights::ALL,
///     },
/// ])?;
/// assert!(!format!("{acl:?}").contains("hash"));
/// assert!(Acl::new([]).is_err(), "an ACL must have at least one entry");
/// # Ok::<(), quorate::tree::AccessError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acl(Arc<[Grant]>);

impl Acl {
    /// The maximum number of entries in an ACL.
    pub const GRANTS_MAX: usize = 64;
    /// The maximum length of a user name, password hash or certificate subject, in bytes.
    pub const TEXT_BYTES_MAX: usize = 256;

    /// Creates an ACL from its entries.
    ///
    /// # Errors
    ///
    /// Returns an [`AccessError`] if there are no entries or more than [`Acl::GRANTS_MAX`], or if a
    /// prefix length exceeds the length of its IP address.
    pub fn new(grants: impl IntoIterator<Item = Grant>) -> Result<Self, AccessError> {
        let grants: Arc<[Grant]> = grants.into_iter().collect();
        if grants.is_empty() {
            return Err(AccessError::Empty);
        }
        check_count("grants", grants.len(), Self::GRANTS_MAX)?;
        for grant in &*grants {
            if let Principal::Ip { addr, bits } = grant.principal {
                let max = if addr.is_ipv4() { 32 } else { 128 };
                check_count("bits of an address", bits.into(), max)?;
            }
        }
        Ok(Self(grants))
    }

    /// Returns an ACL that grants all permissions to all clients: ZooKeeper's
    /// `OPEN_ACL_UNSAFE`.
    #[doc(alias = "OPEN_ACL_UNSAFE")]
    pub fn open() -> Self {
        Self([Grant { principal: Principal::World, rights: Rights::ALL }].into())
    }

    /// Returns an ACL that grants all permissions to the client that sets it: ZooKeeper's
    /// `CREATOR_ALL_ACL`.
    #[doc(alias = "CREATOR_ALL_ACL")]
    pub fn creator() -> Self {
        Self([Grant { principal: Principal::Auth, rights: Rights::ALL }].into())
    }

    /// Returns the entries in their original order.
    pub fn grants(&self) -> &[Grant] {
        &self.0
    }

    /// Returns whether this ACL equals [`Acl::open`].
    pub(crate) fn is_open(&self) -> bool {
        matches!(&*self.0, [Grant { principal: Principal::World, rights: Rights::ALL }])
    }

    /// Returns whether `who` has all of `rights`. Each may come from a different entry.
    pub(crate) fn allows(&self, who: &Identities, rights: Rights) -> bool {
        // `World` is tested separately, because it also applies to a client without any identity.
        let applies = |grant: &&Grant| {
            grant.principal == Principal::World
                || who.as_slice().iter().any(|identity| identity.matches(&grant.principal))
        };
        let applicable = self.0.iter().filter(applies);
        let granted = applicable.fold(Rights::NONE, |all, grant| all | grant.rights);
        who.is_super() || granted.contains(rights)
    }

    /// Replaces [`Principal::Auth`] with the identities in `who`. Returns `None` if `who` has no
    /// identity to substitute, or if the result has too many entries.
    pub(crate) fn resolve(&self, who: &Identities) -> Option<Self> {
        if self.0.iter().all(|grant| grant.principal != Principal::Auth) {
            return Some(self.clone());
        }
        let mut grants = Vec::new();
        for grant in &*self.0 {
            if grant.principal != Principal::Auth {
                grants.push(grant.clone());
                continue;
            }
            let before = grants.len();
            let own = who.as_slice().iter().filter_map(Identity::principal);
            grants.extend(own.map(|principal| Grant { principal, rights: grant.rights }));
            if grants.len() == before {
                return None;
            }
        }
        Self::new(grants).ok()
    }

    /// Returns a copy with the password hashes masked, for callers without the admin permission.
    pub(crate) fn masked(&self) -> Self {
        let masked = |grant: &Grant| match &grant.principal {
            Principal::Digest(id) => {
                let id = DigestId { user: Arc::clone(&id.user), hash: "x".into() };
                Grant { principal: Principal::Digest(id), rights: grant.rights }
            }
            _ => grant.clone(),
        };
        Self(self.0.iter().map(masked).collect())
    }

    /// Returns the size that counts against limits.
    pub(crate) fn bytes(&self) -> usize {
        let text = |grant: &Grant| match &grant.principal {
            Principal::Digest(id) => id.user.len() + id.hash.len(),
            Principal::X509(subject) => subject.0.len(),
            Principal::World | Principal::Auth | Principal::Ip { .. } => 0,
        };
        self.0.iter().map(|grant| GRANT_BYTES + text(grant)).sum()
    }

    /// The maximum value of [`bytes`](Self::bytes).
    pub(crate) const BYTES_MAX: usize = Self::GRANTS_MAX * (GRANT_BYTES + 2 * Self::TEXT_BYTES_MAX);
}

/// Limits on a subtree: the znode that the quota is set on, and all its descendants.
///
/// A write that would increase the usage beyond a hard limit is rejected. A soft limit rejects
/// nothing; use [`Usage::warns`] to check it. ACLs do not count towards the byte limits. A quota is
/// deleted with its znode, so a client that may delete and recreate the znode can remove the quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// The hard limit on the number of znodes.
    pub nodes_hard: Option<u64>,
    /// The hard limit on the total size of the data, in bytes.
    pub bytes_hard: Option<u64>,
    /// The soft limit on the number of znodes.
    pub nodes_soft: Option<u64>,
    /// The soft limit on the total size of the data, in bytes.
    pub bytes_soft: Option<u64>,
}

/// The current usage of a subtree that has a [`Quota`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The number of znodes, including the root of the subtree.
    pub nodes: u64,
    /// The total size of the data, in bytes.
    pub bytes: u64,
}

impl Usage {
    /// Returns `true` if the usage exceeds a soft limit of `quota`.
    pub fn warns(&self, quota: &Quota) -> bool {
        quota.nodes_soft.is_some_and(|max| self.nodes > max)
            || quota.bytes_soft.is_some_and(|max| self.bytes > max)
    }
}

/// An invalid ACL, identity or set of identities.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum AccessError {
    /// The ACL has no entries, which would lock out all clients.
    #[error("ACL must have at least one entry")]
    Empty,
    /// A count exceeds its limit.
    #[error("too many {what}: got {value}, the maximum is {max}")]
    TooMany {
        /// The name of the items that were counted.
        what: &'static str,
        /// The actual count.
        value: usize,
        /// The maximum allowed count.
        max: usize,
    },
    /// A user name, password hash or certificate subject is too long.
    #[error("user name, password hash or subject must be at most {max} bytes long, got {value}")]
    TooLong {
        /// The actual length, in bytes.
        value: usize,
        /// The maximum allowed length, in bytes.
        max: usize,
    },
}

fn check_count(what: &'static str, value: usize, max: usize) -> Result<(), AccessError> {
    if value > max {
        return Err(AccessError::TooMany { what, value, max });
    }
    Ok(())
}

fn check_text(text: &str) -> Result<(), AccessError> {
    let value = text.len();
    let max = Acl::TEXT_BYTES_MAX;
    if value > max {
        return Err(AccessError::TooLong { value, max });
    }
    Ok(())
}

/// Returns whether two addresses are of the same family and share their first `bits` bits.
fn is_in_network(own: IpAddr, addr: IpAddr, bits: u8) -> bool {
    let bits = u32::from(bits);
    let has_same_prefix = |differing: u128, width: u32| match width.checked_sub(bits) {
        // With a prefix of length 0, an IPv6 address is shifted out completely, which `checked_shr`
        // reports as `None`.
        Some(host_bits) => differing.checked_shr(host_bits).unwrap_or(0) == 0,
        None => false,
    };
    match (own, addr) {
        (IpAddr::V4(own), IpAddr::V4(addr)) => {
            has_same_prefix((own.to_bits() ^ addr.to_bits()).into(), 32)
        }
        (IpAddr::V6(own), IpAddr::V6(addr)) => has_same_prefix(own.to_bits() ^ addr.to_bits(), 128),
        _ => false,
    }
}

/// The approximate size of an ACL entry, excluding its strings.
const GRANT_BYTES: usize = 48;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_compared_bit_by_bit() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (own, addr, bits, expected) in [
            ("10.1.2.3", "10.1.2.3", 32, true),
            ("10.1.2.3", "10.1.2.2", 32, false),
            ("10.1.2.3", "10.1.2.2", 31, true),
            ("10.1.2.3", "10.1.0.0", 16, true),
            ("10.1.2.3", "10.2.0.0", 16, false),
            ("10.1.2.3", "99.9.9.9", 0, true),
            ("fe80::1", "fe80::", 64, true),
            ("fe80::1", "fe80::", 128, false),
            ("fe81::1", "fe80::", 16, false),
            ("::1", "::", 0, true),
            ("10.1.2.3", "::", 0, false),
            ("::1", "0.0.0.0", 0, false),
        ] {
            assert_eq!(is_in_network(ip(own), ip(addr), bits), expected, "{own} {addr}/{bits}");
        }
    }

    #[test]
    fn permissions_of_several_grants_add_up() {
        let ann = DigestId::new("ann", "hash").unwrap();
        let (read, write) = (Rights::READ, Rights::WRITE);
        let grants = [(Principal::World, read), (Principal::Digest(ann.clone()), write)];
        let acl = Acl::new(grants.map(|(principal, rights)| Grant { principal, rights })).unwrap();
        let ann = Identities::new([Identity::Digest(ann)]).unwrap();
        assert!(acl.allows(&ann, read | write) && acl.allows(&Identities::none(), read));
        assert!(!acl.allows(&Identities::none(), read | write));
        assert!(!acl.allows(&ann, read | write | Rights::ADMIN));
    }

    #[test]
    fn every_bound_is_refused_with_its_value() {
        let long = "x".repeat(257);
        let too_long = AccessError::TooLong { value: 257, max: 256 };
        assert_eq!(DigestId::new(&long, ""), Err(too_long.clone()));
        assert_eq!(DigestId::new("", &long), Err(too_long.clone()));
        assert_eq!(Subject::new(&long), Err(too_long));
        let grant = Grant { principal: Principal::World, rights: Rights::READ };
        let many = Acl::new(vec![grant; 65]);
        assert_eq!(many, Err(AccessError::TooMany { what: "grants", value: 65, max: 64 }));
        assert_eq!(Acl::new([]), Err(AccessError::Empty));
        for (addr, max) in [("10.0.0.1", 32), ("::1", 128)] {
            let (addr, bits) = (addr.parse().unwrap(), max as u8 + 1);
            let principal = Principal::Ip { addr, bits };
            let (what, value) = ("bits of an address", max + 1);
            let refused = Err(AccessError::TooMany { what, value, max });
            assert_eq!(Acl::new([Grant { principal, rights: Rights::READ }]), refused);
        }
        let many = Identities::new(vec![Identity::Super; 17]);
        assert_eq!(many, Err(AccessError::TooMany { what: "identities", value: 17, max: 16 }));
    }

    #[test]
    fn the_creator_needs_at_least_one_verified_identity() {
        let id = |user| DigestId::new(user, "secret").unwrap();
        let (ann, bob) = (Identity::Digest(id("ann")), Identity::Digest(id("bob")));
        let ip = Identity::Ip("10.0.0.1".parse().unwrap());
        let who = Identities::new([ann, ip.clone(), bob]).unwrap();
        let kept = Acl::creator().resolve(&who).unwrap();
        let principals: Vec<_> = kept.grants().iter().map(|it| it.principal.clone()).collect();
        assert_eq!(principals, [Principal::Digest(id("ann")), Principal::Digest(id("bob"))]);
        let nobody = [Identities::none(), Identities::new([ip, Identity::Super]).unwrap()];
        assert!(nobody.iter().all(|who| Acl::creator().resolve(who).is_none()));
        assert_eq!(Acl::open().resolve(&nobody[0]), Some(Acl::open()));
        for text in [format!("{kept:?}"), format!("{who:?}"), format!("{:?}", kept.masked())] {
            assert!(text.contains("ann") && !text.contains("secret"), "{text}");
        }
        assert!(kept.masked().grants().iter().all(|grant| {
            matches!(&grant.principal, Principal::Digest(id) if id.hash() == "x")
        }));
    }
}
