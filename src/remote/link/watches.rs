//! Watches that resume from their last position on each new connection (rule 5).

use std::num::NonZeroU32;

use super::{Link, LinkEvent, check_caller};
use crate::{
    id::{Lineage, SessionId, Zxid},
    mutant::Mutant,
    op::{Event, Filter},
    remote::{ClientMessage, ClientPayload, ZnodeEntry, edits::Base},
    request::{
        Caller, Claim, ClaimStatus, Disposition, Output, SubmitError, Watch, WatchEnd, WatchId,
    },
};

/// A watch of this client.
#[derive(Debug)]
pub(super) struct LinkWatch {
    /// The original request, with the remaining credit.
    watch: Watch,
    /// The part of that credit that the member has been granted.
    granted: u32,
    /// The claim that it guards, if it does.
    pub(super) claim: Option<Claim>,
    /// The state of the content, if the watch belongs to a follower.
    content: Option<Load>,
    /// The newest zxid that the client had seen when it requested the content.
    content_floor: Zxid,
    /// The content received so far.
    nodes: Vec<ZnodeEntry>,
    /// The events of a transaction whose last part has not arrived.
    first_events: Vec<Event>,
    /// The data that was delivered last, if the watch takes edits.
    base: Option<Base>,
    /// Whether the watch was requested from the current member.
    pub(super) is_requested: bool,
    /// Whether that request still waits in the link. Credit and requests for progress wait too,
    /// because the member ignores them for a watch that it does not have.
    is_unsent: bool,
    /// Whether the registration was reported to the application.
    pub(super) known: bool,
    /// The zxid and lineage up to which all events were delivered.
    cursor: Option<(Zxid, Lineage)>,
    /// Whether the member may be sending events from its history.
    is_replaying: bool,
    /// The number of consecutive connections that have ended during a replay. A member closes one
    /// whose events are too large for it.
    failed_replays: u32,
    /// The number of events for which requests still wait, if the watch is catching up.
    replay_credit: u32,
    /// The zxid up to which the application has requested a progress notification.
    wanted_progress: Option<Zxid>,
}

/// The reason for a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Events,
    /// A follower needs the znodes first.
    Content,
    /// The holder of a claim must learn that its znode is gone.
    Claim(Claim),
}

/// The progress of loading a follower's znodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Load {
    /// The znodes have not all arrived.
    Pending,
    /// The events from the time of the transfer have not all arrived.
    CatchingUp,
    Done,
}

impl LinkWatch {
    fn needs_content(&self) -> bool {
        self.content == Some(Load::Pending)
    }

    /// The follower of a value keeps its data anyway, so a base costs it no memory.
    fn takes_edits(&self) -> bool {
        self.content.is_some() && matches!(self.watch.filter, Filter::Node(_))
    }

    /// Returns the credit that the member should have. Responses overtake the events for which it
    /// has none, so it gets all of the application's, except for a replay.
    fn window(&self) -> u32 {
        if self.content.is_some() {
            // A follower consumes its events at once.
            return u32::MAX;
        }
        let replay_window = REPLAY_WINDOW >> (3 * self.failed_replays);
        if self.is_replaying { self.watch.credit.min(replay_window) } else { self.watch.credit }
    }

    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Handles the end of the connection. After a failed replay, the next one has less credit. A
    /// follower's cannot be limited, so it is loaded again instead.
    pub(super) fn connection_lost(&mut self) {
        if self.is_requested && self.is_replaying {
            self.failed_replays = FAILED_REPLAYS_MAX.min(self.failed_replays + 1);
        }
        if self.failed_replays == FAILED_REPLAYS_MAX && self.content.is_some() {
            self.content = Some(Load::Pending);
        }
        self.disconnected();
    }

    pub(super) fn disconnected(&mut self) {
        self.is_requested = false;
        self.nodes.clear();
        self.first_events = Vec::new();
    }
}

impl Link {
    pub(super) fn begin_watch(
        &mut self,
        watch: Watch,
        purpose: Purpose,
    ) -> Result<WatchId, SubmitError> {
        let content = purpose == Purpose::Content;
        check_caller(&watch.caller)?;
        if self.watches.len() >= WATCHES_MAX {
            return Err(SubmitError::Overloaded { what: "watches", max: WATCHES_MAX as u64 });
        }
        if let Some(session) = watch.caller.session() {
            self.check_attached(session, 0)?;
        }
        let number = self.next_number();
        self.session_watches.extend(watch.caller.session().map(|session| (session, number)));
        self.arming.insert(number, self.now);
        let claim = match purpose {
            Purpose::Claim(claim) => Some(claim),
            Purpose::Events | Purpose::Content => None,
        };
        let watch = LinkWatch {
            watch,
            granted: 0,
            claim,
            content: content.then_some(Load::Pending),
            content_floor: Zxid::ZERO,
            nodes: Vec::new(),
            first_events: Vec::new(),
            base: None,
            is_requested: false,
            is_unsent: false,
            known: false,
            cursor: None,
            is_replaying: false,
            failed_replays: 0,
            replay_credit: u32::MAX,
            wanted_progress: content.then_some(Zxid::ZERO),
        };
        self.watches.insert(number, watch);
        self.arm(number);
        Ok(WatchId(number))
    }

    /// Requests all watches from a new member.
    pub(super) fn resume_watches(&mut self) {
        for number in self.watches.keys().copied().collect::<Vec<_>>() {
            self.arm(number);
        }
    }

    /// Requests the watch from the member, resuming at its cursor.
    pub(super) fn arm(&mut self, number: u64) {
        let is_up = self.is_up() && self.rollback_check.is_none();
        let member_tracks_claims = self.member_tracks_claims();
        let Some(its) = self.watches.get_mut(&number).filter(|state| is_up && !state.is_requested)
        else {
            return;
        };
        if member_tracks_claims {
            if let Some(claim) = its.claim.clone() {
                return self.request_claim(number, claim);
            }
        }
        // Requests are held back even while the watch waits for its session.
        let lags = its.known && its.window() > 0;
        if lags {
            self.lagging.insert(number);
            if let Some(claim) = &its.claim {
                self.unchecked_claims.insert((claim.session, number));
            }
        }
        if let Some(session) = its.watch.caller.session() {
            if !self.sessions.get(&session).is_some_and(|session| session.is_attached()) {
                return;
            }
        }
        its.is_requested = true;
        its.is_unsent = true;
        let is_large = its.watch.credit > REPLAY_WINDOW;
        its.is_replaying = its.known || its.watch.from.is_some() && is_large;
        its.granted = its.window();
        its.replay_credit = if its.content.is_some() { u32::MAX } else { its.watch.credit };
        its.content_floor = self.seen;
        let mut watch = Watch { credit: its.granted, ..its.watch.clone() };
        // Without progress notifications, an idle watch's cursor would fall out of the history.
        watch.progress_ticks = watch.progress_ticks.or(PROGRESS_TICKS);
        if let Some((zxid, lineage)) =
            its.cursor.filter(|_| !its.needs_content() && !Mutant::WatchedFromNow.active())
        {
            watch.from = Some(zxid);
            watch.lineage = Some(lineage);
        }
        if matches!(watch.caller, Caller::Plain(_)) {
            watch.caller = Caller::world();
        }
        let is_claim = its.claim.is_some();
        let what = ClientPayload::Watch {
            watch,
            content: its.needs_content(),
            in_parts: true,
            is_claim,
            takes_edits: its.takes_edits(),
        };
        self.out.push_back(ClientMessage { number, what });
    }

    /// Sends the messages that have waited for the request of a watch to be sent.
    pub(super) fn watch_sent(&mut self, number: u64) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        watch.is_unsent = false;
        if watch.is_replaying || watch.wanted_progress.is_some() {
            self.out.push_front(ClientMessage { number, what: ClientPayload::Progress });
        }
        self.grant(number, u32::MAX);
    }

    /// Loads a follower's znodes again. New requests wait until that is done.
    pub(super) fn reload_watch(&mut self, number: u64) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        if watch.content.replace(Load::Pending) != Some(Load::Pending) && watch.is_requested {
            self.lagging.insert(number);
            self.reloads.push(number);
            self.start_reloads();
        }
    }

    /// Until all responses have arrived, the old watches must deliver the events that precede them.
    pub(super) fn start_reloads(&mut self) {
        if self.reloads.is_empty() || self.pending.values().any(|request| request.in_flight) {
            return;
        }
        for number in std::mem::take(&mut self.reloads) {
            self.watches.get_mut(&number).into_iter().for_each(LinkWatch::disconnected);
            self.arm(number);
        }
    }

    /// Fails the new watches that have made no progress within the request timeout.
    pub(super) fn time_out_watches(&mut self) {
        let Some(cutoff) = self.now.checked_sub(self.options.request_timeout) else { return };
        let late = self.arming.iter().filter(|(_, since)| **since <= cutoff);
        for watch in late.map(|(&number, _)| WatchId(number)).collect::<Vec<_>>() {
            self.end_watch(watch);
            let tried = self.tried_members.clone();
            let tried = tried.unwrap_or_else(|| "the watch request timed out".to_owned());
            self.link_events
                .push_back(LinkEvent::Unarmed(watch, SubmitError::Unreachable { tried }));
        }
    }

    /// Returns whether a watch must catch up before any request is sent.
    pub(super) fn catches_up(&self) -> bool {
        !self.lagging.is_empty() && !Mutant::AnsweredBeforeWatch.active()
    }

    /// Records that a watch has caught up, or cannot make further progress now.
    fn caught_up(&mut self, number: u64) {
        self.release_renewals(number);
        if self.lagging.remove(&number) && !self.catches_up() {
            self.send_all();
        }
    }

    pub(super) fn arm_all_of(&mut self, session: SessionId) {
        self.watches_of(session).into_iter().for_each(|number| self.arm(number));
    }

    /// Retries the watches that were ahead of the member, or over the rate limit.
    pub(super) fn arm_early(&mut self) {
        for number in std::mem::take(&mut self.early) {
            self.arm(number);
        }
    }

    pub(super) fn armed(&mut self, number: u64, zxid: Zxid, lineage: Lineage) {
        let Some(its) = self.watches.get_mut(&number) else { return };
        if its.needs_content() && zxid < its.content_floor {
            its.disconnected();
            return self.leave("its tree is older than one that this client has seen");
        }
        if its.content.is_none() {
            self.arming.remove(&number);
        }
        its.cursor.get_or_insert((its.watch.from.unwrap_or(zxid), lineage));
        if !its.known {
            its.known = true;
            // An older member cannot check a claim, so an established watch has to do.
            if its.claim.is_some() {
                self.claim_updates.push_back((WatchId(number), ClaimStatus::Present));
            }
            self.saw(zxid);
            self.link_events.push_back(LinkEvent::Armed { watch: WatchId(number), zxid, lineage });
        }
    }

    pub(super) fn content(&mut self, number: u64, zxid: Zxid, nodes: Vec<ZnodeEntry>, last: bool) {
        let lineage = self.affinity.lineage();
        let Some(its) = self.watches.get_mut(&number) else { return };
        if its.takes_edits() && !nodes.is_empty() {
            its.base = Base::of_content(zxid, &nodes);
        }
        its.nodes.extend(nodes);
        self.arming.entry(number).and_modify(|since| *since = self.now);
        if !last {
            return self.out.push_back(ClientMessage { number, what: ClientPayload::More });
        }
        its.content = Some(Load::CatchingUp);
        its.cursor = Some((zxid, lineage));
        let nodes = std::mem::take(&mut its.nodes);
        self.saw(zxid);
        self.link_events.push_back(LinkEvent::Content { watch: WatchId(number), zxid, nodes });
    }

    pub(super) fn first_events(&mut self, number: u64, events: Vec<Event>) {
        if let Some(its) = self.watches.get_mut(&number) {
            its.first_events.extend(events);
        }
        self.excuse_probe();
    }

    pub(super) fn edited_event(&mut self, number: u64, base_zxid: Zxid, event: Event) {
        let Some(its) = self.watches.get_mut(&number) else { return };
        match its.base.as_ref().and_then(|base| base.restore(base_zxid, event)) {
            Some(event) => self.events(number, event.zxid, vec![event]),
            None => {
                // Later messages must not move the cursor past this event.
                its.disconnected();
                self.leave("it sent invalid edits to a followed value");
            }
        }
    }

    pub(super) fn events(&mut self, number: u64, zxid: Zxid, mut events: Vec<Event>) {
        let lineage = self.affinity.lineage();
        let Some(its) = self.watches.get_mut(&number) else { return };
        if !its.first_events.is_empty() {
            its.first_events.append(&mut events);
            events = std::mem::take(&mut its.first_events);
        }
        if its.takes_edits() {
            its.base = Base::of(&events);
        }
        let count = u32::try_from(events.len()).unwrap_or(u32::MAX);
        its.watch.credit = its.watch.credit.saturating_sub(count);
        its.granted = its.granted.saturating_sub(count);
        its.cursor = Some((zxid, its.cursor.map_or(lineage, |cursor| cursor.1)));
        its.replay_credit = its.replay_credit.saturating_sub(count);
        // A watch that has needed its whole buffer may never catch up with the load.
        let is_full = its.watch.credit == 0 || its.replay_credit == 0;
        let has_fired = its.watch.once;
        self.saw(zxid);
        self.excuse_probe();
        self.grant(number, u32::MAX);
        self.emit(Output::Events { watch: WatchId(number), zxid, events });
        if has_fired {
            // The member reports this too, but the connection may end before that arrives.
            self.watch_ended(number, WatchEnd::Fired);
        } else if is_full {
            self.caught_up(number);
        }
    }

    pub(super) fn progressed(&mut self, number: u64, zxid: Zxid) {
        let lineage = self.affinity.lineage();
        let Some(its) = self.watches.get_mut(&number) else { return };
        its.cursor = Some((zxid, its.cursor.map_or(lineage, |cursor| cursor.1)));
        match its.content {
            // This is from the watch that a reload replaces.
            Some(Load::Pending) => return,
            Some(_) => its.content = Some(Load::Done),
            None => {}
        }
        self.arming.remove(&number);
        let is_wanted = its.wanted_progress.is_some() || its.watch.progress_ticks.is_some();
        // This may be the response to an earlier request, in which case another one follows.
        its.wanted_progress.take_if(|wanted| *wanted <= zxid);
        its.is_replaying = false;
        its.failed_replays = 0;
        its.granted = its.granted.saturating_sub(1);
        if is_wanted {
            its.watch.credit = its.watch.credit.saturating_sub(1);
            self.emit(Output::Progress { watch: WatchId(number), zxid });
        }
        self.saw(zxid);
        self.grant(number, 1);
        self.caught_up(number);
    }

    /// Ends the watches that have a position in a history that was rolled back. Followers are
    /// loaded again instead.
    pub(super) fn end_rolled_back_watches(&mut self) {
        let all = self.watches.iter();
        let placed = all.filter(|(_, its)| its.cursor.is_some() || its.watch.from.is_some());
        let (followers, others): (Vec<_>, Vec<_>) = placed
            .map(|(&number, its)| (number, its.content.is_some()))
            .partition(|(_, is_follower)| *is_follower);
        followers.into_iter().for_each(|(number, _)| self.reload_watch(number));
        for (number, _) in others {
            let watch = WatchId(number);
            self.end_watch(watch);
            self.emit(Output::WatchEnded { watch, cause: WatchEnd::RolledBack });
        }
    }

    pub(super) fn watch_ended(&mut self, number: u64, cause: WatchEnd) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        match cause {
            // A follower that has missed events is reloaded before any further response. If the
            // history runs out again during that reload, the watch ends, so that requests do not
            // wait forever.
            WatchEnd::Compacted { .. } if watch.content == Some(Load::Done) => {
                watch.content = Some(Load::Pending);
                watch.disconnected();
                if self.lagging.contains(&number) {
                    self.arm(number);
                } else {
                    self.leave("it has skipped events of a followed path");
                }
            }
            // Either the session is attached again, or its end is reported separately.
            WatchEnd::Detached => {
                self.caught_up(number);
                self.watches.get_mut(&number).into_iter().for_each(LinkWatch::disconnected);
            }
            WatchEnd::NodeEnded => self.leave("its node has stopped"),
            cause => {
                self.remove_watch(number);
                self.emit(Output::WatchEnded { watch: WatchId(number), cause });
            }
        }
    }

    pub(super) fn watch_refused(&mut self, number: u64, error: SubmitError) {
        let Some(its) = self.watches.get_mut(&number) else { return };
        its.is_requested = false;
        match error {
            SubmitError::Behind { .. } => self.early.push(number),
            // Another member would limit the rate just as this one does.
            SubmitError::RateLimited { .. } if its.known => {
                self.early.push(number);
                // Many claims would otherwise wait for longer than their lease.
                self.release_renewals(number);
            }
            SubmitError::Compacted { resume_at, .. } if its.known => {
                self.watch_ended(number, WatchEnd::Compacted { resume_at });
            }
            SubmitError::Misuse(_) => self.leave("it rejected a watch"),
            error => match error.disposition() {
                Disposition::Retry | Disposition::Permanent if !its.known => {
                    self.remove_watch(number);
                    self.link_events.push_back(LinkEvent::Unarmed(WatchId(number), error));
                }
                // An established watch has to go on, and another member may have room for it.
                Disposition::Retry
                | Disposition::Permanent
                | Disposition::Elsewhere
                | Disposition::SessionLost => self.leave("it rejected a watch"),
            },
        }
    }

    pub(super) fn give_credit(&mut self, watch: WatchId, events: u32) {
        if let Some(its) = self.watches.get_mut(&watch.0) {
            its.watch.credit = its.watch.credit.saturating_add(events);
            self.grant(watch.0, u32::MAX);
        }
    }

    /// Fills the member's window, if at least `least` events or half of it are missing.
    fn grant(&mut self, number: u64, least: u32) {
        let Some(its) = self.watches.get_mut(&number) else { return };
        if !its.is_requested || its.is_unsent {
            return;
        }
        let window = its.window();
        let missing = window.saturating_sub(its.granted);
        if missing > 0 && missing >= least.min(window / 2) {
            its.granted = window;
            self.out.push_back(ClientMessage { number, what: ClientPayload::Credit(missing) });
        }
    }

    pub(super) fn request_progress(&mut self, watch: WatchId) {
        if let Some(its) = self.watches.get_mut(&watch.0) {
            its.wanted_progress = Some(self.seen);
            if its.is_requested && !its.is_unsent {
                self.out
                    .push_back(ClientMessage { number: watch.0, what: ClientPayload::Progress });
            }
        }
    }

    pub(super) fn end_watch(&mut self, watch: WatchId) {
        if self.remove_watch(watch.0).is_some_and(|removed| removed.is_requested) {
            self.out.push_back(ClientMessage { number: watch.0, what: ClientPayload::Unwatch });
        }
    }

    /// Removes the watches of a session, and returns their numbers.
    pub(super) fn forget_watches_of(&mut self, session: SessionId) -> Vec<u64> {
        let numbers = self.watches_of(session);
        for &number in &numbers {
            self.remove_watch(number);
        }
        numbers
    }

    pub(super) fn watches_of(&self, session: SessionId) -> Vec<u64> {
        let keys = self.session_watches.range((session, 0)..=(session, u64::MAX));
        keys.map(|&(_, number)| number).collect()
    }

    pub(super) fn remove_watch(&mut self, number: u64) -> Option<LinkWatch> {
        self.release_renewals(number);
        let removed = self.watches.remove(&number)?;
        if let Some(session) = removed.watch.caller.session() {
            self.session_watches.remove(&(session, number));
        }
        self.arming.remove(&number);
        self.caught_up(number);
        Some(removed)
    }
}

/// The maximum number of events in flight for a watch that replays history. A member could produce
/// those faster than the connection carries them.
const REPLAY_WINDOW: u32 = 1_024;
const FAILED_REPLAYS_MAX: u32 = 2;
const WATCHES_MAX: usize = 65_536;
/// The ticks after which an idle watch sends a progress notification.
const PROGRESS_TICKS: Option<NonZeroU32> = NonZeroU32::new(100);
