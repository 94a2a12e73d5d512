//! Conversion of the member's results into responses, one for each slot.

use std::cmp::Ordering;

use super::{Connection, Phase, WAITING_BYTES_MAX};
use crate::{
    client::{Error, GatewayRequest},
    id::Zxid,
    namespace::View,
    node::{ReadOutcome, RequestError},
    op::{OpError, Outcome},
    path::Path,
    zookeeper::{
        acl::{code_of, code_of_op, stat_of, user_of},
        code::{ErrorCode, OpCode, WatcherType},
        jute::Jute,
        record::{
            ClientIdentity, Create2Response, NumberResponse, PathRecord, SaslRecord, WhoAmIResponse,
        },
        request::Request,
        response::{PartResponse, Response},
        slot::{LocalRequest, Plan, Slot, Slots, Waits, checked},
        view,
        watches::{Kind, Watches},
    },
};

impl Connection {
    /// Answers the requests at the front of the queue that need no result from the member.
    pub(super) fn answer_local_requests(&mut self, watches: &mut Watches) {
        while matches!(self.slots.first(), Some(Slot { waits: Waits::Local(_), .. })) {
            let Some(Slot { header, waits: Waits::Local(turn), .. }) = self.next_slot() else {
                return;
            };
            let at = (header.xid, self.wire_zxid());
            let mut code = ErrorCode::Ok;
            let body = match turn {
                LocalRequest::Unknown => {
                    self.outbox.reply(at, ErrorCode::Unimplemented, |_| {});
                    return self.leave();
                }
                LocalRequest::Ping => Response::Empty,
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
                        ErrorCode::Ok if op == Ok(OpCode::AddWatch.number()) => {
                            Response::Number(NumberResponse { number: 0 })
                        }
                        _ => Response::Empty,
                    }
                }
                LocalRequest::WhoAmI => {
                    self.who_am_i(at);
                    continue;
                }
            };
            self.outbox.reply(at, code, |out| body.write(out));
        }
    }

    fn who_am_i(&mut self, at: (i32, i64)) {
        let all: Vec<_> = self.identities.as_slice().iter().map(user_of).collect();
        let clients = all.iter().map(|(scheme, user)| ClientIdentity { scheme, user }).collect();
        self.outbox.reply(at, ErrorCode::Ok, |out| WhoAmIResponse { clients }.write(out));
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
        let path = match checked(watched.path) {
            Ok(path) => path,
            Err(code) => return code,
        };
        let found = match (&request, watched.kind, WatcherType::from_number(watched.kind)) {
            (Request::AddWatch(_), mode @ (0 | 1), _) => {
                let kind = if mode == 0 { Kind::Persistent } else { Kind::Recursive };
                return match watches.add(self.watcher(), kind, path) {
                    Ok(()) => ErrorCode::Ok,
                    Err(code) => code,
                };
            }
            (Request::CheckWatches(_), _, Some(meant)) => watches.has(self.id, meant, &path),
            (Request::RemoveWatches(_), _, Some(meant)) => watches.remove(self.id, meant, &path),
            // In ZooKeeper, an unknown mode or watcher type is a decoding error.
            _ => return ErrorCode::MarshallingError,
        };
        if found { ErrorCode::Ok } else { ErrorCode::NoWatcher }
    }

    /// Returns the connection's id and its watch limit.
    fn watcher(&self) -> (u64, usize) {
        (self.id, self.options.watches_max)
    }

    /// Answers the oldest pending request with the result of its write or close.
    pub(super) fn answer_write(&mut self, zxid: Zxid, result: Result<Outcome, Error>) {
        self.zxid = self.zxid.max(zxid);
        let Some(Slot { header, waits, .. }) = self.next_slot() else {
            return self.abort();
        };
        let at = (header.xid, self.wire_zxid());
        match waits {
            Waits::Write(op) => self.respond_to_write(at, op, result),
            Waits::Multi(plan) => self.respond_to_multi(at, &plan, result),
            // The ephemeral znodes may still exist. The client must retry or wait for expiry.
            Waits::Close if !has_ended(&result) => self.abort(),
            Waits::Close => {
                self.outbox.reply(at, ErrorCode::Ok, |_| {});
                self.session = None;
                self.asks.push(GatewayRequest::Leave);
                self.phase = Phase::Closing;
                self.parted = true;
                // Requests after the close are not answered.
                self.slots = Slots::default();
            }
            _ => self.abort(),
        }
    }

    /// Responds to a write other than `multi`. `at` is the xid and the zxid of the response.
    fn respond_to_write(&mut self, at: (i32, i64), op: OpCode, result: Result<Outcome, Error>) {
        match &result {
            Ok(Outcome::Created { path, .. }) => self.seen_paths.record_creation(path.as_str()),
            Err(Error::Request(RequestError::Op(OpError::NodeExists { path }))) => {
                self.seen_paths.record_conflict(path.as_str());
            }
            _ => {}
        }
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                let code = match (&error, op) {
                    (
                        Error::Request(RequestError::Op(OpError::InTxn { index: 0, cause })),
                        OpCode::Check,
                    ) if matches!(**cause, OpError::GuardFailed { .. }) => Some(ErrorCode::NoNode),
                    _ => code_of(&error),
                };
                return self.refuse(at, code);
            }
        };
        // The last step is the operation that the client requested.
        let outcome = match &outcome {
            Outcome::Txn { results, .. } => results.last().unwrap_or(&outcome),
            one => one,
        };
        let body = response_of(op, outcome);
        self.outbox.reply(at, ErrorCode::Ok, |out| body.write(out));
    }

    /// Responds with an error code. `None` means that the outcome of the request or the state of
    /// the session is unknown, and closes the connection.
    pub(super) fn refuse(&mut self, at: (i32, i64), code: Option<ErrorCode>) {
        match code {
            Some(code) => self.outbox.reply(at, code, |_| {}),
            None => self.abort(),
        }
    }

    /// Responds to a `multi` with one result for each of its parts.
    fn respond_to_multi(&mut self, at: (i32, i64), plan: &Plan, result: Result<Outcome, Error>) {
        let parts: Vec<PartResponse<'_>> = match &result {
            Ok(Outcome::Txn { results, .. }) => successful_parts(plan, results),
            Err(Error::Request(RequestError::Op(OpError::InTxn { index, cause }))) => {
                let at_op = usize::try_from(*index).ok().and_then(|index| plan.ops.get(index));
                let Some(&(failed, guarded)) = at_op else {
                    return self.abort();
                };
                let code = match &**cause {
                    OpError::GuardFailed { .. } | OpError::Root => Some(guarded),
                    cause => code_of_op(cause),
                };
                let Some(code) = code else {
                    return self.abort();
                };
                let code = |part: usize| match part.cmp(&failed) {
                    Ordering::Less => ErrorCode::Ok,
                    Ordering::Equal => code,
                    Ordering::Greater => ErrorCode::RuntimeInconsistency,
                };
                let all = 0..plan.parts.len();
                all.map(|part| PartResponse::Failed(code(part).number())).collect()
            }
            Ok(_) => return self.abort(),
            Err(error) => return self.refuse(at, code_of(error)),
        };
        self.outbox.reply(at, ErrorCode::Ok, |out| Response::Multi(parts).write(out));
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
        let Some(Slot { header, waits, .. }) = self.next_slot() else {
            return self.abort();
        };
        let at = (header.xid, self.wire_zxid());
        let watcher = self.watcher();
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return self.refuse(at, code_of(&error)),
        };
        match (waits, outcome) {
            (Waits::Exists(path, watch), ReadOutcome::Exists(stat)) => {
                self.seen_paths.record_stat(path.as_str(), stat.as_ref());
                let armed = if watch { watches.add(watcher, Kind::Data, path) } else { Ok(()) };
                match armed.and(stat.ok_or(ErrorCode::NoNode)) {
                    Ok(stat) => {
                        self.outbox.reply(at, ErrorCode::Ok, |out| stat_of(&stat).write(out));
                    }
                    Err(code) => self.refuse(at, Some(code)),
                }
            }
            (Waits::Data(path, watch), ReadOutcome::Node { data, stat }) => {
                let (data, stat) = self.numbering.znode(&path, data, stat);
                let armed = if watch { watches.add(watcher, Kind::Data, path) } else { Ok(()) };
                match armed {
                    Ok(()) => {
                        self.outbox.node(at, (!stat.null).then_some(&data), &stat_of(&stat));
                    }
                    Err(code) => self.refuse(at, Some(code)),
                }
            }
            (Waits::Sync(packet), ReadOutcome::Barrier) => match Request::decode(&packet) {
                Ok((_, Request::Sync(request))) => {
                    self.outbox.reply(at, ErrorCode::Ok, |out| request.write(out));
                }
                _ => self.abort(),
            },
            (Waits::View(packet), ReadOutcome::View(view)) => {
                self.respond_from_view(at, &packet, *view, watches);
            }
            _ => self.abort(),
        }
    }

    /// Responds to a request that is evaluated on a view of the tree.
    fn respond_from_view(
        &mut self,
        at: (i32, i64),
        packet: &[u8],
        tree: View,
        watches: &mut Watches,
    ) {
        let (Ok((_, request)), Some(session)) = (Request::decode(packet), self.session) else {
            return self.abort();
        };
        if self.outbox.len() > WAITING_BYTES_MAX {
            // The client keeps requesting large responses without reading them.
            return self.abort();
        }
        let needs_own_acl_check = self.needs_own_acl_check(&request);
        let tree = &if needs_own_acl_check { tree.seen_by(self.identities.clone()) } else { tree };
        let watcher = self.watcher();
        let mut watch = |kind, path| watches.add(watcher, kind, path);
        if let Some(all) = view::all_watches(&request) {
            let mut fired = Vec::new();
            let notify = |kind, path: &Path| fired.push((kind, path.clone()));
            if view::set_watches(&all, tree, watch, notify).is_err() {
                // Clients ignore an error here, and would wait for events that never arrive.
                return self.abort();
            }
            for (kind, path) in fired {
                self.send_event(None, kind, &path);
            }
            return self.outbox.reply(at, ErrorCode::Ok, |_| {});
        }
        let mut body = Vec::new();
        match view::look(&request, tree, session.session, self.numbering, &mut watch, &mut body) {
            Ok(()) => self.outbox.reply(at, ErrorCode::Ok, |out| out.append(&mut body)),
            Err(code) => self.refuse(at, Some(code)),
        }
    }
}

/// Returns whether the result of a close shows that the session has ended.
fn has_ended(closed: &Result<Outcome, Error>) -> bool {
    matches!(closed, Ok(_) | Err(Error::Request(RequestError::Op(OpError::SessionEnded { .. }))))
}

/// Returns the response to each part of a successful `multi`. A part may have been translated
/// into several operations, of which the last is the one that the client requested.
fn successful_parts<'a>(plan: &Plan, results: &'a [Outcome]) -> Vec<PartResponse<'a>> {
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
