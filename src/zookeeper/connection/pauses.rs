//! The requests `auth`, which adds an identity, and `reconfig`, which changes the membership. Both
//! pause the processing of a connection's other requests.
//!
//! Either is dispatched only after all earlier requests have been answered (`must_wait`), and no
//! later request is dispatched until it has been answered itself.

use std::time::Duration;

use super::{Connection, Phase};
use crate::{
    base::id::Zxid,
    client::GatewayRequest,
    zookeeper::{
        acl::{stat_of, with_proof},
        code::ErrorCode,
        reconfig::{Reconfig, Reconfigured},
        record::{ReconfigRequest, RequestHeader},
        slot::{Awaited, Slot},
        watches::Watches,
    },
};

impl Connection {
    /// Authenticates an additional identity, and reattaches the session with it, because the member
    /// checks ACLs against the identities of the session's attachment.
    ///
    /// `proof` is the scheme and the credentials. If they are rejected, or the session cannot take
    /// another identity, the connection sends `AuthFailed` and then closes.
    pub(super) fn authenticate(&mut self, xid: i32, proof: (&str, &[u8])) {
        debug_assert!(self.slots.is_empty(), "`auth` waits for all earlier requests");
        let digest = self.options.super_digest.as_deref();
        let proven = with_proof(&self.identities, proof, digest);
        // The number of identities is limited. With the option `skips_acls`, the session also gets
        // the superuser's identity, which must fit within that limit.
        let Some(identities) = proven.filter(|proven| self.has_room_for_superuser(proven)) else {
            self.respond_to_auth(xid, ErrorCode::AuthFailed);
            // Unlike `abort`, `leave` sends the queued output before it closes the connection.
            return self.leave();
        };
        let Some(session) = self.session.map(|attached| attached.session) else {
            return self.abort();
        };
        // The client has this identity already, so the session need not be reattached.
        if identities == self.identities {
            return self.respond_to_auth(xid, ErrorCode::Ok);
        }
        self.identities = identities;
        let identities = self.session_identities();
        self.phase = Phase::Identifying { xid };
        self.member_requests.push(GatewayRequest::Attach {
            session,
            secret: self.secret,
            identities,
            // `seen` makes a member refuse a client that has seen a later state. The session stays
            // on this member, so that check is not needed.
            seen: Zxid::ZERO,
        });
    }

    /// Queues the response to the `auth` request `xid`.
    pub(super) fn respond_to_auth(&mut self, xid: i32, code: ErrorCode) {
        self.traffic.sent += 1;
        // As in ZooKeeper, this response carries no zxid.
        self.outbox.reply((xid, 0), code, |_| {});
    }

    /// Enables `reconfig` requests, which the connection's owner must then take and carry out.
    pub(in crate::zookeeper) fn with_reconfig(self) -> Self {
        Self { accepts_reconfig: true, ..self }
    }

    /// Takes the pending `reconfig` request. Respond with [`reconfigured`](Self::reconfigured).
    pub(in crate::zookeeper) fn take_reconfig(&mut self) -> Option<Reconfig> {
        self.reconfig.take()
    }

    /// Pauses the connection, and keeps a `reconfig` request for the owner to take.
    pub(super) fn reconfigure(&mut self, header: RequestHeader, request: &ReconfigRequest<'_>) {
        debug_assert!(self.slots.is_empty(), "`reconfig` waits for all earlier requests");
        self.push_slot(header, Awaited::Reconfig);
        self.phase = Phase::Reconfiguring;
        // Pings are not answered meanwhile, and a client disconnects from a server that is silent
        // for two thirds of the session timeout. The request therefore gets only one third.
        let deadline = self.now.saturating_add(self.timeout() / 3);
        let mut reconfig = Reconfig::new(request, self.session_identities(), deadline);
        reconfig.skips_acls = self.skips_acls();
        self.reconfig = Some(reconfig);
    }

    /// Sends the result of a `reconfig` to the client.
    pub(in crate::zookeeper) fn reconfigured(
        &mut self,
        result: Reconfigured,
        watches: &mut Watches,
        now: Duration,
    ) {
        self.now = now;
        // The connection has closed meanwhile.
        if self.phase != Phase::Reconfiguring {
            return;
        }
        self.phase = Phase::Serving;
        // The client is about to see the write of the new configuration.
        if let Reconfigured::Done(_, stat) = &result {
            self.zxid = self.zxid.max(stat.mzxid);
        }
        // The queue was empty before the `reconfig`, so this is its only slot.
        let Some(Slot { header, awaited: Awaited::Reconfig, .. }) = self.next_slot() else {
            return self.abort();
        };
        let reply_ids = (header.xid, self.wire_zxid());
        match result {
            Reconfigured::Done(data, stat) => {
                // Clients see the numbers of servers instead of member ids.
                let (data, stat) = self.numbering.config_znode(data, stat);
                self.outbox.node(reply_ids, Some(&data), &stat_of(&stat));
            }
            Reconfigured::Refused(code) => self.refuse(reply_ids, Some(code)),
            // An unknown outcome closes the connection without a response.
            Reconfigured::Unknown => self.refuse(reply_ids, None),
        }
        self.advance(watches, now);
    }
}
