//! The effect of [`skips_acls`](crate::zookeeper::ConnectionOptions::skips_acls).
//!
//! The option lets every ZooKeeper client ignore ACLs. The session then has the superuser's
//! identity, and the connection protects quorate's own znodes: it refuses to change them, and reads
//! them with the identities that the client has proven. Quorate's *own* znodes are those at and
//! below `/quorate`.

use std::borrow::Cow;

use super::Connection;
use crate::{
    base::op::{Identities, Identity, reserved},
    zookeeper::{request::Request, system_znodes::CONFIG},
};

impl Connection {
    /// Returns the identities with which the member performs the client's requests.
    pub(super) fn session_identities(&self) -> Identities {
        if !self.skips_acls() {
            return self.identities.clone();
        }
        let all = self.identities.as_slice().iter().cloned().chain([Identity::Super]);
        Identities::new(all).expect("`has_room_for_superuser` has left a place")
    }

    /// Returns whether the limit on identities leaves room for the superuser's beside those that
    /// the client has `proven`. No room is needed without `skips_acls`, or if the client is the
    /// superuser.
    pub(super) fn has_room_for_superuser(&self, proven: &Identities) -> bool {
        let all = proven.as_slice().iter().cloned().chain([Identity::Super]);
        !self.options.skips_acls || proven.is_super() || Identities::new(all).is_ok()
    }

    /// Returns the identities against which the ACL of `path` is checked.
    pub(super) fn identities_at(&self, path: &str) -> Cow<'_, Identities> {
        if self.skips_acls() && !is_own(path) {
            return Cow::Owned(Identities::superuser());
        }
        Cow::Borrowed(&self.identities)
    }

    /// Returns whether `request` concerns one of quorate's own znodes, while the session is a
    /// superuser's only because of `skips_acls`.
    pub(super) fn needs_own_acl_check(&self, request: &Request<'_>) -> bool {
        self.skips_acls() && concerns_own_znode(request)
    }

    /// Returns whether the option applies. It does not apply to a client that has authenticated as
    /// the superuser, which may also change quorate's own znodes.
    pub(super) fn skips_acls(&self) -> bool {
        self.options.skips_acls && !self.identities.is_super()
    }
}

/// Returns whether `request` reads or changes one of quorate's own znodes. The list of members in
/// `/zookeeper/config` and the quotas of own znodes are protected against changes too.
fn concerns_own_znode(request: &Request<'_>) -> bool {
    let is_write_protected = |path: &str| {
        is_own(path) || is_within(CONFIG, path) || path.strip_prefix(QUOTAS).is_some_and(is_own)
    };
    match request {
        Request::Create(_, request) => is_write_protected(request.path),
        Request::CreateTtl(request) => is_write_protected(request.path),
        Request::Delete(request) => is_write_protected(request.path),
        Request::SetData(request) => is_write_protected(request.path),
        Request::SetAcl(request) => is_write_protected(request.path),
        Request::Check(request) => is_own(request.path),
        Request::Exists(request)
        | Request::GetData(request)
        | Request::GetChildren(request)
        | Request::GetChildren2(request) => is_own(request.path),
        Request::GetAcl(request) | Request::GetAllChildrenNumber(request) => is_own(request.path),
        Request::Multi(parts) | Request::MultiRead(parts) => parts.iter().any(concerns_own_znode),
        // The events of watches are checked when they are sent. None of the other requests reads or
        // writes a znode that the client names.
        Request::AddWatch(_)
        | Request::CheckWatches(_)
        | Request::RemoveWatches(_)
        | Request::SetWatches(_)
        | Request::SetWatches2(_)
        | Request::Auth(_)
        | Request::CloseSession
        | Request::GetEphemerals(_)
        | Request::Ping
        | Request::Reconfig(_)
        | Request::Sasl(_)
        | Request::Sync(_)
        | Request::WhoAmI => false,
    }
}

fn is_own(path: &str) -> bool {
    is_within(reserved::ROOT, path)
}

fn is_within(root: &str, path: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The quota of a path is set through the znodes below this prefix plus that path.
const QUOTAS: &str = "/zookeeper/quota";
