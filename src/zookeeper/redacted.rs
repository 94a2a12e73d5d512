//! The `Debug` output of the records and options that can hold a password or its hash.
//!
//! Each implementation destructures its type, so that a new field does not compile until it has
//! been shown or left out on purpose.

use std::fmt;

use super::{
    options::ConnectionOptions,
    record::{AuthPacket, ConnectRequest, ConnectResponse, Id, SaslRecord},
};

impl fmt::Debug for Id<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scheme, id } = self;
        let mut debug = f.debug_struct("Id");
        debug.field("scheme", scheme);
        match id.split_once(':') {
            // The id of `digest` is `user:hash`. Servers ignore the id of `auth`, but some clients
            // put their credentials there.
            Some((user, _secret)) if matches!(*scheme, "digest" | "auth") => {
                debug.field("user", &user).finish_non_exhaustive()
            }
            _ => debug.field("id", id).finish(),
        }
    }
}

impl fmt::Debug for AuthPacket<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, scheme, auth: _ } = self;
        f.debug_struct("AuthPacket")
            .field("kind", kind)
            .field("scheme", scheme)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for SaslRecord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SaslRecord").finish_non_exhaustive()
    }
}

impl fmt::Debug for ConnectRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol_version, last_zxid_seen, timeout, session, password: _, read_only } =
            self;
        f.debug_struct("ConnectRequest")
            .field("protocol_version", protocol_version)
            .field("last_zxid_seen", last_zxid_seen)
            .field("timeout", timeout)
            .field("session", session)
            .field("read_only", read_only)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ConnectResponse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol_version, timeout, session, password: _, read_only } = self;
        f.debug_struct("ConnectResponse")
            .field("protocol_version", protocol_version)
            .field("timeout", timeout)
            .field("session", session)
            .field("read_only", read_only)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ConnectionOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            timeout_min,
            timeout_max,
            packet_bytes_max,
            requests_max,
            watches_max,
            handshake_max,
            super_digest,
            skips_acls,
        } = self;
        f.debug_struct("ConnectionOptions")
            .field("timeout_min", timeout_min)
            .field("timeout_max", timeout_max)
            .field("packet_bytes_max", packet_bytes_max)
            .field("requests_max", requests_max)
            .field("watches_max", watches_max)
            .field("handshake_max", handshake_max)
            .field("has_super_digest", &super_digest.is_some())
            .field("skips_acls", skips_acls)
            .finish()
    }
}
