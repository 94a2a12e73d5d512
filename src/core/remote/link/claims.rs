//! The tracking of claims across failovers (docs/design/claims.md, "Remote clients").
//!
//! A claim has an entry among the link's watches, with which it shares its numbers, its limit and
//! its timeout. Like a watch, it ends with its session, or when the cluster is rolled back.

use super::{Link, watches::Purpose};
use crate::{
    base::{id::SessionId, op::Filter},
    core::{
        remote::{ClientMessage, ClientPayload},
        request::{Caller, Claim, ClaimStatus, SubmitError, Watch, WatchId},
    },
};

impl Link {
    /// Starts to track a claim. Its status is reported through `claim_updates`.
    pub(super) fn begin_claim(&mut self, claim: Claim) -> Result<WatchId, SubmitError> {
        // The watch is never requested from a member, so it needs no credit.
        let entry = Watch {
            caller: Caller::Session(claim.session),
            from: Some(claim.as_of),
            ..Watch::of(Filter::Node(claim.path.clone()), 0)
        };
        self.begin_watch(entry, Purpose::Claim(claim))
    }

    /// Asks the member to check and track a claim, as soon as its session is attached.
    pub(super) fn request_claim(&mut self, number: u64, claim: Claim) {
        // The link calls this again when the session is attached.
        if !self.sessions.get(&claim.session).is_some_and(|session| session.is_attached()) {
            return;
        }
        if let Some(watch) = self.watches.get_mut(&number) {
            watch.is_requested = true;
            self.outbox.push_back(ClientMessage { number, what: ClientPayload::Claim(claim) });
        }
    }

    /// Withholds the renewals of a session that was just attached, until its claims are checked.
    /// They may have been removed while no member tracked them.
    pub(super) fn mark_claims_unchecked(&mut self, session: SessionId) {
        for number in self.watches_of(session) {
            let Some(watch) = self.watches.get_mut(&number) else { continue };
            if watch.claim.is_none() {
                continue;
            }
            // The member tracks a claim only for one attachment. This marks the claim as not
            // requested, so that it is requested again.
            watch.disconnected();
            // Only a claim that a member has confirmed before (`is_established`) withholds
            // renewals. Any other has not been granted yet, so no job relies on it.
            if watch.is_established {
                self.unchecked_claims.insert((session, number));
            }
        }
    }

    /// Handles the member's check of a claim, or its later notice of the claim's removal.
    pub(super) fn claim_checked(&mut self, number: u64, status: ClaimStatus) {
        // The claim may have been released in the meantime.
        let Some(watch) = self.watches.get_mut(&number) else { return };
        // The number is that of an ordinary watch, so the member is faulty. `leave` abandons it,
        // and the link connects to another.
        if watch.claim.is_none() {
            return self.leave("it sent an unexpected response");
        }
        match status {
            ClaimStatus::Present => {
                watch.is_established = true;
                // The entries in `arming_watches` fail if no member confirms them within the
                // request timeout.
                self.arming_watches.remove(&number);
                self.claim_updates.push_back((WatchId(number), status));
                self.release_renewals(number);
            }
            ClaimStatus::Removed => {
                self.claim_updates.push_back((WatchId(number), status));
                self.remove_watch(number);
            }
            // The next member attaches the session, or reports its end.
            ClaimStatus::Detached => self.leave("it no longer serves the session"),
        }
    }

    /// Stops withholding a session's renewals on account of the claim `number`. Does nothing if
    /// `number` is that of an ordinary watch.
    pub(super) fn release_renewals(&mut self, number: u64) {
        let Some(claim) = self.watches.get(&number).and_then(|watch| watch.claim.as_ref()) else {
            return;
        };
        let session = claim.session;
        if self.unchecked_claims.remove(&(session, number)) {
            self.report_withheld_renewals(session);
        }
    }

    /// Returns whether the renewals of `session` must be withheld from the handles.
    pub(super) fn has_unchecked_claim(&self, session: SessionId) -> bool {
        self.unchecked_claims.range((session, 0)..=(session, u64::MAX)).next().is_some()
    }
}
