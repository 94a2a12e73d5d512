//! The run loop of a remote client, which has a link in place of a node.
//!
//! It owns no socket. The owner of the sockets exchanges frames with the link.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    client::{
        Error, NodeGone, Shared, call::Call, completion::Promise, local::LocalCall, mailbox::Calls,
    },
    dispatch::{Dispatcher, Entropy},
    driver::HostContext,
    node::{Image, Status},
    remote::{Link, LinkEvent, LinkOptions, NO_VIEW},
    request::{AdminRequest, ClientLoads, SubmitError, Ticket},
    time::with_margin,
};

/// A client's handles, and the link that serves them.
pub(crate) struct LinkLoop {
    pub(crate) link: Link,
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    calls: Calls,
    /// The pending administrative requests, by ticket.
    admin_requests: BTreeMap<Ticket, LocalCall>,
    /// Filled when the sessions have no request in flight.
    flushes: Vec<Promise<()>>,
    next_tick: Duration,
    ticked: Duration,
}

/// The result of a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteTurn {
    /// Whether work remains for another turn.
    pub(crate) more: bool,
    /// The time of the next turn if no event occurs.
    pub(crate) next: Duration,
}

impl LinkLoop {
    /// Creates a host for the handles of the given context.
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
            admin_requests: BTreeMap::new(),
            flushes: Vec::new(),
            next_tick: Duration::ZERO,
            ticked: Duration::ZERO,
        }
    }

    pub(crate) fn set_options(&mut self, options: LinkOptions) {
        *self.shared.request_timeout.lock() = options.request_timeout;
        self.link.options = options;
    }

    /// Sets the current time for the input that follows.
    pub(crate) fn begin_turn(&mut self, now: Duration) {
        self.shared.mailbox.begin_turn(now);
        self.dispatcher.begin_turn(now);
        self.link.begin_turn(now);
    }

    /// Processes the handles' calls and delivers responses.
    pub(crate) fn turn(&mut self, now: Duration) -> RemoteTurn {
        self.begin_turn(now);
        if now >= self.next_tick {
            self.link.tick();
            self.dispatcher.tick(&mut self.link);
            let timeout = with_margin(self.link.options.request_timeout);
            self.dispatcher.give_up(now.saturating_sub(timeout));
            self.ticked = now;
        }
        if let Some(name) = &*self.shared.name.lock() {
            self.link.announce_name(name);
        }
        self.link.send_throttled();
        // Process rejections first: the next write must reuse a sequence number that they free.
        let more = self.answer();
        let queues = self.shared.writes.accept();
        let has_writes = !queues.is_empty();
        self.shared.mailbox.take(&mut self.calls);
        for (_, call) in self.calls.drain(..) {
            match call {
                Call::Local(call) => match call.admin() {
                    Ok(what) => {
                        drop(self.admin_requests.insert(self.link.admin_request(what), call))
                    }
                    Err(error) => call.refuse(error.into()),
                },
                #[cfg(feature = "tcp")]
                Call::Flush(promise) => self.flushes.push(promise),
                Call::Gateway { gateway, .. } => gateway.end(Error::Submit(NO_VIEW)),
                call => self.dispatcher.call(call, &mut self.link),
            }
        }
        self.dispatcher.send_writes(queues, &mut self.link);
        // A queue may have made calls, for example to open a session.
        let more = self.answer() || more || (has_writes && self.shared.signal.has_work(false));
        // Avoid needless wake-ups: thousands of idle clients may share a machine.
        let rest = if self.dispatcher.waits_for_a_tick() { TICK } else { self.link.rest() };
        let keep_alive = self.dispatcher.next_keep_alive().unwrap_or(Duration::MAX);
        self.next_tick = self.ticked.saturating_add(rest).min(keep_alive);
        self.dispatcher.wake();
        self.shared.timers.fire();
        let more = self.shared.tasks.run() || more || self.shared.writes.has_woken();
        let is_flushed = || !more && !self.shared.signal.has_work(false) && self.link.is_flushed();
        if !self.flushes.is_empty() && is_flushed() {
            self.flushes.drain(..).for_each(|promise| promise.fill(Ok(())));
        }
        let next = self.link.throttled_until().unwrap_or(Duration::MAX).min(self.next_tick);
        RemoteTurn { more, next: self.shared.timers.next_deadline(next).max(now) }
    }

    /// Returns whether any handle or pending request exists.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn is_wanted(&self) -> bool {
        let signal = &self.shared.signal;
        self.shared.has_handles() || signal.has_work(false) || self.link.is_waited_for()
    }

    /// Fails all pending calls, and accepts no more.
    pub(crate) fn end(&mut self, why: &str) {
        let gone = NodeGone::Closed(why.to_owned());
        for call in mem::take(&mut self.admin_requests).into_values() {
            call.refuse(gone.error(true));
        }
        self.dispatcher.end(&gone);
        self.shared.end(why);
    }

    /// Delivers the link's events. Returns whether work remains for another turn.
    fn answer(&mut self) -> bool {
        for _ in 0..ROUNDS_PER_TURN {
            while let Some(link_event) = self.link.next_event() {
                match link_event {
                    LinkEvent::Learned(ticket, learned) => {
                        if let Some(call) = self.admin_requests.remove(&ticket) {
                            call.learn(learned.map_err(Error::from));
                        }
                    }
                    LinkEvent::Refused(ticket, error)
                        if self.admin_requests.contains_key(&ticket) =>
                    {
                        let call = self.admin_requests.remove(&ticket);
                        call.into_iter().for_each(|call| call.refuse(error.clone().into()));
                    }
                    LinkEvent::Refused(ticket, error) => {
                        self.dispatcher.refused(ticket, error, &mut self.link)
                    }
                    LinkEvent::Output(output) => self.dispatcher.deliver(output, &mut self.link),
                    LinkEvent::Withheld(ticket) => self.dispatcher.withheld(ticket),
                    LinkEvent::Armed { watch, zxid, lineage } => {
                        self.dispatcher.armed(watch, zxid, lineage)
                    }
                    LinkEvent::Content { watch, zxid, nodes } => {
                        self.dispatcher.content(watch, zxid, nodes)
                    }
                    LinkEvent::Unarmed(watch, error) => self.dispatcher.unarmed(watch, error),
                }
            }
            self.dispatcher.deliver_claim_updates(&mut self.link);
            if !self.dispatcher.pump(&mut self.link) {
                return false;
            }
        }
        true
    }
}

impl LocalCall {
    /// Returns the equivalent request to a remote member, or the reason why there is none.
    fn admin(&self) -> Result<AdminRequest, SubmitError> {
        match self {
            Self::Status(_) => Ok(AdminRequest::Status),
            Self::Image(_) => Ok(AdminRequest::Image),
            Self::Loads(_) => Ok(AdminRequest::Loads),
            Self::TransferLeader(to, _) => Ok(AdminRequest::TransferLeader(*to)),
            Self::OnNode { elsewhere, .. } => Err(elsewhere.clone()),
        }
    }

    /// Completes the call with a remote member's response.
    fn learn(self, learned: Result<Vec<Bytes>, Error>) {
        let odd = || Error::unexpected_response(false);
        match (self, learned) {
            (Self::Status(promise), Ok(chunks)) => {
                promise.fill(Status::from_pieces(chunks).ok_or_else(odd));
            }
            (Self::Image(promise), Ok(chunks)) => {
                promise.fill(Image::from_pieces(chunks).ok_or_else(odd));
            }
            (Self::Loads(promise), Ok(chunks)) => {
                promise.fill(ClientLoads::decode(&chunks.concat()).ok_or_else(odd));
            }
            (Self::TransferLeader(_, promise), Ok(_)) => promise.fill(Ok(())),
            (call, Ok(_)) => call.refuse(odd()),
            (call, Err(error)) => call.refuse(error),
        }
    }
}

/// The tick interval of recipes.
const TICK: Duration = Duration::from_millis(100);
/// The maximum number of request and response rounds for recipes in one turn.
const ROUNDS_PER_TURN: usize = 64;
