//! The queue of calls from handles to their host, which takes them in batches.
//!
//! Invariant: a closed mailbox is empty, so no promise is leaked.
//!
//! A host is *blocked* while it executes no calls, because it waits for its disk or has no node.
//! Calls then stay here, and the host only fails those that have timed out.
//!
//! Besides the calls, the mailbox stores a few values that the member's network listeners share
//! with the host, because it is the part of a host that they can reach and that outlives a replaced
//! node.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{
        Error, NodeGone,
        call::{Call, Start},
        completion::{Failure, Promise},
        local::LocalCall,
        state::gate::RefusalGate,
    },
    core::node::{CertificateExpiry, Status},
    sys::task::{HostSignal, Work},
};

/// The bounded queue of calls. It outlives a host, so handles keep working when their member
/// replaces its node.
#[derive(Debug)]
pub(crate) struct Mailbox {
    state: Mutex<MailboxState>,
    /// Wakes the host, and tells it which kinds of work are waiting.
    signal: Arc<HostSignal>,
    calls_max: usize,
    /// The reason why the mailbox was closed. It is set under the lock of `state`.
    closed: OnceLock<String>,
}

#[derive(Debug, Default)]
struct MailboxState {
    calls: Calls,
    /// While a member with an anchor starts, that is, until it has joined or founded a cluster, the
    /// calls that wait for the end of that start. They are kept from the node, because the node
    /// would time them out too early, and may itself be replaced before the start ends.
    deferred: Option<Calls>,
    /// Whether a host is attached. It stays set once the mailbox is closed, so that no other host
    /// can attach.
    has_host: bool,
    /// The number of calls that were rejected because the mailbox was full.
    #[cfg(feature = "metrics")]
    overflows: u64,
    /// The certificates that the ports present, which outlive a host.
    certificates: Vec<CertificateExpiry>,
    /// The logger of the attached host, for its listeners.
    #[cfg(feature = "zookeeper")]
    logger: Option<slog::Logger>,
    /// The number of ZooKeeper clients that the listeners have refused at a connection limit.
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    refused_clients: u64,
}

/// Calls in order of arrival, each with the time since which it has been waiting.
///
/// That time is `None` until a blocked host finds the call. The host's last turn may be much older
/// than the call, and reading the clock for each call would slow down the usual ones.
pub(crate) type Calls = VecDeque<(Option<Duration>, Call)>;

/// The result of [`Mailbox::give_up`], which the host must still answer or count.
#[derive(Debug)]
pub(crate) struct GivenUp {
    /// The status requests, which even a blocked host answers.
    pub(crate) status: Vec<Promise<Status>>,
    /// The number of calls that have failed.
    pub(crate) failed: usize,
}

impl Mailbox {
    /// Records the certificate that a port, the listener for members or that for ZooKeeper clients,
    /// presents now.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn set_certificate(&self, certificate: CertificateExpiry) {
        let certificates = &mut self.state.lock().certificates;
        certificates.retain(|other| other.port != certificate.port);
        certificates.push(certificate);
    }

    pub(crate) fn certificates(&self) -> Vec<CertificateExpiry> {
        self.state.lock().certificates.clone()
    }

    pub(crate) fn new(calls_max: usize) -> Self {
        Self { state: Mutex::default(), signal: Arc::default(), calls_max, closed: OnceLock::new() }
    }

    pub(crate) fn signal(&self) -> &Arc<HostSignal> {
        &self.signal
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.get().is_some()
    }

    /// Queues a call, or fails it with the reason for the rejection.
    ///
    /// After a session's write is rejected, its later writes are too, until the application has
    /// seen the rejection (docs/design/sessions.md, "Sequence numbers").
    pub(crate) fn call(&self, call: Call) {
        self.call_since(None, call);
    }

    /// Like [`call`](Self::call). If the call has waited elsewhere, its timeout counts from
    /// `since`.
    pub(crate) fn call_since(&self, since: Option<Duration>, call: Call) {
        let mut state = self.state.lock();
        if let Some(failure) = self.rejection(&mut state, &call) {
            drop(state);
            call.fail(failure);
            return;
        }

        if let Some(deferred) = &mut state.deferred {
            if is_deferrable(&call) {
                deferred.push_back((since, call));
                return;
            }
        }

        // A status request has its own flag, because a blocked host answers it but ignores other
        // calls.
        let is_status = matches!(call, Call::Local(LocalCall::Status(_)));
        // Both flags must be raised, so this is `|` and not `||`.
        let must_wake =
            self.signal.raise(Work::Calls) | (is_status && self.signal.raise(Work::Status));
        state.calls.push_back((since, call));
        drop(state);

        if must_wake {
            self.signal.wake();
        }
    }

    /// Returns the reason why `call` must not be queued, if there is one. If a session's write
    /// finds the mailbox full, this also closes the session's gate.
    fn rejection(&self, state: &mut MailboxState, call: &Call) -> Option<Failure<'static>> {
        if let Some(why) = self.closed.get() {
            return Some(Error::Closed { why: why.clone(), submitted: false }.into());
        }

        // A session has two gates: `mailbox_gate` for refusals by a full mailbox, and `host_gate`
        // for those by the host.
        let gate = call.session_write().map(|(session, _)| &session.mailbox_gate);
        // A write is withheld unless its caller has seen every refusal. The caller is making this
        // write now, so it has seen as many as the gate has recorded as seen.
        if gate.is_some_and(|gate| !gate.admits(gate.seen())) {
            return Some(Error::Withheld.into());
        }

        // Each queue has its own bound, so that deferred calls cannot crowd out those that the
        // start needs.
        let queued = match &state.deferred {
            Some(deferred) if is_deferrable(call) => deferred.len(),
            _ => state.calls.len(),
        };
        // Calls that their sender would never repeat, such as the release of a lock, are exempt
        // from the bound (`is_bounded` is `false`). Losing one would leak a znode, a session or a
        // watch.
        if queued >= self.calls_max && call.is_bounded() {
            #[cfg(feature = "metrics")]
            {
                state.overflows += 1;
            }
            // The refusal is recorded under the lock, so that the next call sees it. The gate stays
            // closed until `unread` is dropped, when the application has seen the error.
            let unread = gate.map(RefusalGate::refuse);
            return Some(Failure::Refused(Error::Full { max: self.calls_max }, unread));
        }
        None
    }

    /// Returns and resets the number of calls that were rejected because the mailbox was full.
    #[cfg(feature = "metrics")]
    pub(crate) fn take_overflows(&self) -> u64 {
        mem::take(&mut self.state.lock().overflows)
    }

    /// Counts a ZooKeeper client that was refused at a connection limit.
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    pub(crate) fn count_refused_client(&self) {
        self.state.lock().refused_clients += 1;
    }

    /// Returns and resets the count of [`count_refused_client`](Self::count_refused_client).
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    pub(crate) fn take_refused_clients(&self) -> u64 {
        mem::take(&mut self.state.lock().refused_clients)
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn set_logger(&self, logger: Option<slog::Logger>) {
        let logger = logger.map(crate::sys::task::guarded_logger);
        // Dropping a logger may flush it, which must not happen under the lock.
        let _previous = mem::replace(&mut self.state.lock().logger, logger);
    }

    /// Returns the logger of the attached host.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn logger(&self) -> Option<slog::Logger> {
        self.state.lock().logger.clone()
    }

    /// Attaches a host. Returns `false` if one is already attached.
    pub(crate) fn occupy(&self) -> bool {
        !mem::replace(&mut self.state.lock().has_host, true)
    }

    /// Swaps the calls with `empty`, whose allocation is reused.
    pub(crate) fn take(&self, empty: &mut Calls) {
        let mut state = self.state.lock();
        debug_assert!(empty.is_empty(), "earlier calls would be overtaken");
        debug_assert!(!self.is_closed() || state.calls.is_empty(), "a call has no host");
        self.signal.clear(Work::Calls);
        self.signal.clear(Work::Status);
        mem::swap(&mut state.calls, empty);
    }

    /// Enforces the request timeout while the host is blocked and executes no calls.
    ///
    /// The calls that have waited since before `cutoff` fail with `why`. `taken` holds the older
    /// calls that the host has taken from the mailbox but has not executed. Status requests are
    /// returned, for the host to answer.
    pub(crate) fn give_up(
        &self,
        taken: &mut Calls,
        now: Duration,
        cutoff: Duration,
        why: &Error,
    ) -> GivenUp {
        let mut removed = RemovedCalls::default();
        removed.remove_from(taken, now, cutoff, why);
        let mut state = self.state.lock();
        removed.remove_from(&mut state.calls, now, cutoff, why);
        self.signal.clear(Work::Status);
        if state.calls.is_empty() {
            self.signal.clear(Work::Calls);
        }
        drop(state);
        removed.fail()
    }

    /// Takes the calls of the transports of remote clients, and leaves all others queued. A member
    /// without a node uses this to tell those clients why it cannot serve them.
    #[cfg(feature = "tcp")]
    pub(crate) fn take_remote(&self) -> Calls {
        let calls = &mut self.state.lock().calls;
        let is_remote = |(_, call): &(_, Call)| matches!(call, Call::Remote { .. });
        if !calls.iter().any(is_remote) {
            return Calls::new();
        }
        let (remote, others) = mem::take(calls).into_iter().partition(is_remote);
        *calls = others;
        remote
    }

    /// Keeps the application's later calls from the host until [`admit`](Self::admit).
    #[cfg(feature = "tcp")]
    pub(crate) fn defer(&self) {
        self.state.lock().deferred.get_or_insert_default();
    }

    /// Fails the deferred calls that arrived before `cutoff` with `why`.
    #[cfg(feature = "tcp")]
    pub(crate) fn give_up_deferred(&self, now: Duration, cutoff: Duration, why: &Error) {
        let mut removed = RemovedCalls::default();
        if let Some(deferred) = &mut self.state.lock().deferred {
            removed.remove_from(deferred, now, cutoff, why);
        }
        removed.fail();
    }

    /// Passes the deferred calls to the host, as if they had just arrived, and defers no more.
    #[cfg(feature = "tcp")]
    pub(crate) fn admit(&self) {
        let mut state = self.state.lock();
        for (_, call) in state.deferred.take().unwrap_or_default() {
            state.calls.push_back((None, call));
        }
        let must_wake = self.signal.raise(Work::Calls);
        drop(state);
        if must_wake {
            self.signal.wake();
        }
    }

    /// Returns whether a queued call releases a lock or closes a session. A stopping host waits for
    /// those.
    pub(crate) fn is_releasing(&self) -> bool {
        self.state.lock().calls.iter().any(|(_, call)| call.is_release())
    }

    /// Fails the queued calls. Another host may then attach, unless the mailbox is closed for good.
    pub(crate) fn detach_host(&self, gone: &NodeGone) {
        #[cfg(feature = "zookeeper")]
        self.set_logger(None);
        let mut state = self.state.lock();
        if let NodeGone::Closed(why) = gone {
            self.closed.get_or_init(|| why.clone());
            // No host will follow, so the deferred calls fail too. Otherwise they wait for the next
            // host.
            let deferred = state.deferred.take();
            state.calls.extend(deferred.unwrap_or_default());
        }
        state.has_host = self.is_closed();
        self.signal.clear(Work::Calls);
        self.signal.clear(Work::Status);
        let calls = mem::take(&mut state.calls);
        drop(state);
        for (_, call) in calls {
            call.fail(Failure::Gone(gone));
        }
    }
}

/// The calls that a blocked host has removed from its queues.
#[derive(Default)]
struct RemovedCalls {
    /// The status requests, which the host answers.
    status: Vec<Promise<Status>>,
    /// The calls that fail, each with its reason.
    refused: Vec<(Call, Failure<'static>)>,
    /// The promises of releases that have timed out, and stay queued.
    releases: Vec<Promise<()>>,
    /// The ids of the contenders whose callers have left before the host could start them.
    cancelled: BTreeSet<u64>,
    /// The promises of the releases of those contenders, which have nothing to do.
    cancellations: Vec<Promise<()>>,
}

impl RemovedCalls {
    /// Fails the calls. The mailbox must not be locked, because a waker may make another call.
    fn fail(self) -> GivenUp {
        let failed = self.refused.len() + self.releases.len();
        for (call, failure) in self.refused {
            call.fail(failure);
        }
        for promise in self.releases {
            promise.fill(Err(Error::timed_out()));
        }
        for promise in self.cancellations {
            promise.fill(Ok(()));
        }
        GivenUp { status: self.status, failed }
    }

    /// Removes from `calls` the status requests, the withheld writes, the cancelled contenders, and
    /// the calls that arrived before `cutoff` and can time out. The other calls keep their order.
    fn remove_from(&mut self, calls: &mut Calls, now: Duration, cutoff: Duration, why: &Error) {
        let mut is_any_due = false;
        for (since, call) in &mut *calls {
            is_any_due |= *since.get_or_insert(now) < cutoff
                || matches!(call, Call::Local(LocalCall::Status(_)))
                || is_withheld(call);
        }
        // A blocked host calls this in every turn, so the queue is rebuilt only when necessary.
        if !is_any_due {
            return;
        }
        for (since, call) in mem::take(calls) {
            match call {
                Call::Local(LocalCall::Status(promise)) => self.status.push(promise),
                call if is_withheld(&call) => {
                    self.refused.push((call, Error::Withheld.into()));
                }
                // The caller has stopped waiting for this lock. A contender has no timeout, so
                // cancelled ones would otherwise pile up behind a hung disk.
                Call::Contend { start: Start::Join { .. }, ref ownership, .. }
                    if ownership.has_left() =>
                {
                    self.cancelled.insert(ownership.id);
                    self.refused.push((call, Error::PlaceLost.into()));
                }
                // The contender was removed above before it could create a znode, so its release
                // succeeds at once.
                Call::Release { id, promise } if self.cancelled.contains(&id) => {
                    self.cancellations.push(promise);
                }
                call if since >= Some(cutoff) => calls.push_back((since, call)),
                call if call.times_out() => {
                    // A write that times out here leaves a gap, so the session's later writes must
                    // be withheld.
                    let unread =
                        call.session_write().map(|(session, _)| session.host_gate.refuse());
                    self.refused.push((call, Failure::Refused(why.clone(), unread)));
                }
                // The call is overdue, but is of a kind that has no timeout or must not be lost. It
                // stays queued, so a release still takes effect later. Only the caller that waits
                // for a release is told of the timeout.
                mut call => {
                    self.releases
                        .extend(call.take_release_promise().filter(Promise::has_completion));
                    calls.push_back((since, call));
                }
            }
        }
    }
}

/// Returns whether `call` waits for the end of a member's start. Local calls, such as a status
/// request, which the member answers without the log, do not wait, because the start itself depends
/// on them. Nor do those of remote clients, which must learn why the start takes long, and which
/// send no requests while there is no leader.
fn is_deferrable(call: &Call) -> bool {
    !matches!(call, Call::Local(_) | Call::Remote { .. })
}

/// Returns whether `call` is a session's write that would overtake a refused one.
fn is_withheld(call: &Call) -> bool {
    call.session_write().is_some_and(|(session, seen)| session.withholds(seen))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::op::Identities,
        client::Completion,
        core::request::{Caller, Consistency, Output, Read, ReadOp},
    };

    const WHY: Error = Error::PlaceLost;
    const NOW: Duration = Duration::from_secs(100);
    const LATER: Duration = Duration::from_secs(101);

    fn read(mailbox: &Mailbox) -> Completion<Output> {
        let (completion, reply) = Completion::pair();
        let caller = Caller::Plain(Identities::none());
        let read = Read { caller, op: ReadOp::Barrier, consistency: Consistency::Local };
        mailbox.call(Call::Read { read, reply });
        completion
    }

    #[test]
    fn a_call_waits_from_when_it_is_first_found_and_a_release_outlasts_its_timeout() {
        let mailbox = Mailbox::new(8);
        let mut taken = Calls::new();
        let first = read(&mailbox);
        mailbox.take(&mut taken);
        let second = read(&mailbox);
        let (release, promise) = Completion::pair();
        mailbox.call(Call::Release { id: 1, promise });

        assert_eq!(mailbox.give_up(&mut taken, NOW, NOW, &WHY).failed, 0);
        assert_eq!(mailbox.give_up(&mut taken, LATER, LATER, &WHY).failed, 3);
        assert!(first.is_done() && second.is_done() && release.is_done());
        assert!(mailbox.is_releasing());
    }

    #[cfg(feature = "tcp")]
    #[test]
    fn a_deferred_call_times_out() {
        let mailbox = Mailbox::new(8);
        mailbox.defer();
        let deferred = read(&mailbox);
        mailbox.give_up_deferred(NOW, NOW, &WHY);
        assert!(!deferred.is_done());
        mailbox.give_up_deferred(LATER, LATER, &WHY);
        assert_eq!(deferred.wait().map(drop), Err(WHY));
    }
}
