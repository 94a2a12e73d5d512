//! Watches that resume from their last position, the *cursor*, on each new connection
//! (docs/design/remote.md, "Rules", rule 5).
//!
//! To *arm* a watch is to register it with the member. The application gives credit to the link,
//! which grants it to the member.
//!
//! After a failover, an established watch *lags* until the new member has replayed the events that
//! it has missed. A progress notification tells the link that the replay has ended. Like an event,
//! it costs one credit.
//!
//! A watch that runs out of credit loses the order of events and responses. That happens if the
//! application has a whole buffer of unread events, as it can on a member. It also happens if over
//! half a buffer of events arrives within a round trip, because the link returns credit to the
//! member only once half of it is used.

use std::num::NonZeroU32;

use super::{
    Link, LinkEvent, check_caller,
    loads::{Follower, LoadStage},
};
use crate::{
    base::{
        id::{Lineage, SessionId, Zxid},
        mutant::Mutant,
        op::{Event, Filter},
    },
    core::{
        remote::{ClientMessage, ClientPayload, edits::Base},
        request::{Caller, Claim, Disposition, Output, SubmitError, Watch, WatchEnd, WatchId},
    },
};

/// A watch of this client.
#[derive(Debug)]
pub(super) struct LinkWatch {
    /// The original request, with the remaining credit.
    watch: Watch,
    /// The part of the remaining credit that the member has been granted.
    granted: u32,
    /// The claim that this entry stands for, if any. See the module `claims`.
    pub(super) claim: Option<Claim>,
    /// Set if the watch belongs to a follower.
    pub(super) follower: Option<Follower>,
    /// The events of a transaction whose last part has not arrived.
    first_events: Vec<Event>,
    /// The data that was delivered last, if the member may send the next value as *edits*: only the
    /// lines that differ from this data.
    pub(super) base: Option<Base>,
    /// Whether the watch was requested from the current member.
    pub(super) is_requested: bool,
    /// Whether that request still waits in the link. Credit and requests for progress wait too,
    /// because the member ignores them for a watch that it does not have.
    is_unsent: bool,
    /// Whether any member has confirmed the registration, and the application was told.
    pub(super) is_established: bool,
    /// The zxid and lineage up to which all events were delivered.
    pub(super) cursor: Option<(Zxid, Lineage)>,
    /// Whether the member may be sending events from its history.
    is_replaying: bool,
    /// The number of consecutive connections that have ended during a replay. A member closes a
    /// connection for which too many bytes of events are queued.
    failed_replays: u32,
    /// The number of further events after which a lagging watch stops holding back requests. Under
    /// a steady load, it might otherwise never catch up.
    catch_up_events_left: u32,
    /// The zxid up to which the application has requested a progress notification.
    wanted_progress: Option<Zxid>,
}

/// The reason for a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// The application reads the events.
    Events,
    /// A follower needs the znodes first.
    Content,
    /// The holder of a claim must learn that its znode is gone.
    Claim(Claim),
}

impl LinkWatch {
    fn needs_content(&self) -> bool {
        self.follower.as_ref().is_some_and(Follower::needs_content)
    }

    /// Returns whether the member may send edits in place of whole values. Only the follower of a
    /// value asks for them: it keeps its data anyway, so a base costs it no memory.
    pub(super) fn takes_edits(&self) -> bool {
        self.follower.is_some() && matches!(self.watch.filter, Filter::Node(_))
    }

    /// Returns the credit that the member should have. Responses overtake the events for which the
    /// member has no credit, so it gets all of the application's, except during a replay.
    fn target_credit(&self) -> u32 {
        if self.follower.is_some() {
            // A follower consumes its events at once, so it needs no limit.
            return u32::MAX;
        }
        if !self.is_replaying {
            return self.watch.credit;
        }
        // Each failed replay divides the credit by 8, so that a connection that keeps breaking
        // still makes progress.
        self.watch.credit.min(REPLAY_CREDIT_MAX >> (3 * self.failed_replays))
    }

    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Handles the end of the connection. If it ends during a replay, that replay has *failed*.
    /// After a failed replay, the next one has less credit. A follower's credit cannot be limited,
    /// so after repeated failures it is loaded again instead.
    pub(super) fn connection_lost(&mut self) {
        if self.is_requested && self.is_replaying {
            self.failed_replays = FAILED_REPLAYS_MAX.min(self.failed_replays + 1);
        }
        self.disconnected();
        if let (Some(follower), FAILED_REPLAYS_MAX) = (&mut self.follower, self.failed_replays) {
            follower.stage = LoadStage::Wanted;
        }
    }

    /// Discards incomplete content and events, so that the watch can be requested again.
    pub(super) fn disconnected(&mut self) {
        self.is_requested = false;
        if let Some(follower) = &mut self.follower {
            follower.abandon_transfer();
        }
        self.first_events = Vec::new();
    }

    /// Marks the watch as requested, and returns the request, which resumes at the cursor. `seen`
    /// is the newest zxid that the client has seen.
    pub(super) fn start_request(&mut self, seen: Zxid) -> ClientPayload {
        self.is_requested = true;
        self.is_unsent = true;
        // A resumed watch replays events from the history, and so does a new one that starts in the
        // past. `is_replaying` limits the credit, and costs a progress notification. A new watch
        // gets the flag only if its credit exceeds that limit.
        let has_large_credit = self.watch.credit > REPLAY_CREDIT_MAX;
        self.is_replaying = self.is_established || (self.watch.from.is_some() && has_large_credit);
        self.granted = self.target_credit();
        self.catch_up_events_left =
            if self.follower.is_some() { u32::MAX } else { self.watch.credit };
        if let Some(follower) = &mut self.follower {
            follower.floor = seen;
        }

        let mut watch = Watch { credit: self.granted, ..self.watch.clone() };
        // Without progress notifications, an idle watch's cursor would fall out of the history.
        watch.progress_ticks = watch.progress_ticks.or(PROGRESS_TICKS);
        if !self.needs_content() && !Mutant::WatchedFromNow.active() {
            if let Some((zxid, lineage)) = self.cursor {
                watch.from = Some(zxid);
                watch.lineage = Some(lineage);
            }
        }
        // The member takes the identities from the connection.
        if matches!(watch.caller, Caller::Plain(_)) {
            watch.caller = Caller::world();
        }
        ClientPayload::Watch {
            watch,
            content: self.needs_content(),
            takes_edits: self.takes_edits(),
            takes_reports: self.follower.is_some(),
        }
    }

    /// Moves the cursor to `zxid`. `link_lineage` applies only if there is no cursor yet.
    fn advance_cursor(&mut self, zxid: Zxid, link_lineage: Lineage) {
        let lineage = match self.cursor {
            Some((_, lineage)) => lineage,
            None => link_lineage,
        };
        self.cursor = Some((zxid, lineage));
    }
}

impl Link {
    /// Accepts a new watch, and requests it from the member if there is one.
    pub(super) fn begin_watch(
        &mut self,
        watch: Watch,
        purpose: Purpose,
    ) -> Result<WatchId, SubmitError> {
        check_caller(&watch.caller)?;
        if self.watches.len() >= WATCHES_MAX {
            return Err(SubmitError::Overloaded { what: "watches", max: WATCHES_MAX as u64 });
        }
        if let Some(session) = watch.caller.session() {
            // A watch has no epoch to name in the error.
            self.check_held(session, 0)?;
        }

        let number = self.next_number();
        if let Some(session) = watch.caller.session() {
            self.session_watches.insert((session, number));
        }
        self.arming_watches.insert(number, self.now);
        let mut state = LinkWatch {
            watch,
            granted: 0,
            claim: None,
            follower: None,
            first_events: Vec::new(),
            base: None,
            is_requested: false,
            is_unsent: false,
            is_established: false,
            cursor: None,
            is_replaying: false,
            failed_replays: 0,
            catch_up_events_left: u32::MAX,
            wanted_progress: None,
        };
        match purpose {
            Purpose::Events => {}
            Purpose::Content => state.follower = Some(Follower::new()),
            Purpose::Claim(claim) => state.claim = Some(claim),
        }
        self.watches.insert(number, state);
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
        // While the link checks whether the cluster has lost data, the cursor may be meaningless.
        // `resume_watches` is called once the link has a member and that check is over.
        if !self.is_up() || self.rollback_check.is_some() {
            return;
        }
        let Some(state) = self.watches.get_mut(&number) else { return };
        if state.is_requested {
            return;
        }
        if let Some(claim) = state.claim.clone() {
            return self.request_claim(number, claim);
        }

        // An established watch lags from now on, even if it must first wait for its session to be
        // attached. A watch without credit could never catch up, so it holds back nothing.
        if state.is_established && state.target_credit() > 0 {
            self.lagging_watches.insert(number);
        }
        // The watch of a session waits for its attachment, after which `arm_all_of` requests it.
        if let Some(session) = state.watch.caller.session() {
            if !self.sessions.get(&session).is_some_and(|session| session.is_attached()) {
                return;
            }
        }

        let what = state.start_request(self.seen_zxid);
        self.outbox.push_back(ClientMessage { number, what });
    }

    /// Sends the messages that have waited for the request of a watch to be sent.
    pub(super) fn watch_sent(&mut self, number: u64) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        watch.is_unsent = false;
        // The notification follows all replayed events, and so marks the end of the replay.
        if watch.is_replaying || watch.wanted_progress.is_some() || watch.follower.is_some() {
            self.outbox.push_front(ClientMessage { number, what: ClientPayload::Progress });
        }
        // A member registers the watch without credit until it has sent the last chunk. The events
        // would wait in its history, which writes elsewhere can exhaust before that.
        if watch.needs_content() && !watch.takes_edits() && !Mutant::LoadOutlastsHistory.active() {
            let what = ClientPayload::Credit(watch.granted);
            self.outbox.push_front(ClientMessage { number, what });
        }
        self.top_up_credit(number);
    }

    /// Fails the new watches and the loads that have made no progress within the request timeout.
    pub(super) fn time_out_watches(&mut self) {
        let Some(cutoff) = self.now.checked_sub(self.options.request_timeout) else { return };
        let late = self.arming_watches.iter().filter(|(_, since)| **since <= cutoff);
        for watch in late.map(|(&number, _)| WatchId(number)).collect::<Vec<_>>() {
            if self.watches[&watch.0].follower.as_ref().is_some_and(Follower::has_mostly_changes) {
                self.give_up_load(watch.0);
                continue;
            }
            self.end_watch(watch);
            // If connections have failed meanwhile, the error names their addresses and errors.
            let tried = self.failed_addresses.clone();
            let tried = tried.unwrap_or_else(|| "the watch request timed out".to_owned());
            self.link_events
                .push_back(LinkEvent::Unarmed(watch, SubmitError::Unreachable { tried }));
        }
    }

    /// Fails the watches that are not established yet.
    pub(super) fn refuse_arming_watches(&mut self, error: &SubmitError) {
        for number in Vec::from_iter(self.arming_watches.keys().copied()) {
            self.end_watch(WatchId(number));
            self.link_events.push_back(LinkEvent::Unarmed(WatchId(number), error.clone()));
        }
    }

    /// Returns whether a watch must catch up before any request is sent.
    pub(super) fn is_catching_up(&self) -> bool {
        !self.lagging_watches.is_empty() && !Mutant::AnsweredBeforeWatch.active()
    }

    /// Records that a watch has caught up, or cannot make further progress now.
    pub(super) fn caught_up(&mut self, number: u64) {
        if self.lagging_watches.remove(&number) && !self.is_catching_up() {
            self.send_all();
        }
    }

    /// Requests the watches of a session that was just attached.
    pub(super) fn arm_all_of(&mut self, session: SessionId) {
        for number in self.watches_of(session) {
            self.arm(number);
        }
    }

    /// Retries the watches that were ahead of the member, or over the rate limit.
    pub(super) fn retry_refused_watches(&mut self) {
        for number in std::mem::take(&mut self.watches_to_retry) {
            self.arm(number);
        }
    }

    /// Handles the member's confirmation that it has registered a watch at `zxid`.
    pub(super) fn handle_armed(&mut self, number: u64, zxid: Zxid, lineage: Lineage) {
        let Some(state) = self.watches.get_mut(&number) else { return };
        let is_older = |follower: &Follower| follower.needs_content() && zxid < follower.floor;
        if state.follower.as_ref().is_some_and(is_older) {
            self.leave("its tree is older than one that this client has seen");
            return self.ignore_watch(number);
        }

        // A follower can still time out, until it has its content and has caught up.
        if state.follower.is_none() {
            self.arming_watches.remove(&number);
        }
        // A resumed watch keeps its cursor, because the events up to `zxid` have yet to arrive.
        state.cursor.get_or_insert((state.watch.from.unwrap_or(zxid), lineage));
        if !state.is_established {
            state.is_established = true;
            self.note_zxid(zxid);
            self.link_events.push_back(LinkEvent::Armed { watch: WatchId(number), zxid, lineage });
        }
    }

    /// Discards the further messages of a watch on this connection, after one was discarded. They
    /// would move its cursor past that message.
    pub(super) fn ignore_watch(&mut self, number: u64) {
        if let Some(watch) = self.watches.get_mut(&number) {
            watch.disconnected();
            self.fall_behind(number);
        }
    }

    /// Stores a part of a transaction's events. They are delivered together with the last part.
    pub(super) fn handle_first_events(&mut self, number: u64, events: Vec<Event>) {
        if let Some(state) = self.watches.get_mut(&number) {
            state.first_events.extend(events);
        }
        // The response to a probe may be queued behind these events, so their arrival extends the
        // wait for it.
        self.restart_probe_timeout();
    }

    /// Restores an event whose data was sent as edits, and delivers it.
    pub(super) fn handle_edited_event(&mut self, number: u64, base_zxid: Zxid, event: Event) {
        let Some(state) = self.watches.get_mut(&number) else { return };
        match state.base.as_ref().and_then(|base| base.restore(base_zxid, event)) {
            Some(event) => self.handle_events(number, event.zxid, vec![event]),
            None => {
                self.leave("it sent invalid edits to a followed value");
                self.ignore_watch(number);
            }
        }
    }

    /// Delivers the events of one transaction, and charges them to the watch's credit.
    pub(super) fn handle_events(&mut self, number: u64, zxid: Zxid, mut events: Vec<Event>) {
        let lineage = self.affinity.lineage();
        let Some(state) = self.watches.get_mut(&number) else { return };
        if !state.first_events.is_empty() {
            state.first_events.append(&mut events);
            events = std::mem::take(&mut state.first_events);
        }
        if state.takes_edits() {
            state.base = Base::of(&events);
        }

        let count = u32::try_from(events.len()).unwrap_or(u32::MAX);
        state.watch.credit = state.watch.credit.saturating_sub(count);
        state.granted = state.granted.saturating_sub(count);
        state.advance_cursor(zxid, lineage);
        state.catch_up_events_left = state.catch_up_events_left.saturating_sub(count);
        // A watch that has used up its credit, or has replayed as many events as its buffer holds,
        // may never catch up with the load. It then stops holding back requests.
        let is_full = state.watch.credit == 0 || state.catch_up_events_left == 0;
        let has_fired = state.watch.once;

        self.note_zxid(zxid);
        self.restart_probe_timeout();
        self.top_up_credit(number);
        self.emit(Output::Events { watch: WatchId(number), zxid, events });
        if has_fired {
            // The member reports this too, but the connection may end before that arrives.
            self.watch_ended(number, WatchEnd::Fired);
        } else if is_full {
            self.caught_up(number);
        }
    }

    /// Handles a progress notification: the watch has delivered all events up to `zxid`.
    pub(super) fn handle_progress(&mut self, number: u64, zxid: Zxid) {
        let lineage = self.affinity.lineage();
        let Some(state) = self.watches.get_mut(&number) else { return };
        state.advance_cursor(zxid, lineage);
        let mut was_behind = false;
        if let Some(follower) = &mut state.follower {
            // The notification does not show that a follower without its content has caught up.
            if follower.needs_content() {
                return;
            }
            follower.stage = LoadStage::Done;
            was_behind = std::mem::take(&mut follower.is_behind);
        }
        self.arming_watches.remove(&number);

        // The link also asks for notifications of its own, which the application must not see.
        let is_wanted =
            was_behind || state.wanted_progress.is_some() || state.watch.progress_ticks.is_some();
        // A notification below the wanted zxid answers an earlier request. `wanted_progress` then
        // stays, and another notification follows.
        state.wanted_progress.take_if(|wanted| *wanted <= zxid);
        state.is_replaying = false;
        state.failed_replays = 0;
        state.granted = state.granted.saturating_sub(1);
        if is_wanted {
            state.watch.credit = state.watch.credit.saturating_sub(1);
            self.emit(Output::Progress { watch: WatchId(number), zxid });
        }
        self.note_zxid(zxid);
        // Replace the notification's credit at once, so that the member can fill the whole buffer.
        self.grant_if_missing(number, 1);
        self.caught_up(number);
    }

    /// Ends the watches that have a position in a history that was rolled back. Followers are
    /// loaded again instead.
    pub(super) fn end_rolled_back_watches(&mut self) {
        let (followers, others): (Vec<_>, Vec<_>) = self
            .watches
            .iter()
            .filter(|(_, state)| state.cursor.is_some() || state.watch.from.is_some())
            .map(|(&number, state)| (number, state.follower.is_some()))
            .partition(|(_, is_follower)| *is_follower);
        for (number, _) in followers {
            self.reload_watch(number);
        }
        for (number, _) in others {
            let watch = WatchId(number);
            self.end_watch(watch);
            self.emit(Output::WatchEnded { watch, cause: WatchEnd::RolledBack });
        }
    }

    /// Handles the end of a watch on the member. The application learns of it only if the watch
    /// cannot be resumed.
    pub(super) fn watch_ended(&mut self, number: u64, cause: WatchEnd) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        match cause {
            // A follower that has missed events is reloaded before any further response.
            WatchEnd::Compacted { .. }
                if matches!(watch.follower, Some(Follower { stage: LoadStage::Done, .. })) =>
            {
                watch.disconnected();
                self.reload_watch(number);
                // While the watch lags, no request is sent. Otherwise responses may already be on
                // their way, and only leaving the member discards them.
                if self.lagging_watches.contains(&number) {
                    self.arm(number);
                } else {
                    self.leave("it has skipped events of a followed path");
                    self.fall_behind(number);
                }
            }
            // Either the session is attached again, or its end is reported separately.
            WatchEnd::Detached => {
                self.caught_up(number);
                if let Some(watch) = self.watches.get_mut(&number) {
                    watch.disconnected();
                }
            }
            WatchEnd::NodeEnded => self.leave("its node has stopped"),
            // The member may already have the request for a reload, which must be cancelled.
            cause if watch.needs_content() => {
                self.end_watch(WatchId(number));
                self.emit(Output::WatchEnded { watch: WatchId(number), cause });
            }
            cause => {
                self.remove_watch(number);
                self.emit(Output::WatchEnded { watch: WatchId(number), cause });
            }
        }
    }

    /// Handles the refusal of a watch: retries it later, moves to another member, or reports the
    /// error.
    pub(super) fn watch_refused(&mut self, number: u64, error: SubmitError) {
        let Some(state) = self.watches.get_mut(&number) else { return };
        state.is_requested = false;
        match error {
            // The member has not applied the cursor's zxid yet, but will soon.
            SubmitError::Behind { .. } => self.watches_to_retry.push(number),
            // Another member would limit the rate just as this one does.
            SubmitError::RateLimited { .. } if state.is_established => {
                self.watches_to_retry.push(number);
            }
            SubmitError::Compacted { resume_at, .. } if state.is_established => {
                self.watch_ended(number, WatchEnd::Compacted { resume_at });
            }
            // This is a bug in the member's run loop, and says nothing about the watch. Over a
            // connection, that error is decoded as `Refused`, and so takes the next arm.
            SubmitError::Misuse(_) => self.leave("it rejected a watch"),
            error => match error.disposition() {
                Disposition::Retry | Disposition::Permanent if !state.is_established => {
                    self.remove_watch(number);
                    self.link_events.push_back(LinkEvent::Unarmed(WatchId(number), error));
                }
                // An established watch has to go on, and another member may have room for it.
                Disposition::Retry
                | Disposition::Permanent
                | Disposition::Elsewhere
                | Disposition::SessionLost => {
                    // All members may be full, and nothing else would tell the watch's owner.
                    if matches!(error, SubmitError::Overloaded { .. }) {
                        self.link_events.push_back(LinkEvent::NoRoom(WatchId(number), error));
                    }
                    self.leave("it rejected a watch");
                }
            },
        }
    }

    /// Adds the credit that the application has returned by reading events.
    pub(super) fn give_credit(&mut self, watch: WatchId, events: u32) {
        if let Some(state) = self.watches.get_mut(&watch.0) {
            state.watch.credit = state.watch.credit.saturating_add(events);
            self.top_up_credit(watch.0);
        }
    }

    /// Tops up the member's credit for a watch once half of it is used, so that not every event
    /// causes a message.
    fn top_up_credit(&mut self, number: u64) {
        self.grant_if_missing(number, u32::MAX);
    }

    /// Like [`top_up_credit`](Self::top_up_credit), but also grants credit as soon as the member
    /// has `least` less than it should. With `u32::MAX`, only the threshold of a half applies.
    fn grant_if_missing(&mut self, number: u64, least: u32) {
        let Some(state) = self.watches.get_mut(&number) else { return };
        if !state.is_requested || state.is_unsent {
            return;
        }
        let target = state.target_credit();
        let missing = target.saturating_sub(state.granted);
        if missing > 0 && missing >= least.min(target / 2) {
            state.granted = target;
            self.outbox.push_back(ClientMessage { number, what: ClientPayload::Credit(missing) });
        }
    }

    /// Requests a progress notification for the application, now or once the watch is armed.
    pub(super) fn request_progress(&mut self, watch: WatchId) {
        if let Some(state) = self.watches.get_mut(&watch.0) {
            state.wanted_progress = Some(self.seen_zxid);
            if state.is_requested && !state.is_unsent {
                self.outbox
                    .push_back(ClientMessage { number: watch.0, what: ClientPayload::Progress });
            }
        }
    }

    /// Removes a watch, and cancels it on the member.
    pub(super) fn end_watch(&mut self, watch: WatchId) {
        if self.remove_watch(watch.0).is_some_and(|removed| removed.is_requested) {
            self.outbox.push_back(ClientMessage { number: watch.0, what: ClientPayload::Unwatch });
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

    /// Removes a watch, and releases the requests and renewals that were waiting for it.
    pub(super) fn remove_watch(&mut self, number: u64) -> Option<LinkWatch> {
        self.release_renewals(number);
        let removed = self.watches.remove(&number)?;
        if let Some(session) = removed.watch.caller.session() {
            self.session_watches.remove(&(session, number));
        }
        self.arming_watches.remove(&number);
        self.caught_up(number);
        Some(removed)
    }
}

/// The maximum number of events in flight for a watch that replays history. A member could produce
/// those faster than the connection carries them.
const REPLAY_CREDIT_MAX: u32 = 1_024;
/// The number of failed replays at which the credit stops shrinking, and a follower is loaded
/// again.
const FAILED_REPLAYS_MAX: u32 = 2;
/// The most watches and claims of one client.
const WATCHES_MAX: usize = 65_536;
/// The number of the member's ticks after which an idle watch sends a progress notification.
const PROGRESS_TICKS: Option<NonZeroU32> = NonZeroU32::new(100);
