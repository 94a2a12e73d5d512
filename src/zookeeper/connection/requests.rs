//! Request dispatch.
//!
//! Responses are sent in the order of the requests, so each request takes a *slot* in a queue. The
//! slot waits either for a result from the member, or only until it is at the front of the queue
//! (`Waits::Local`). `auth` needs no slot, because it is dispatched only when the queue is empty.

use bytes::Bytes;

use super::Connection;
use crate::{
    client::GatewayRequest,
    node::Consistency,
    op::{Body, Op, Step},
    zookeeper::{
        code::{ErrorCode, OpCode},
        jute::JuteError,
        record::RequestHeader,
        request::Request,
        slot::{LocalRequest, Plan, Slot, Waits, read_of, txn_of, view_of},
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
            Ok((_, Request::Reconfig(reconfig))) if self.reconfigures => {
                self.reconfigure(header, &reconfig)
            }
            Ok((_, request)) => self.submit(header, &request, &packet),
            // As in ZooKeeper, an unknown operation closes the connection, but a malformed request
            // does not. An invalid operation within a multi, such as a nested multi, only makes
            // that request malformed.
            Err(JuteError::Operation(op)) if op == header.op && !is_multi(op) => {
                self.push_slot(header, Waits::Local(LocalRequest::Unknown));
            }
            // The exception is a malformed `auth`, which closes the connection without a response.
            Err(_) if header.op == OpCode::Auth.number() => self.abort(),
            Err(error) => {
                let code = match error {
                    // The multi has too many operations to be decoded. It gets the same code as one
                    // that is decoded, and then exceeds the cluster's limit on operations.
                    JuteError::Parts { .. } => ErrorCode::BadArguments,
                    _ => ErrorCode::MarshallingError,
                };
                self.push_slot(header, Waits::Local(LocalRequest::Refused(code)));
            }
        }
    }

    /// Reserves the slot for a request's response, and queues a request for the member if the
    /// connection cannot answer by itself.
    fn submit(&mut self, header: RequestHeader, request: &Request<'_>, packet: &Bytes) {
        let waits = match request {
            Request::Ping => Ok(Waits::Local(LocalRequest::Ping)),
            Request::WhoAmI => Ok(Waits::Local(LocalRequest::WhoAmI)),
            Request::AddWatch(_) | Request::CheckWatches(_) | Request::RemoveWatches(_) => {
                Ok(Waits::Local(LocalRequest::Watch(packet.clone())))
            }
            Request::Sasl(_) => {
                // SASL is not supported. The listener reads this flag to log a warning.
                self.has_tried_sasl = true;
                Ok(Waits::Local(LocalRequest::Sasl))
            }
            // With `skips_acls`, the session is a superuser's, so the member would let it change
            // quorate's own znodes. The connection must refuse that itself.
            request if request.op().is_write() && self.needs_own_acl_check(request) => {
                Err(ErrorCode::NoAuth)
            }
            // `request` has already dispatched a `reconfig` if the connection's owner handles them.
            Request::Reconfig(_) => Err(ErrorCode::Unimplemented),
            Request::CloseSession => {
                self.asks.push(GatewayRequest::Close);
                Ok(Waits::Close)
            }
            Request::Multi(parts) if parts.is_empty() => Ok(Waits::Local(LocalRequest::EmptyMulti)),
            Request::Multi(parts) => {
                let (plan, txn) = Plan::of(parts, (packet, &self.identities));
                self.asks.push(GatewayRequest::Txn(txn));
                Ok(Waits::Multi(Box::new(plan)))
            }
            request if request.op().is_write() => self.submit_write(request, packet),
            request => self.submit_read(request, packet),
        };
        match waits {
            Ok(waits) => self.push_slot_with_bytes(packet.len(), header, waits),
            Err(code) => self.push_slot(header, Waits::Local(LocalRequest::Refused(code))),
        }
    }

    /// Queues a single write for the member. Returns what its slot waits for.
    fn submit_write(&mut self, request: &Request<'_>, packet: &Bytes) -> Result<Waits, ErrorCode> {
        let mut txn = txn_of(request, (packet, &self.identities))?;
        if let Body::One(Step { op: Op::Create { path, .. }, .. }) = txn.body() {
            // The release of a service's lock may have removed the parent since the client saw it.
            let restores_parent = self.seen_paths.restores(path.parent_str());
            txn = txn.with_parents(restores_parent);
        }
        self.asks.push(GatewayRequest::Txn(txn));
        Ok(Waits::Write(request.op()))
    }

    /// Queues a read for the member. Returns what its slot waits for.
    fn submit_read(&mut self, request: &Request<'_>, packet: &Bytes) -> Result<Waits, ErrorCode> {
        // A read behind a pending sync must see every write that the sync waits for, so it is
        // linearizable too. The two can share one read round.
        let follows_sync = self.slots.syncs > 0;
        let consistency = if follows_sync { Consistency::Linearizable } else { Consistency::Local };
        let (ask, waits) = if self.needs_own_acl_check(request) {
            // The member would read as a superuser. On a view of the tree, the connection can check
            // the ACLs against the identities that the client has proven.
            view_of(packet, consistency)
        } else {
            read_of(request, packet, consistency)?
        };
        self.asks.push(ask);
        Ok(waits)
    }

    /// Appends a slot that does not count towards the limit on the bytes of pending requests.
    pub(super) fn push_slot(&mut self, header: RequestHeader, waits: Waits) {
        self.push_slot_with_bytes(0, header, waits);
    }

    fn push_slot_with_bytes(&mut self, bytes: usize, header: RequestHeader, waits: Waits) {
        self.slots.push(Slot { header, since: self.now, bytes, waits });
    }
}

fn is_multi(op: i32) -> bool {
    [OpCode::Multi, OpCode::MultiRead].iter().any(|multi| multi.number() == op)
}
