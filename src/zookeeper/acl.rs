//! Conversion of ACLs, identities, stats and errors to and from ZooKeeper's forms.

use crate::{
    base::op::{
        Acl, DigestId, Grant, Identities, Identity, LimitName, OpError, Principal, Rights, Stat,
        Subject,
    },
    client::Error,
    core::request::{RequestError, SubmitError},
    zookeeper::{
        code::ErrorCode,
        record::{AclEntry, Id, StatRecord},
    },
};

/// Converts an ACL that a client with the identities `who` sets. Returns `None` if it is invalid.
pub(super) fn acl_of(entries: &[AclEntry<'_>], who: &Identities) -> Option<Acl> {
    let mut grants: Vec<Grant> = Vec::with_capacity(entries.len().min(Acl::GRANTS_MAX));
    for entry in entries {
        let grant = grant_of(entry)?;
        if !grants.contains(&grant) {
            // Stop early, because the search for duplicates takes quadratic time. A list that is
            // only one entry over the limit is rejected by `Acl::new` below.
            if grants.len() > Acl::GRANTS_MAX {
                return None;
            }
            grants.push(grant);
        }
    }
    // Like ZooKeeper, validate the ACL before accessing any znode. `resolve` fails if the ACL has
    // an `auth` entry, but the client has no identity to put in its place.
    Acl::new(grants).ok().filter(|acl| acl.resolve(who).is_some())
}

/// Converts an ACL entry. Returns `None` if its scheme is unsupported or its id is invalid.
pub(super) fn grant_of(entry: &AclEntry<'_>) -> Option<Grant> {
    // Bits other than the five known permissions are ignored.
    let rights = u8::try_from(entry.perms & i32::from(Rights::ALL.bits())).ok()?;
    Some(Grant { principal: principal(&entry.id)?, rights: Rights::from_bits(rights)? })
}

/// Parses `world:anyone`, `auth:`, `digest:USER:HASH`, `ip:ADDRESS[/BITS]` or `x509:SUBJECT`.
fn principal(id: &Id<'_>) -> Option<Principal> {
    match id.scheme {
        "world" if id.id == "anyone" => Some(Principal::World),
        "auth" => Some(Principal::Auth),
        "digest" => {
            let (user, hash) = id.id.split_once(':')?;
            if hash.contains(':') {
                return None;
            }
            Some(Principal::Digest(DigestId::new(user, hash).ok()?))
        }
        "ip" => {
            let (addr, bits) = match id.id.split_once('/') {
                Some((addr, bits)) => (addr, Some(bits)),
                None => (id.id, None),
            };
            let addr: std::net::IpAddr = addr.parse().ok()?;
            let bits_max = if addr.is_ipv4() { 32 } else { 128 };
            let bits = match bits {
                Some(bits) => bits.parse().ok()?,
                None => bits_max,
            };
            if bits > bits_max {
                return None;
            }
            Some(Principal::Ip { addr, bits })
        }
        "x509" => Some(Principal::X509(Subject::new(id.id).ok()?)),
        _ => None,
    }
}

/// Returns the scheme and id of a principal.
pub(super) fn scheme_of(principal: &Principal) -> (&'static str, String) {
    match principal {
        Principal::World => ("world", "anyone".into()),
        Principal::Auth => ("auth", String::new()),
        Principal::Digest(id) => ("digest", format!("{}:{}", id.user(), id.hash())),
        Principal::Ip { addr, bits } => {
            let bits_max = if addr.is_ipv4() { 32 } else { 128 };
            let is_single_host = *bits == bits_max;
            ("ip", if is_single_host { addr.to_string() } else { format!("{addr}/{bits}") })
        }
        Principal::X509(subject) => ("x509", subject.as_str().into()),
    }
}

/// Returns the scheme and user that ZooKeeper's request `whoAmI` reports for an identity.
pub(super) fn user_of(identity: &Identity) -> (&'static str, String) {
    match identity {
        Identity::Digest(id) => ("digest", id.user().into()),
        Identity::Ip(addr) => ("ip", addr.to_string()),
        Identity::X509(subject) => ("x509", subject.as_str().into()),
        Identity::Super => ("super", String::new()),
    }
}

/// Returns `current` plus the identity that the credentials in `proof` authenticate. Returns `None`
/// if the scheme is unsupported, the user name is too long, or the client would have too many
/// identities.
///
/// As in ZooKeeper, no password is wrong: each yields the identity with its hash, the Base64 of the
/// SHA-1 of `user:password`, and ACLs decide what that identity may do. If `user:HASH` equals
/// `super_digest`, the client also becomes the superuser.
pub(super) fn with_proof(
    current: &Identities,
    (scheme, proof): (&str, &[u8]),
    super_digest: Option<&str>,
) -> Option<Identities> {
    let mut all = current.as_slice().to_vec();
    match scheme {
        // The connection already has its IP identity.
        "ip" => {}
        "digest" => {
            // The credentials are `user:password`.
            let user = proof.split(|&byte| byte == b':').next().unwrap_or_default();
            let user = String::from_utf8_lossy(user);
            let digest = DigestId::of_proof(&user, proof).ok()?;
            if super_digest == Some(&format!("{user}:{}", digest.hash())) {
                all.push(Identity::Super);
            }
            all.push(Identity::Digest(digest));
        }
        _ => return None,
    }
    // A repeated login must not count towards the limit on identities.
    let mut distinct: Vec<Identity> = Vec::with_capacity(all.len());
    for identity in all {
        if !distinct.contains(&identity) {
            distinct.push(identity);
        }
    }
    Identities::new(distinct).ok()
}

/// Truncates a counter to 32 bits, so that it wraps as in ZooKeeper.
pub(super) fn wrapped(count: u64) -> i32 {
    count as i32
}

/// Converts an expected version. Returns `None` for -1, which matches any version.
pub(super) fn version_of(version: i32) -> Option<u64> {
    match version {
        -1 => None,
        // Other negative values come from a counter that has wrapped.
        version => Some(u64::from(u32::from_be_bytes(version.to_be_bytes()))),
    }
}

/// Converts a stat to its wire record.
pub(super) fn stat_of(stat: &Stat) -> StatRecord {
    // Java has no unsigned integers, so the protocol has none.
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    StatRecord {
        czxid: signed(stat.czxid.as_u64()),
        mzxid: signed(stat.mzxid.as_u64()),
        ctime: signed(stat.ctime_ms),
        mtime: signed(stat.mtime_ms),
        version: wrapped(stat.version),
        cversion: wrapped(stat.cversion),
        aversion: wrapped(stat.aversion),
        // Also 0 for containers and TTL znodes: a non-zero owner means ephemeral.
        ephemeral_owner: stat.owner.map_or(0, |owner| signed(owner.as_u64())),
        data_length: i32::try_from(stat.data_length).unwrap_or(i32::MAX),
        num_children: i32::try_from(stat.children).unwrap_or(i32::MAX),
        pzxid: signed(stat.pzxid.as_u64()),
    }
}

/// Returns the error code for the client, or `None` if the connection must close because the
/// outcome of the request or the state of the session is unknown.
pub(super) fn code_of(error: &Error) -> Option<ErrorCode> {
    match error {
        Error::Request(RequestError::Op(error)) => code_of_op(error),
        Error::Submit(SubmitError::Limit { limit, .. }) => Some(code_of_limit(*limit)),
        // ZooKeeper has no codes for these, and its clients do not retry after this one.
        Error::Submit(SubmitError::Reserved { .. } | SubmitError::NotRebuildable { .. }) => {
            Some(ErrorCode::NoAuth)
        }
        Error::Submit(SubmitError::Path(_)) => Some(ErrorCode::BadArguments),
        Error::Submit(SubmitError::Overloaded { .. } | SubmitError::RateLimited { .. }) => {
            Some(ErrorCode::ThrottledOp)
        }
        Error::Submit(SubmitError::DiskFull) => Some(ErrorCode::SystemError),
        _ => None,
    }
}

/// Like [`code_of`], for an error of the state machine.
pub(super) fn code_of_op(error: &OpError) -> Option<ErrorCode> {
    Some(match error {
        OpError::NoNode { .. } => ErrorCode::NoNode,
        OpError::NodeExists { .. } => ErrorCode::NodeExists,
        OpError::BadVersion { .. } | OpError::GuardFailed { .. } => ErrorCode::BadVersion,
        OpError::NotEmpty { .. } => ErrorCode::NotEmpty,
        OpError::NoChildrenForEphemerals { .. } => ErrorCode::NoChildrenForEphemerals,
        // ZooKeeper's clients make no lasting writes.
        OpError::Ephemeral { .. } => ErrorCode::BadArguments,
        // The root can be neither created nor deleted. A deletion of it is refused before it is
        // submitted, so this was a create.
        OpError::Root => ErrorCode::NodeExists,
        OpError::NoAuth { .. } | OpError::NotRebuildable { .. } => ErrorCode::NoAuth,
        OpError::InvalidAcl { .. } => ErrorCode::InvalidAcl,
        OpError::Quota { .. } => ErrorCode::QuotaExceeded,
        OpError::Limit { limit, .. } => code_of_limit(*limit),
        // One operation of a transaction has failed.
        OpError::InTxn { cause, .. } => return code_of_op(cause),
        // The session has ended or moved, or the sequence numbers of its writes are out of step
        // (`Gap`, `AlreadyAcknowledged`), so the connection can no longer use it. The client finds
        // out more when it reconnects.
        OpError::SessionEnded { .. }
        | OpError::Moved { .. }
        | OpError::BadSecret { .. }
        | OpError::Gap { .. }
        | OpError::AlreadyAcknowledged { .. } => return None,
        _ => ErrorCode::SystemError,
    })
}

fn code_of_limit(limit: LimitName) -> ErrorCode {
    match limit {
        LimitName::Nodes
        | LimitName::Ephemerals
        | LimitName::QuotaNodes
        | LimitName::QuotaBytes
        | LimitName::NestedQuotas => ErrorCode::QuotaExceeded,
        // The session has too many unacknowledged replies, which is a temporary condition.
        LimitName::WindowCount | LimitName::WindowBytes => ErrorCode::ThrottledOp,
        _ => ErrorCode::BadArguments,
    }
}
