//! Request dispatch.
//!
//! Each request takes a slot, which waits either for a result from the member, or only until it is
//! at the front of the queue (`Awaited::Local`). `auth` needs no slot, because it is dispatched
//! only when the queue is empty.

use bytes::Bytes;

use super::Connection;
use crate::{
    client::GatewayRequest,
    core::request::Consistency,
    zookeeper::{
        code::{ErrorCode, OpCode},
        jute::JuteError,
        record::RequestHeader,
        request::Request,
        slot::{Awaited, LocalRequest, MultiPlan, Slot, read_of, txn_of, view_of},
    },
};

impl Connection {
    /// Decodes and dispatches a packet that follows the handshake.
    pub(super) fn request(&mut self, packet: Bytes) {
        let Ok(header) = Request::header(&packet) else {
            return self.abort();
        };
        match Request::decode(&packet) {
            Ok((_, Request::Auth(request))) => {
                self.authenticate(header.xid, (request.scheme, request.auth.unwrap_or_default()));
            }
            Ok((_, Request::Reconfig(reconfig))) if self.accepts_reconfig => {
                self.reconfigure(header, &reconfig)
            }
            Ok((_, request)) => self.submit(header, &request, &packet),
            // As in ZooKeeper, an unknown operation closes the connection, but a malformed request
            // does not. An invalid operation within a multi, such as a nested multi, only makes
            // that request malformed.
            Err(JuteError::Operation(op)) if op == header.op && !is_multi(op) => {
                self.push_slot(header, Awaited::Local(LocalRequest::Unknown));
            }
            // Unlike other malformed requests, a malformed `auth` closes the connection without a
            // response.
            Err(_) if header.op == OpCode::Auth.number() => self.abort(),
            Err(error) => {
                let code = match error {
                    // The multi has too many operations to be decoded. It gets the same code as one
                    // that is decoded, and then exceeds the cluster's limit on operations.
                    JuteError::Parts { .. } => ErrorCode::BadArguments,
                    _ => ErrorCode::MarshallingError,
                };
                self.push_slot(header, Awaited::Local(LocalRequest::Refused(code)));
            }
        }
    }

    /// Reserves the slot for a request's response, and queues a request for the member if the
    /// connection cannot answer by itself.
    fn submit(&mut self, header: RequestHeader, request: &Request<'_>, packet: &Bytes) {
        let awaited = match request {
            Request::Ping => Ok(Awaited::Local(LocalRequest::Ping)),
            Request::WhoAmI => Ok(Awaited::Local(LocalRequest::WhoAmI)),
            Request::AddWatch(_) | Request::CheckWatches(_) | Request::RemoveWatches(_) => {
                Ok(Awaited::Local(LocalRequest::Watch(packet.clone())))
            }
            Request::Sasl(_) => {
                // SASL is not supported. The listener reads this flag to log a warning.
                self.has_tried_sasl = true;
                Ok(Awaited::Local(LocalRequest::Sasl))
            }
            // With the option `skips_acls`, the session is a superuser's, so the member would let
            // it change quorate's own znodes, such as those below `/quorate`. The connection must
            // refuse that itself.
            request if request.op().is_write() && self.needs_own_acl_check(request) => {
                Err(ErrorCode::NoAuth)
            }
            // A `reconfig` changes the membership, which the connection's owner must carry out. The
            // listener offers that with `with_reconfig`, so the request gets here only under
            // another owner.
            Request::Reconfig(_) => Err(ErrorCode::Unimplemented),
            Request::CloseSession => {
                self.member_requests.push(GatewayRequest::Close);
                Ok(Awaited::Close)
            }
            Request::Multi(parts) if parts.is_empty() => {
                Ok(Awaited::Local(LocalRequest::EmptyMulti))
            }
            Request::Multi(parts) => {
                // The plan maps the results of the transaction back to the requests in the multi.
                let (plan, txn) = MultiPlan::of(parts, (packet, &self.identities));
                self.member_requests.push(GatewayRequest::Txn(txn));
                Ok(Awaited::Multi(Box::new(plan)))
            }
            request if request.op().is_write() => self.submit_write(request, packet),
            request => self.submit_read(request, packet),
        };
        match awaited {
            Ok(awaited) => self.push_slot_with_bytes(packet.len(), header, awaited),
            Err(code) => self.push_slot(header, Awaited::Local(LocalRequest::Refused(code))),
        }
    }

    /// Queues a single write for the member. Returns what its slot waits for.
    fn submit_write(
        &mut self,
        request: &Request<'_>,
        packet: &Bytes,
    ) -> Result<Awaited, ErrorCode> {
        let txn = txn_of(request, (packet, &self.identities))?;
        self.member_requests.push(GatewayRequest::Txn(txn));
        Ok(Awaited::Write(request.op()))
    }

    /// Queues a read for the member. Returns what its slot waits for.
    fn submit_read(&mut self, request: &Request<'_>, packet: &Bytes) -> Result<Awaited, ErrorCode> {
        // A `sync` makes the member catch up with the leader. A read behind a pending sync must see
        // every write that the sync waits for, so it is linearizable too. Both can share one
        // request to the leader for its commit index.
        let follows_sync = self.slots.syncs > 0;
        let consistency = if follows_sync { Consistency::Linearizable } else { Consistency::Local };
        let (read, awaited) = if self.needs_own_acl_check(request) {
            // With `skips_acls`, the member would read one of quorate's own znodes as a superuser.
            // On a view of the tree, the connection can check the ACLs against the identities that
            // the client has proven.
            view_of(packet, consistency)
        } else {
            read_of(request, packet, consistency)?
        };
        self.member_requests.push(read);
        Ok(awaited)
    }

    /// Appends a slot that retains no packet, and so does not count towards the limit on the bytes
    /// of pending requests.
    pub(super) fn push_slot(&mut self, header: RequestHeader, awaited: Awaited) {
        self.push_slot_with_bytes(0, header, awaited);
    }

    fn push_slot_with_bytes(&mut self, bytes: usize, header: RequestHeader, awaited: Awaited) {
        self.slots.push(Slot { header, arrived_at: self.now, bytes, awaited });
    }
}

fn is_multi(op: i32) -> bool {
    [OpCode::Multi, OpCode::MultiRead].iter().any(|multi| multi.number() == op)
}
