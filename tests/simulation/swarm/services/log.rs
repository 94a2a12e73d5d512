//! The log of all calls and their results, which outlives the processes that made them.
//!
//! Each result is checked here as it arrives, by the check named `service results`. At the end, the
//! modules `calls` and `followers` compare its effects with the `History`.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    Failure, Options,
    followers::Follower,
    history::{History, Moment},
    jobs::Jobs,
    recipes::Model,
};
use crate::{
    base::{
        id::{NodeId, Zxid},
        op::OpError,
        path::Path,
    },
    client::Error,
    core::request::SubmitError,
};

pub(super) struct Log {
    pub(super) options: Options,
    pub(super) history: History,
    pub(super) processes: Vec<ProcessLog>,
    pub(super) services: Vec<ServiceLog>,
    /// In call order.
    pub(super) calls: Vec<Call>,
    pub(super) followers: Vec<Follower>,
    pub(super) jobs: Jobs,
    /// Behind a mutex, because the jobs of recipes must be `Send`.
    pub(super) recipes: Arc<Mutex<Model>>,
    /// Whether the run is ending, so that no new call is made and all jobs return.
    pub(super) is_stopping: bool,
    /// The first violation that a process has found.
    pub(super) failure: Option<Failure>,
}

/// An index into [`Log::processes`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ProcessId(pub(super) usize);

/// An index into [`Log::services`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ServiceId(pub(super) usize);

/// An index into [`Log::calls`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CallId(pub(super) usize);

pub(super) struct ProcessLog {
    pub(super) node: NodeId,
    pub(super) started: Moment,
    /// The successful writes, in the order in which their results were read.
    pub(super) acknowledged: Vec<CallId>,
}

pub(super) struct ServiceLog {
    pub(super) process: ProcessId,
    pub(super) calls: Vec<CallId>,
    pub(super) is_closed: bool,
    /// Whether it was closed while the job of a lock was running. It goes on working until that job
    /// ends, so its later calls may succeed or fail with `ServiceClosed`.
    pub(super) is_draining: bool,
}

pub(super) struct Call {
    pub(super) id: CallId,
    pub(super) node: NodeId,
    pub(super) service: ServiceId,
    pub(super) request: Request,
    pub(super) expect: Expect,
    pub(super) called: Moment,
    /// `None` while the result has not been read.
    pub(super) answer: Option<Answer>,
}

#[derive(Debug)]
pub(super) enum Request {
    /// Writes [`CallId::data`]. A write through a term has that term's token.
    Put {
        path: Path,
        token: Option<Zxid>,
    },
    Delete {
        path: Path,
        token: Option<Zxid>,
    },
    Get(Path),
    /// A write with an argument that must be refused.
    Invalid,
    /// Registers [`CallId::data`].
    Register,
    Follow,
    /// A call that runs a job under a lock or a leadership.
    Job,
    Close {
        /// Whether a job of the service was running.
        had_jobs: bool,
    },
}

/// The result that a call must have if no fault interferes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Expect {
    /// Success, or the refusal of a delete whose znode has children.
    Success,
    Refusal,
    /// Success or refusal, as for a write to a service that is still closing.
    Either,
}

pub(super) struct Answer {
    /// The step in which the result was read, which may be long after it arrived.
    pub(super) read: Moment,
    /// Only a `get` has a value.
    pub(super) result: Result<Option<Bytes>, Error>,
}

impl Log {
    pub(super) fn new(options: Options) -> Self {
        Self {
            options,
            history: History::new(),
            processes: Vec::new(),
            services: Vec::new(),
            calls: Vec::new(),
            followers: Vec::new(),
            jobs: Jobs::default(),
            recipes: Arc::default(),
            is_stopping: false,
            failure: None,
        }
    }

    pub(super) fn add_process(&mut self, node: NodeId) -> ProcessId {
        let started = self.history.now();
        self.processes.push(ProcessLog { node, started, acknowledged: Vec::new() });
        ProcessId(self.processes.len() - 1)
    }

    pub(super) fn add_service(&mut self, process: ProcessId) -> ServiceId {
        self.services.push(ServiceLog {
            process,
            calls: Vec::new(),
            is_closed: false,
            is_draining: false,
        });
        ServiceId(self.services.len() - 1)
    }

    pub(super) fn add_call(
        &mut self,
        service: ServiceId,
        request: Request,
        expect: Expect,
    ) -> CallId {
        let id = CallId(self.calls.len());
        let logged = &mut self.services[service.0];
        logged.calls.push(id);
        let node = self.processes[logged.process.0].node;
        let called = self.history.now();
        self.calls.push(Call { id, node, service, request, expect, called, answer: None });
        id
    }

    /// Records the result of a call, and checks that it is one that the call may have.
    pub(super) fn answer(&mut self, id: CallId, result: Result<Option<Bytes>, Error>) {
        let call = &self.calls[id.0];
        let is_allowed = match &result {
            Ok(_) => call.expect != Expect::Refusal,
            Err(error) => self.may_fail(call, error),
        };
        if result.is_ok() && matches!(call.request, Request::Put { .. } | Request::Delete { .. }) {
            let process = self.services[call.service.0].process;
            self.processes[process.0].acknowledged.push(id);
        }
        if !is_allowed {
            self.fail("service results", format!("{call} returned {result:?}"));
        }
        self.calls[id.0].answer = Some(Answer { read: self.history.now(), result });
    }

    /// Returns whether `error` is a permitted result of `call`. The first arm that matches decides.
    fn may_fail(&self, call: &Call, error: &Error) -> bool {
        let is_closed = self.services[call.service.0].is_closed;
        match (&call.request, error) {
            // A refusal must be definite, unless there are faults. A remote client does not know
            // the limits, so it sends the write, and a fault can lose the member's refusal.
            _ if call.expect == Expect::Refusal => {
                !error.outcome_unknown() || !self.options.is_reliable
            }
            // `Withheld` fails a write because an earlier one was refused. A service must not let
            // that happen.
            (_, Error::Withheld) => false,
            (Request::Delete { .. }, _) if is_not_empty(error) => true,
            (Request::Register | Request::Job, Error::ServiceClosed) => is_closed,
            (_, Error::ServiceClosed) if self.services[call.service.0].is_draining => true,
            // A shutdown ends the term of a job that outlasts its notice.
            (Request::Job, Error::LockLost) if is_closed => true,
            _ if self.options.is_reliable && call.expect == Expect::Success => false,
            // The write of a term has no timeout, so it fails only with its term or on a full disk.
            (Request::Put { token: Some(_), .. } | Request::Delete { token: Some(_), .. }, _) => {
                matches!(error, Error::TermLost { .. } | Error::Submit(SubmitError::DiskFull))
            }
            _ => error.is_transient(),
        }
    }

    /// Records a violation. Only the first one is kept.
    pub(super) fn fail(&mut self, check: &'static str, message: String) {
        self.failure.get_or_insert(Failure::new(check, message));
    }

    pub(super) fn process_of(&self, call: CallId) -> &ProcessLog {
        let service = self.calls[call.0].service;
        &self.processes[self.services[service.0].process.0]
    }
}

impl CallId {
    /// Returns the data that this call writes, which no other call writes.
    pub(super) fn data(self) -> Bytes {
        self.0.to_string().into()
    }

    /// Returns the call that writes `data`.
    pub(super) fn of(data: &[u8]) -> Option<Self> {
        std::str::from_utf8(data).ok()?.parse().ok().map(Self)
    }
}

impl Call {
    pub(super) fn result(&self) -> Option<&Result<Option<Bytes>, Error>> {
        self.answer.as_ref().map(|answer| &answer.result)
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.result().is_some_and(Result::is_ok)
    }

    /// Returns whether the call is known to have had no effect.
    pub(super) fn is_refused(&self) -> bool {
        let has_failed = matches!(self.result(), Some(Err(error)) if !error.outcome_unknown());
        has_failed || self.expect == Expect::Refusal
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, node, service, request, called, .. } = self;
        write!(f, "call {} ({request:?}; member {node}, service {}, at {called})", id.0, service.0)
    }
}

pub(super) fn is_not_empty(error: &Error) -> bool {
    matches!(error.op_cause(), Some(OpError::NotEmpty { .. }))
}
