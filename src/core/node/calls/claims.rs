//! The locks, elections and ephemeral znodes of a node's calls. Each attempt to hold one is a
//! contender of `Runners`.

use std::{mem, time::Duration};

use bytes::Bytes;
use slog::warn;

use super::{ByNumber, Calls, Event, Fence, Release, numbers, writes::WriteKind};
use crate::{
    base::{id::SessionId, op::OpError, path::Path},
    core::{
        node::Node,
        recipes::{
            contender::{Contender, OwnZnode},
            layout::ContenderRole,
        },
        request::RequestError,
        session::{
            Error,
            contenders::{Report, Standing},
            written::Written,
        },
    },
};

#[derive(Default)]
pub(super) struct Claims {
    by_call: ByNumber<Claim>,
    /// The call of each contender that still counts.
    by_runner: ByNumber<u64>,
    /// The calls whose next attempt starts once there is a session.
    due: Vec<u64>,
    /// The calls that become due at the next tick, so that a repeated failure does not spin.
    delayed: Vec<u64>,
    /// The time before which no refusal is logged, on the clock of the timeouts.
    next_warning: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimKind {
    Lock,
    /// The only kind that goes on after a loss.
    Election,
    Ephemeral,
}

struct Claim {
    kind: ClaimKind,
    path: Path,
    data: Bytes,
    attempt: Attempt,
    /// Set while the application counts as the holder.
    fence: Option<Fence>,
    release: Release,
}

#[derive(Clone, Copy)]
enum Attempt {
    None,
    /// The write that creates an ephemeral znode is unresolved.
    Creating,
    /// The runner with this id contends.
    Running(u64),
}

impl Claims {
    pub(super) fn len(&self) -> usize {
        self.by_call.len()
    }

    pub(super) fn contains(&self, call: u64) -> bool {
        self.by_call.contains_key(&call)
    }
}

impl Calls {
    pub(super) fn add_claim(&mut self, call: u64, kind: ClaimKind, path: Path, data: Bytes) {
        let attempt = if kind == ClaimKind::Ephemeral {
            self.queue_write(call, call, WriteKind::Ephemeral(path.clone(), data.clone()));
            Attempt::Creating
        } else {
            self.queue_claim(call);
            Attempt::None
        };
        let claim =
            Claim { kind, path, data, attempt, fence: None, release: Release::NotRequested };
        self.claims.by_call.insert(call, claim);
    }

    pub(super) fn held(&self, call: u64, now: Duration) -> Option<&Fence> {
        let fence = self.claims.by_call.get(&call)?.fence.as_ref()?;
        (now < self.session_deadline()).then_some(fence)
    }

    /// Returns whether the write that creates the ephemeral znode of `call` is unresolved.
    pub(super) fn is_creating(&self, call: u64) -> bool {
        self.claims
            .by_call
            .get(&call)
            .is_some_and(|claim| matches!(claim.attempt, Attempt::Creating))
    }

    pub(super) fn claim_may_start(&mut self, call: u64) {
        self.claims.due.push(call);
    }

    pub(super) fn tick_claims(&mut self) {
        self.claims.due.append(&mut self.claims.delayed);
    }

    /// Starts the attempts that are due.
    pub(super) fn start_claims(&mut self, node: &mut Node) {
        if self.claims.due.is_empty() {
            return;
        }
        let Some(session) = self.session(node) else { return };
        for call in mem::take(&mut self.claims.due) {
            match &session {
                Ok(session) => self.start_attempt(call, *session, node),
                Err(error) => self.attempt_failed(call, error.clone()),
            }
        }
    }

    fn start_attempt(&mut self, call: u64, session: SessionId, node: &Node) {
        let Some(claim) = self.claims.by_call.get_mut(&call) else { return };
        if claim.release != Release::NotRequested {
            return;
        }
        let path = claim.path.clone();
        let data = claim.data.clone();
        let role = match claim.kind {
            ClaimKind::Lock => ContenderRole::Lock,
            ClaimKind::Election => ContenderRole::Candidate,
            ClaimKind::Ephemeral => {
                claim.attempt = Attempt::Creating;
                let position = self.next_number();
                return self.queue_write(position, call, WriteKind::Ephemeral(path, data));
            }
        };
        let id = self.unique_bytes(node);
        self.run(call, Contender::joining(self.options.layout, role, path, id, data), session);
    }

    fn run(&mut self, call: u64, contender: Contender, session: SessionId) {
        let runner = self.next_number();
        let identities = self.options.identities.clone();
        self.runners.contend(runner, contender, session, identities, self.logger.clone());
        self.claims.by_runner.insert(runner, call);
        let claim = self.claims.by_call.get_mut(&call).expect("the caller has found it");
        claim.attempt = Attempt::Running(runner);
    }

    pub(super) fn ephemeral_created(&mut self, call: u64, result: Result<Written, Error>) {
        let session = self.open_session();
        let Some(claim) = self.claims.by_call.get_mut(&call) else { return };
        let path = claim.path.clone();
        let token = result.map(|written| written.stat().map(|stat| stat.czxid));
        let error = match (token, session) {
            (Ok(Some(token)), Some(session)) => {
                return self.run(call, Contender::holding(OwnZnode { path, token }), session);
            }
            (Ok(_), _) => Error::PlaceLost,
            (Err(error), _) if error.failed_guard().is_some() => {
                RequestError::Op(OpError::NodeExists { path }).into()
            }
            (Err(error), _) => error,
        };
        self.attempt_ended(call, error, Ok(()));
    }

    /// Turns the reports of the runners into events.
    pub(super) fn take_reports(&mut self) {
        while let Some((runner, report)) = self.runners.next_report() {
            let Some(&call) = self.claims.by_runner.get(&runner) else { continue };
            let claim = self.claims.by_call.get_mut(&call).expect("a runner has its claim");
            match report {
                Report::Granted(znode) if claim.release == Release::NotRequested => {
                    let fence =
                        claim.fence.insert(Fence { path: claim.path.clone(), znode }).clone();
                    self.next_loss = self.next_loss.min(self.session_deadline());
                    self.emit(call, |call| Event::Acquired { call, fence });
                }
                Report::Moved(Standing::Lost) if claim.fence.is_some() => self.lose_claim(call),
                Report::Granted(_) | Report::Moved(_) => {}
                Report::Retried(error) => self.warn_of_retry(call, &error),
                Report::Ended { error, released } => {
                    self.claims.by_runner.remove(&runner);
                    self.attempt_ended(call, error, released);
                }
            }
        }
    }

    /// Handles the end of an attempt that the application does not hold.
    fn attempt_ended(&mut self, call: u64, error: Error, released: Result<(), Error>) {
        let claim = self.claims.by_call.get_mut(&call).expect("the caller has found it");
        claim.attempt = Attempt::None;
        match (claim.release, released) {
            (Release::NotRequested, _) => self.attempt_failed(call, error),
            (Release::Queued, Ok(())) => {}
            (Release::Started, Ok(())) => self.finish_claim_release(call),
            (_, Err(error)) => {
                self.claims.by_call.remove(&call);
                self.fail(call, error);
            }
        }
    }

    fn attempt_failed(&mut self, call: u64, error: Error) {
        if error.is_transient() {
            self.claims.delayed.push(call);
            self.warn_of_retry(call, &error);
        } else if let Some(claim) = self.claims.by_call.remove(&call) {
            self.fail_lasting(call, &claim.path, error);
        }
    }

    /// Logs why a claim makes no progress, because its caller sees no error.
    fn warn_of_retry(&mut self, call: u64, error: &Error) {
        // The end of a session is logged once, and not for each of its claims.
        let is_loss = error.is_session_lost() || *error == Error::PlaceLost;
        let Some(claim) = self.claims.by_call.get(&call) else { return };
        if !is_loss && self.elapsed >= self.claims.next_warning {
            self.claims.next_warning = self.elapsed + WARNING_INTERVAL;
            warn!(self.logger, "a request for a lock or an election has failed, and is repeated";
                "path" => %claim.path, "why" => %error);
        }
    }

    /// Reports the loss of all held claims if the session's deadline has passed, or else schedules
    /// that.
    pub(super) fn expire_claims(&mut self) {
        let deadline = self.session_deadline();
        let is_held = |claim: &Claim| claim.fence.is_some();
        if self.routes.now >= deadline {
            for call in numbers(&self.claims.by_call, is_held) {
                self.lose_claim(call);
            }
        } else if self.claims.by_call.values().any(is_held) {
            self.next_loss = self.next_loss.min(deadline);
        }
    }

    /// Ends the attempt of a holder. Its znode is deleted only after the application has taken the
    /// event, because the node hands out events before it submits further requests.
    fn lose_claim(&mut self, call: u64) {
        let claim = self.claims.by_call.get_mut(&call).expect("the caller has found it");
        claim.fence = None;
        if let Attempt::Running(runner) = mem::replace(&mut claim.attempt, Attempt::None) {
            self.claims.by_runner.remove(&runner);
            self.runners.release(runner);
        }
        if claim.kind == ClaimKind::Election {
            self.claims.delayed.push(call);
        } else {
            self.claims.by_call.remove(&call);
        }
        self.emit(call, |call| Event::Lost { call });
    }

    /// Returns whether `call` is a claim that had not been released yet.
    pub(super) fn request_claim_release(&mut self, call: u64) -> bool {
        let claim = self.claims.by_call.get_mut(&call);
        let Some(claim) = claim.filter(|claim| claim.release == Release::NotRequested) else {
            return false;
        };
        claim.release = Release::Queued;
        claim.fence = None;
        true
    }

    pub(super) fn start_claim_release(&mut self, call: u64) {
        let Some(claim) = self.claims.by_call.get_mut(&call) else { return };
        claim.release = Release::Started;
        match claim.attempt {
            Attempt::Running(runner) => self.runners.release(runner),
            Attempt::None => self.finish_claim_release(call),
            Attempt::Creating => debug_assert!(false, "a release waits for the creation"),
        }
    }

    fn finish_claim_release(&mut self, call: u64) {
        self.claims.by_call.remove(&call);
        self.emit(call, |call| Event::Released { call });
    }

    pub(super) fn end_claims(&mut self, error: &Error) {
        for call in numbers(&mem::take(&mut self.claims).by_call, |_| true) {
            self.fail(call, error.clone());
        }
    }
}

/// The least time between two warnings of refused requests.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
