//! The run loop of a remote client, whose [`Dispatcher`] has a [`Link`] in place of a node.
//!
//! The loop owns no socket. Its owner, `tcp::client` or a `ClientHost`, exchanges frames with the
//! link between the turns.
//!
//! The loop is never blocked by a disk, so it passes `false` as `is_blocked` to `signal.has_work`,
//! which then counts every kind of work.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    base::{collections::SlabMap, time::with_margin},
    client::{
        Error, NodeGone, Shared, call::Call, completion::Promise, local::LocalCall, mailbox::Calls,
        state::writes::WriteQueue,
    },
    core::{
        node::{Image, Status},
        remote::{Link, LinkEvent, LinkOptions, NO_VIEW},
        request::{AdminRequest, ClientLoads, SubmitError, Ticket},
    },
    driver::{
        HostContext,
        dispatch::{Dispatcher, Entropy},
        handle_loop::HandleLoop,
    },
};

/// A client's handles, and the link that serves them.
pub(crate) struct LinkLoop {
    pub(crate) link: Link,
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    /// The buffer for the calls of one turn, which is kept for its allocation.
    calls: Calls,
    /// The pending administrative requests, by ticket.
    admin_requests: SlabMap<Ticket, LocalCall>,
    /// The promises for which an exiting process waits. They complete when the client's sessions
    /// have no request in flight.
    flushes: Vec<Promise<()>>,
    next_tick: Duration,
    last_tick: Duration,
}

/// The result of a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkTurn {
    /// Whether work remains for another turn.
    pub(crate) more: bool,
    /// The time of the next turn if no event occurs.
    pub(crate) next: Duration,
}

impl LinkLoop {
    /// The reason that the calls of a client get after a panic.
    pub(crate) const PANICKED: &str =
        "the client stopped because of a panic: see the standard error of the process";

    /// Creates a loop for the handles of the given context. `generate` supplies random bytes.
    pub(crate) fn new(
        options: LinkOptions,
        host_context: &HostContext,
        generate: impl FnMut() -> Result<[u8; 16], String> + Clone + Send + 'static,
    ) -> Self {
        let shared = Arc::clone(&host_context.shared);
        *shared.request_timeout.lock() = options.request_timeout;
        let mut generator = generate.clone();
        Self {
            link: Link::new(options, shared.clock.now(), move || generator().ok()),
            dispatcher: Dispatcher::new(Arc::clone(&shared), Entropy::new(generate)),
            shared,
            calls: Calls::new(),
            admin_requests: SlabMap::new(),
            flushes: Vec::new(),
            next_tick: Duration::ZERO,
            last_tick: Duration::ZERO,
        }
    }

    pub(crate) fn set_options(&mut self, options: LinkOptions) {
        *self.shared.request_timeout.lock() = options.request_timeout;
        self.link.options = options;
    }

    /// Sets the current time for the input that follows.
    pub(crate) fn begin_turn(&mut self, now: Duration) {
        self.dispatcher.begin_turn(now);
        self.link.begin_turn(now);
    }

    /// Processes the handles' calls and delivers responses.
    pub(crate) fn turn(&mut self, now: Duration) -> LinkTurn {
        self.begin_turn(now);
        if self.shared.signal.has_panicked() && !self.shared.mailbox.is_closed() {
            self.end(Self::PANICKED);
        }
        let more = self.serve_handles(now).has_more;
        if !more {
            self.complete_flushes();
        }

        // After a refusal, the link sends a session's requests at a limited rate. The next of them
        // may be due before the next tick.
        let next = self.link.throttled_until().unwrap_or(Duration::MAX).min(self.next_tick);
        LinkTurn { more, next: self.shared.timers.next_deadline(next).max(now) }
    }

    /// Returns whether any handle, queued call or waiting caller exists. Otherwise the loop can
    /// end.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn is_wanted(&self) -> bool {
        let signal = &self.shared.signal;
        self.shared.has_handles() || signal.has_work(false) || self.link.has_waiting_caller()
    }

    /// Fails all pending calls, and accepts no more.
    pub(crate) fn end(&mut self, why: &str) {
        let gone = NodeGone::Closed(why.to_owned());
        for call in mem::take(&mut self.admin_requests).into_values() {
            // The request may have reached a member, so its outcome is unknown.
            call.refuse(gone.error_with_unknown_outcome());
        }
        self.dispatcher.end(&gone);
        self.shared.end(why);
    }

    /// Completes the pending flushes, once no call is queued and no request is in flight.
    fn complete_flushes(&mut self) {
        if self.flushes.is_empty() || self.shared.signal.has_work(false) || !self.link.is_flushed()
        {
            return;
        }
        for promise in self.flushes.drain(..) {
            promise.fill(Ok(()));
        }
    }

    /// Delivers the link's events for a bounded number of rounds, because a recipe that gets a
    /// response may send another request. Returns whether work remains for another turn.
    fn deliver_events(&mut self) -> bool {
        for _ in 0..ROUNDS_PER_TURN {
            while let Some(event) = self.link.next_event() {
                self.deliver_event(event);
            }
            // The removal of a claim is no event of the link, so it is collected separately. `pump`
            // then submits the requests that recipes and followers have prepared, and returns
            // whether there were any.
            self.dispatcher.deliver_claim_updates(&mut self.link);
            if !self.dispatcher.pump(&mut self.link) {
                return false;
            }
        }
        true
    }

    fn deliver_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::AdminResponse(ticket, response) => {
                if let Some(call) = self.admin_requests.remove(&ticket) {
                    call.complete(response.map_err(Error::from));
                }
            }
            LinkEvent::Refused(ticket, error) => match self.admin_requests.remove(&ticket) {
                Some(call) => call.refuse(error.into()),
                None => self.dispatcher.refused(ticket, error, &mut self.link),
            },
            LinkEvent::Output(output) => self.dispatcher.deliver(output, &mut self.link),
            // The write has failed without being applied, because an earlier one of its session was
            // refused.
            LinkEvent::Withheld(ticket) => self.dispatcher.withheld(ticket),
            LinkEvent::Armed { watch, zxid, lineage } => {
                self.dispatcher.armed(watch, zxid, lineage)
            }
            // These are the existing znodes that the watch covers. They are delivered before its
            // first event.
            LinkEvent::Content { watch, zxid, nodes } => {
                self.dispatcher.content(watch, zxid, nodes)
            }
            LinkEvent::Behind(watch) => self.dispatcher.fell_behind(watch),
            LinkEvent::ChangesTooFast(watch) => self.dispatcher.changes_too_fast(watch),
            LinkEvent::Access(watch, access) => self.dispatcher.route_access(watch, access),
            // The watch could not be registered.
            LinkEvent::Unarmed(watch, error) => self.dispatcher.unarmed(watch, error),
            // A member has no room for an established watch, and the link looks for another.
            LinkEvent::NoRoom(watch, error) => self.dispatcher.lacks_room(watch, error),
        }
    }
}

impl HandleLoop for LinkLoop {
    type Time = Duration;

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn takes_input(&self) -> bool {
        true
    }

    fn advance(&mut self, now: Duration) -> bool {
        if now >= self.next_tick {
            self.link.tick();
            self.link.forget_abandoned_reads(|ticket| self.dispatcher.routes.is_abandoned(ticket));
            self.dispatcher.tick(&mut self.link);
            self.shared.contact.set_failed_addresses(self.link.failed_addresses());
            // `give_up` fails the requests from before the given time. The link does that itself,
            // with more exact errors, so this timeout is 5% longer (`with_margin`).
            let timeout = with_margin(self.link.options.request_timeout);
            self.dispatcher.give_up(now.saturating_sub(timeout));
            self.last_tick = now;
        }

        if let Some(name) = &*self.shared.name.lock() {
            // The name appears in the member's list of clients. The link sends it only if it is
            // new.
            self.link.announce_name(name);
        }
        self.link.send_throttled();

        // Refusals are delivered before new input is taken, because a refused write frees its
        // sequence number, and the session's next write must reuse that.
        self.deliver_events()
    }

    fn submit_calls(&mut self, _has_writes: bool) -> bool {
        self.shared.mailbox.take(&mut self.calls);
        for (since, call) in self.calls.drain(..) {
            match call {
                Call::Local(call) => match call.to_admin_request() {
                    Ok(request) => {
                        let ticket = self.link.admin_request(request);
                        self.admin_requests.insert(ticket, call);
                    }
                    Err(error) => call.refuse(error.into()),
                },
                #[cfg(feature = "tcp")]
                Call::Flush(promise) => self.flushes.push(promise),
                // A gateway, such as the ZooKeeper listener, needs the tree of a member in the same
                // process, so it is refused.
                Call::Gateway { gateway, .. } => gateway.end(Error::Submit(NO_VIEW)),
                call => self.dispatcher.call(call, since, &mut self.link),
            }
        }
        false
    }

    fn submit_writes(&mut self, queues: Vec<Arc<dyn WriteQueue>>) -> bool {
        self.dispatcher.send_writes(queues, &mut self.link);
        self.deliver_events()
    }

    fn deliver_responses(&mut self, _now: Duration) -> bool {
        // The next tick is as late as possible, because thousands of idle clients may share a
        // machine.
        let interval =
            if self.dispatcher.waits_for_a_tick() { TICK } else { self.link.time_until_tick() };
        let keep_alive = self.dispatcher.next_keep_alive().unwrap_or(Duration::MAX);
        self.next_tick = self.last_tick.saturating_add(interval).min(keep_alive);

        self.dispatcher.wake();
        false
    }
}

impl LocalCall {
    /// Returns the equivalent request to a remote member, or the reason why there is none.
    fn to_admin_request(&self) -> Result<AdminRequest, SubmitError> {
        match self {
            Self::Status(_) => Ok(AdminRequest::Status),
            Self::Image(_) => Ok(AdminRequest::Image),
            Self::Loads(_) => Ok(AdminRequest::Loads),
            Self::TransferLeader(to, _) => Ok(AdminRequest::TransferLeader(*to)),
            // This call needs a node in this process, and carries its own error for that case.
            Self::OnNode { elsewhere, .. } => Err(elsewhere.clone()),
            #[cfg(feature = "tcp")]
            Self::Command(_) => Err(crate::client::local::NO_MEMBER),
        }
    }

    /// Completes the call with a remote member's response.
    fn complete(self, response: Result<Vec<Bytes>, Error>) {
        match (self, response) {
            (Self::Status(promise), Ok(chunks)) => {
                promise
                    .fill(Status::from_pieces(chunks).ok_or_else(Error::unexpected_read_response));
            }
            (Self::Image(promise), Ok(chunks)) => {
                promise
                    .fill(Image::from_pieces(chunks).ok_or_else(Error::unexpected_read_response));
            }
            (Self::Loads(promise), Ok(chunks)) => {
                promise.fill(
                    ClientLoads::decode(&chunks.concat())
                        .ok_or_else(Error::unexpected_read_response),
                );
            }
            (Self::TransferLeader(_, promise), Ok(_)) => promise.fill(Ok(())),
            (call, Ok(_)) => call.refuse(Error::unexpected_read_response()),
            (call, Err(error)) => call.refuse(error),
        }
    }
}

/// The tick interval while a recipe or a follower has put off work until the next tick.
const TICK: Duration = Duration::from_millis(100);
/// The maximum number of request and response rounds for recipes in one turn.
const ROUNDS_PER_TURN: usize = 64;
