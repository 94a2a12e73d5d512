//! Conversions between protobuf messages and ACLs, identities and quotas.

use std::net::IpAddr;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;

use super::CommandError;
use crate::base::{
    item::put_delimited,
    op::{Acl, DigestId, Grant, Identities, Identity, Principal, Quota, Rights, Subject},
    proto::{self, grant_record, identity_record},
};

/// Encodes an ACL as length-delimited entries. The result is never empty, so a protobuf message can
/// use empty bytes for a missing ACL.
pub(crate) fn acl_to_bytes(acl: &Acl) -> Bytes {
    let mut out = BytesMut::new();
    for grant in acl.grants() {
        use grant_record::Principal as Proto;
        let principal = match &grant.principal {
            Principal::World => Proto::World(true),
            Principal::Auth => Proto::Auth(true),
            Principal::Digest(id) => Proto::Digest(digest_to_proto(id)),
            Principal::Ip { addr, bits } => {
                Proto::Ip(proto::IpRecord { addr: ip_to_bytes(addr), bits: u32::from(*bits) })
            }
            Principal::X509(subject) => Proto::X509(text(subject.as_str())),
        };
        let rights = grant.rights.bits().into();
        put_delimited(&mut out, &proto::GrantRecord { rights, principal: Some(principal) });
    }
    out.freeze()
}

pub(crate) fn acl_from_bytes(mut bytes: Bytes) -> Result<Acl, CommandError> {
    use grant_record::Principal as Proto;
    let invalid = || CommandError::Field("acl");
    let mut grants = Vec::new();
    while bytes.has_remaining() {
        // `Acl::new` checks this bound only at the end. It is checked here too, so that short
        // protobuf messages cannot make the decoder allocate without bound.
        if grants.len() == Acl::GRANTS_MAX {
            return Err(invalid());
        }
        let proto = proto::GrantRecord::decode_length_delimited(&mut bytes)
            .map_err(|_| CommandError::Malformed("grant"))?;
        let rights = u8::try_from(proto.rights).ok().and_then(Rights::from_bits);
        let principal = match proto.principal.ok_or(CommandError::UnknownKind)? {
            Proto::World(true) => Principal::World,
            Proto::Auth(true) => Principal::Auth,
            // These fields only select a variant, so the encoder always writes `true`.
            Proto::World(false) | Proto::Auth(false) => return Err(invalid()),
            Proto::Digest(bytes) => Principal::Digest(digest(&bytes)?),
            Proto::Ip(address) => Principal::Ip {
                addr: ip(&address.addr)?,
                bits: u8::try_from(address.bits).map_err(|_| invalid())?,
            },
            Proto::X509(bytes) => Principal::X509(subject(&bytes)?),
        };
        // Do not ignore a permission from a later release: members that know it would grant it.
        grants.push(Grant { principal, rights: rights.ok_or(CommandError::UnknownKind)? });
    }
    Acl::new(grants).map_err(|_| invalid())
}

/// Encodes identities as length-delimited items.
pub(crate) fn identities_to_bytes(identities: &Identities) -> Bytes {
    let mut out = BytesMut::new();
    for identity in identities.as_slice() {
        use identity_record::Kind as Proto;
        let kind = match identity {
            Identity::Digest(id) => Proto::Digest(digest_to_proto(id)),
            Identity::Ip(addr) => Proto::Ip(ip_to_bytes(addr)),
            Identity::X509(subject) => Proto::X509(text(subject.as_str())),
            Identity::Super => Proto::Super(true),
        };
        put_delimited(&mut out, &proto::IdentityRecord { kind: Some(kind) });
    }
    out.freeze()
}

pub(crate) fn identities_from_bytes(mut bytes: Bytes) -> Result<Identities, CommandError> {
    use identity_record::Kind as Proto;
    let invalid = || CommandError::Field("identities");
    let mut identities = Vec::new();
    while bytes.has_remaining() {
        // As for an ACL, this bounds the memory that the decoder allocates.
        if identities.len() == Identities::MAX {
            return Err(invalid());
        }
        let proto = proto::IdentityRecord::decode_length_delimited(&mut bytes)
            .map_err(|_| CommandError::Malformed("identity"))?;
        identities.push(match proto.kind.ok_or(CommandError::UnknownKind)? {
            Proto::Digest(bytes) => Identity::Digest(digest(&bytes)?),
            Proto::Ip(bytes) => Identity::Ip(ip(&bytes)?),
            Proto::X509(bytes) => Identity::X509(subject(&bytes)?),
            Proto::Super(true) => Identity::Super,
            Proto::Super(false) => return Err(invalid()),
        });
    }
    Identities::new(identities).map_err(|_| invalid())
}

pub(crate) fn quota_to_proto(quota: &Quota) -> proto::QuotaRecord {
    proto::QuotaRecord {
        nodes_hard: quota.nodes_hard,
        bytes_hard: quota.bytes_hard,
        nodes_soft: quota.nodes_soft,
        bytes_soft: quota.bytes_soft,
    }
}

pub(crate) fn quota_from_proto(proto: &proto::QuotaRecord) -> Quota {
    Quota {
        nodes_hard: proto.nodes_hard,
        bytes_hard: proto.bytes_hard,
        nodes_soft: proto.nodes_soft,
        bytes_soft: proto.bytes_soft,
    }
}

fn digest_to_proto(id: &DigestId) -> proto::DigestRecord {
    proto::DigestRecord { user: text(id.user()), hash: text(id.hash()) }
}

fn digest(proto: &proto::DigestRecord) -> Result<DigestId, CommandError> {
    DigestId::new(utf8(&proto.user)?, utf8(&proto.hash)?).map_err(|_| CommandError::Field("digest"))
}

fn subject(bytes: &[u8]) -> Result<Subject, CommandError> {
    Subject::new(utf8(bytes)?).map_err(|_| CommandError::Field("subject"))
}

fn ip_to_bytes(addr: &IpAddr) -> Bytes {
    match addr {
        IpAddr::V4(addr) => Bytes::copy_from_slice(&addr.octets()),
        IpAddr::V6(addr) => Bytes::copy_from_slice(&addr.octets()),
    }
}

fn ip(bytes: &[u8]) -> Result<IpAddr, CommandError> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Ok(octets.into());
    }
    let octets = <[u8; 16]>::try_from(bytes).map_err(|_| CommandError::Field("address"))?;
    Ok(octets.into())
}

fn utf8(bytes: &[u8]) -> Result<&str, CommandError> {
    std::str::from_utf8(bytes).map_err(|_| CommandError::Field("text"))
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acls_round_trip_and_invalid_ones_are_rejected() {
        let id = DigestId::new("ann", "hash").unwrap();
        let subject = Subject::new("CN=ann").unwrap();
        let (v4, v6) = ("10.0.0.1".parse().unwrap(), "fe80::1".parse().unwrap());
        let principals = [
            Principal::World,
            Principal::Auth,
            Principal::Digest(id.clone()),
            Principal::Ip { addr: v4, bits: 0 },
            Principal::Ip { addr: v6, bits: 128 },
            Principal::X509(subject.clone()),
        ];
        let rights = [Rights::NONE, Rights::READ, Rights::ALL].into_iter().cycle();
        let grants = principals.into_iter().zip(rights);
        let acl = Acl::new(grants.map(|(principal, rights)| Grant { principal, rights })).unwrap();
        let bytes = acl_to_bytes(&acl);
        assert_eq!(acl_from_bytes(bytes.clone()), Ok(acl));
        let all = [
            Identity::Digest(id),
            Identity::Ip(v4),
            Identity::Ip(v6),
            Identity::X509(subject),
            Identity::Super,
        ];
        let identities = Identities::new(all).unwrap();
        let identity_bytes = identities_to_bytes(&identities);
        assert_eq!(identities_from_bytes(identity_bytes.clone()), Ok(identities));
        assert_eq!(identities_from_bytes(Bytes::new()), Ok(Identities::none()));
        assert!(acl_from_bytes(Bytes::new()).is_err(), "an empty list is none");
        // A truncated ACL may decode only if the cut is between two entries.
        for end in 1..bytes.len() {
            if let Ok(shorter) = acl_from_bytes(bytes.slice(..end)) {
                assert_eq!(acl_to_bytes(&shorter), bytes.slice(..end), "cut between two grants");
            }
        }
        // 20 identities exceed `Identities::MAX`, which is 16.
        let many: Bytes = identity_bytes.repeat(4).into();
        assert_eq!(identities_from_bytes(many), Err(CommandError::Field("identities")));
        // 66 entries exceed `Acl::GRANTS_MAX`, which is 64.
        let many: Bytes = bytes.repeat(11).into();
        assert_eq!(acl_from_bytes(many), Err(CommandError::Field("acl")));
        // The known permissions are the five lowest bits, so 32 is one that a later release may
        // define.
        let bits = proto::GrantRecord {
            rights: 32,
            principal: Some(grant_record::Principal::World(true)),
        };
        let mut out = BytesMut::new();
        put_delimited(&mut out, &bits);
        assert_eq!(acl_from_bytes(out.freeze()), Err(CommandError::UnknownKind));
    }
}
