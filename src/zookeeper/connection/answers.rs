//! Conversion of the member's results into responses.
//!
//! The member answers in the order of the slots, so a result belongs to the oldest slot. A result
//! that does not fit that slot closes the connection. `reply_ids` are the two numbers in the header
//! of a response: the xid, and the zxid that the client has now seen.

use std::cmp::Ordering;

use super::{Connection, OUTPUT_ABORT_BYTES, Phase};
use crate::{
    base::{
        id::Zxid,
        op::{OpError, Outcome},
        path::Path,
    },
    client::{Error, GatewayRequest},
    core::{namespace::View, node::ReadOutcome, request::RequestError},
    zookeeper::{
        acl::{code_of, code_of_op, stat_of, user_of},
        code::{ErrorCode, OpCode, WatcherType},
        jute::Jute,
        record::{
            ClientIdentity, Create2Response, NumberResponse, PathRecord, SaslRecord, WhoAmIResponse,
        },
        request::Request,
        response::{PartResponse, Response},
        slot::{Awaited, LocalRequest, MultiPlan, Slot, Slots, checked_path},
        view,
        watches::{Kind, Watches},
    },
};

impl Connection {
    /// Answers the requests at the front of the queue that need no result from the member.
    pub(super) fn answer_local_requests(&mut self, watches: &mut Watches) {
        while matches!(self.slots.first(), Some(Slot { awaited: Awaited::Local(_), .. })) {
            let Some(Slot { header, awaited: Awaited::Local(request), .. }) = self.next_slot()
            else {
                return;
            };
            let reply_ids = (header.xid, self.wire_zxid());
            let mut code = ErrorCode::Ok;
            let body = match request {
                // As in ZooKeeper, an unknown operation closes the connection after the response.
                LocalRequest::Unknown => {
                    self.outbox.reply(reply_ids, ErrorCode::Unimplemented, |_| {});
                    return self.leave();
                }
                LocalRequest::Ping => Response::Empty,
                // SASL is not supported. Like a ZooKeeper server without it, send no token.
                LocalRequest::Sasl => Response::Sasl(SaslRecord { token: None }),
                LocalRequest::Refused(refused) => {
                    code = refused;
                    Response::Empty
                }
                LocalRequest::EmptyMulti => Response::Multi(Vec::new()),
                LocalRequest::Watch(packet) => {
                    let op = Request::header(&packet).map(|header| header.op);
                    code = self.execute_watch_request(&packet, watches);
                    match code {
                        // Of `addWatch`, `checkWatches` and `removeWatches`, only the first has a
                        // response with a body, which is the number 0.
                        ErrorCode::Ok if op == Ok(OpCode::AddWatch.number()) => {
                            Response::Number(NumberResponse { number: 0 })
                        }
                        _ => Response::Empty,
                    }
                }
                LocalRequest::WhoAmI => {
                    self.who_am_i(reply_ids);
                    continue;
                }
            };
            self.outbox.reply(reply_ids, code, |out| body.write(out));
        }
    }

    fn who_am_i(&mut self, reply_ids: (i32, i64)) {
        let all: Vec<_> = self.identities.as_slice().iter().map(user_of).collect();
        let clients = all.iter().map(|(scheme, user)| ClientIdentity { scheme, user }).collect();
        self.outbox.reply(reply_ids, ErrorCode::Ok, |out| WhoAmIResponse { clients }.write(out));
    }

    /// Executes an `addWatch`, `checkWatches` or `removeWatches` request.
    fn execute_watch_request(&self, packet: &[u8], watches: &mut Watches) -> ErrorCode {
        let Ok((_, request)) = Request::decode(packet) else {
            return ErrorCode::MarshallingError;
        };
        let (Request::AddWatch(watched)
        | Request::CheckWatches(watched)
        | Request::RemoveWatches(watched)) = &request
        else {
            return ErrorCode::MarshallingError;
        };
        let path = match checked_path(watched.path) {
            Ok(path) => path,
            Err(code) => return code,
        };
        let found = match (&request, watched.kind, WatcherType::from_number(watched.kind)) {
            // For `addWatch`, the field is a mode: 0 is persistent, and 1 is persistent and
            // recursive.
            (Request::AddWatch(_), mode @ (0 | 1), _) => {
                let kind = if mode == 0 { Kind::Persistent } else { Kind::Recursive };
                return match watches.add(self.id_and_watch_limit(), kind, path) {
                    Ok(()) => ErrorCode::Ok,
                    Err(code) => code,
                };
            }
            (Request::CheckWatches(_), _, Some(watcher_type)) => {
                watches.has(self.id, watcher_type, &path)
            }
            (Request::RemoveWatches(_), _, Some(watcher_type)) => {
                watches.remove(self.id, watcher_type, &path)
            }
            // In ZooKeeper, an unknown mode or watcher type is a decoding error.
            _ => return ErrorCode::MarshallingError,
        };
        if found { ErrorCode::Ok } else { ErrorCode::NoWatcher }
    }

    /// Returns the connection's id and its watch limit.
    fn id_and_watch_limit(&self) -> (u64, usize) {
        (self.id, self.options.watches_max)
    }

    /// Answers the oldest pending request with the result of its write or close.
    pub(super) fn answer_write(&mut self, zxid: Zxid, result: Result<Outcome, Error>) {
        self.zxid = self.zxid.max(zxid);
        let Some(Slot { header, awaited, .. }) = self.next_slot() else {
            return self.abort();
        };
        let reply_ids = (header.xid, self.wire_zxid());
        match awaited {
            Awaited::Write(op) => self.respond_to_write(reply_ids, op, result),
            Awaited::Multi(plan) => self.respond_to_multi(reply_ids, &plan, result),
            // The ephemeral znodes may still exist, so the close must not be confirmed. The client
            // has to retry, or wait for the session to expire.
            Awaited::Close if !has_ended(&result) => self.abort(),
            Awaited::Close => {
                self.outbox.reply(reply_ids, ErrorCode::Ok, |_| {});
                self.session = None;
                self.member_requests.push(GatewayRequest::Leave);
                self.phase = Phase::Closing;
                self.has_closed_session = true;
                // Requests after the close are not answered.
                self.slots = Slots::default();
            }
            _ => self.abort(),
        }
    }

    /// Responds to a write other than `multi`.
    fn respond_to_write(
        &mut self,
        reply_ids: (i32, i64),
        op: OpCode,
        result: Result<Outcome, Error>,
    ) {
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                // A `check` is submitted as two guards: that the znode exists, and that it has the
                // version. ZooKeeper reports the failure of the first as `NoNode`.
                let code = match (&error, op) {
                    (
                        Error::Request(RequestError::Op(OpError::InTxn { index: 0, cause })),
                        OpCode::Check,
                    ) if matches!(**cause, OpError::GuardFailed { .. }) => Some(ErrorCode::NoNode),
                    _ => code_of(&error),
                };
                return self.refuse(reply_ids, code);
            }
        };
        // The request may have become several operations, as when it also sets a quota. The last is
        // then the one that it asked for.
        let outcome = match &outcome {
            Outcome::Txn { results, .. } => results.last().unwrap_or(&outcome),
            single => single,
        };
        let body = response_of(op, outcome);
        self.outbox.reply(reply_ids, ErrorCode::Ok, |out| body.write(out));
    }

    /// Responds with an error code. `None` means that the outcome of the request or the state of
    /// the session is unknown, and closes the connection.
    pub(super) fn refuse(&mut self, reply_ids: (i32, i64), code: Option<ErrorCode>) {
        match code {
            Some(code) => self.outbox.reply(reply_ids, code, |_| {}),
            None => self.abort(),
        }
    }

    /// Responds to a `multi` with one result for each of its parts, the requests in it.
    /// `plan.parts` has the operation code of each part, and `plan.ops` maps each operation of the
    /// transaction to its part and an error code.
    fn respond_to_multi(
        &mut self,
        reply_ids: (i32, i64),
        plan: &MultiPlan,
        result: Result<Outcome, Error>,
    ) {
        let parts: Vec<PartResponse<'_>> = match &result {
            Ok(Outcome::Txn { results, .. }) => successful_parts(plan, results),
            Err(Error::Request(RequestError::Op(OpError::InTxn { index, cause }))) => {
                let failed_op = usize::try_from(*index).ok().and_then(|index| plan.ops.get(index));
                let Some(&(failed_part, planned_code)) = failed_op else {
                    return self.abort();
                };
                let code = match &**cause {
                    // The plan has the code for a failed guard. It also has the code for an invalid
                    // part. Such a part is submitted as a deletion of the root, which always fails
                    // with `Root`, so that the transaction fails at that position.
                    OpError::GuardFailed { .. } | OpError::Root => Some(planned_code),
                    cause => code_of_op(cause),
                };
                let Some(code) = code else {
                    return self.abort();
                };
                // ZooKeeper reports every part of a failed multi as an error: `Ok` for those before
                // the cause, and `RuntimeInconsistency` for those after it.
                let code = |part: usize| match part.cmp(&failed_part) {
                    Ordering::Less => ErrorCode::Ok,
                    Ordering::Equal => code,
                    Ordering::Greater => ErrorCode::RuntimeInconsistency,
                };
                let all = 0..plan.parts.len();
                all.map(|part| PartResponse::Failed(code(part).number())).collect()
            }
            Ok(_) => return self.abort(),
            Err(error) => return self.refuse(reply_ids, code_of(error)),
        };
        self.outbox.reply(reply_ids, ErrorCode::Ok, |out| Response::Multi(parts).write(out));
    }

    /// Answers the oldest pending request with the result of its read, and sets the watch that it
    /// asked for.
    pub(super) fn answer_read(
        &mut self,
        zxid: Zxid,
        result: Result<ReadOutcome, Error>,
        watches: &mut Watches,
    ) {
        self.zxid = self.zxid.max(zxid);
        let Some(Slot { header, awaited, .. }) = self.next_slot() else {
            return self.abort();
        };
        let reply_ids = (header.xid, self.wire_zxid());
        let watcher = self.id_and_watch_limit();
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return self.refuse(reply_ids, code_of(&error)),
        };
        match (awaited, outcome) {
            (Awaited::Exists(path, watch), ReadOutcome::Exists(stat)) => {
                // The watch is set even if the znode is missing, and then reports its creation.
                let watch_result =
                    if watch { watches.add(watcher, Kind::Data, path) } else { Ok(()) };
                match watch_result.and(stat.ok_or(ErrorCode::NoNode)) {
                    Ok(stat) => {
                        self.outbox
                            .reply(reply_ids, ErrorCode::Ok, |out| stat_of(&stat).write(out));
                    }
                    Err(code) => self.refuse(reply_ids, Some(code)),
                }
            }
            (Awaited::Data(path, watch), ReadOutcome::Node { data, stat }) => {
                // In `/zookeeper/config`, clients see the numbers of servers instead of member ids.
                let (data, stat) = self.numbering.znode(&path, data, stat);
                let watch_result =
                    if watch { watches.add(watcher, Kind::Data, path) } else { Ok(()) };
                match watch_result {
                    Ok(()) => {
                        // ZooKeeper tells null data from empty data.
                        self.outbox.node(reply_ids, (!stat.null).then_some(&data), &stat_of(&stat));
                    }
                    Err(code) => self.refuse(reply_ids, Some(code)),
                }
            }
            // A `sync` is a read that only waits until the member has caught up (`Barrier`). Its
            // response repeats the path in its request.
            (Awaited::Sync(packet), ReadOutcome::Barrier) => match Request::decode(&packet) {
                Ok((_, Request::Sync(request))) => {
                    self.outbox.reply(reply_ids, ErrorCode::Ok, |out| request.write(out));
                }
                _ => self.abort(),
            },
            (Awaited::View(packet), ReadOutcome::View(view)) => {
                self.respond_from_view(reply_ids, &packet, *view, watches);
            }
            _ => self.abort(),
        }
    }

    /// Responds to a request that is evaluated on a view of the tree.
    fn respond_from_view(
        &mut self,
        reply_ids: (i32, i64),
        packet: &[u8],
        tree: View,
        watches: &mut Watches,
    ) {
        let (Ok((_, request)), Some(session)) = (Request::decode(packet), self.session) else {
            return self.abort();
        };
        if self.outbox.len() > OUTPUT_ABORT_BYTES {
            // The client keeps requesting large responses without reading them.
            return self.abort();
        }
        // With the option `skips_acls`, the view is a superuser's. ACLs still apply to quorate's
        // own znodes, below `/quorate`, so a request for one of those gets the view of the
        // identities that the client has proven.
        let needs_own_acl_check = self.needs_own_acl_check(&request);
        let tree = &if needs_own_acl_check { tree.seen_by(self.identities.clone()) } else { tree };
        let watcher = self.id_and_watch_limit();
        let mut watch = |kind, path| watches.add(watcher, kind, path);
        // After a reconnect, the client restores its watches, and gets the events that it has
        // missed before the response.
        if let Some(restored) = view::all_watches(&request) {
            let mut fired = Vec::new();
            let notify = |kind, path: &Path| fired.push((kind, path.clone()));
            if view::set_watches(&restored, tree, watch, notify).is_err() {
                // Clients ignore an error here, and would wait for events that never arrive.
                return self.abort();
            }
            for (kind, path) in fired {
                // A missed event has no zxid. See `send_event`.
                self.send_event(None, kind, &path);
            }
            return self.outbox.reply(reply_ids, ErrorCode::Ok, |_| {});
        }
        let mut body = Vec::new();
        let result =
            view::read(&request, tree, session.session, self.numbering, &mut watch, &mut body);
        match result {
            Ok(()) => self.outbox.reply(reply_ids, ErrorCode::Ok, |out| out.append(&mut body)),
            Err(code) => self.refuse(reply_ids, Some(code)),
        }
    }
}

/// Returns whether the result of a close shows that the session has ended.
fn has_ended(closed: &Result<Outcome, Error>) -> bool {
    matches!(closed, Ok(_) | Err(Error::Request(RequestError::Op(OpError::SessionEnded { .. }))))
}

/// Returns the response to each part of a successful `multi`. A part may have been translated
/// into several operations, of which the last is the one that the client requested.
fn successful_parts<'a>(plan: &MultiPlan, results: &'a [Outcome]) -> Vec<PartResponse<'a>> {
    let mut outcomes = plan.ops.iter().zip(results).peekable();
    let mut parts = Vec::with_capacity(plan.parts.len());
    for (index, &op) in plan.parts.iter().enumerate() {
        let mut last = None;
        while let Some((_, outcome)) = outcomes.next_if(|((part, _), _)| *part == index) {
            last = Some(outcome);
        }
        let response = match last {
            Some(outcome) => response_of(op, outcome),
            None => Response::Empty,
        };
        parts.push(PartResponse::Done(op, response));
    }
    parts
}

/// Converts the outcome of the write `op` into a response.
fn response_of(op: OpCode, outcome: &Outcome) -> Response<'_> {
    match outcome {
        // Unlike the other create operations, plain `create` returns no stat.
        Outcome::Created { path, .. } if op == OpCode::Create => {
            Response::Path(PathRecord { path: path.as_str() })
        }
        Outcome::Created { path, stat } => {
            Response::Created(Create2Response { path: path.as_str(), stat: stat_of(stat) })
        }
        Outcome::Set { stat } | Outcome::AclSet { stat } => Response::Stat(stat_of(stat)),
        _ => Response::Empty,
    }
}
