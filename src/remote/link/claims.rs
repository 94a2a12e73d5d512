//! The tracking of claims across failovers (docs/design/claims.md, "Remote clients").
//!
//! A claim has an entry among the link's watches, because the link falls back on a watch while its
//! member is older than release 0.6. The link's number for that entry identifies the claim.

use super::{Link, watches::Purpose};
use crate::{
    id::SessionId,
    op::{EventKind, Filter},
    remote::{ClientMessage, ClientPayload},
    request::{Caller, Claim, ClaimStatus, SubmitError, Watch, WatchId},
};

impl Link {
    /// Starts to track a claim. Its status is reported through `claim_updates`.
    pub(super) fn begin_claim(&mut self, claim: Claim) -> Result<WatchId, SubmitError> {
        let fallback = Watch {
            caller: Caller::Session(claim.session),
            from: Some(claim.as_of),
            kinds: vec![EventKind::Deleted],
            once: true,
            ..Watch::of(Filter::Node(claim.path.clone()), FALLBACK_CREDIT)
        };
        self.begin_watch(fallback, Purpose::Claim(claim))
    }

    /// Returns whether the connected member tracks claims itself.
    pub(super) fn member_tracks_claims(&self) -> bool {
        self.member_version >= CLAIM_VERSION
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
        // An older member makes no check to wait for. Only the fallback watch reports a removal
        // there, which protects less (docs/design/claims.md, "Earlier releases").
        if !self.member_tracks_claims() {
            return;
        }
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

/// The first version of the protocol in which a member tracks claims.
const CLAIM_VERSION: u32 = 5;
/// The credit of the watch that stands in for a claim. That watch reports only one event, but each
/// of its progress notifications uses credit too, so the credit has some room for those.
const FALLBACK_CREDIT: u32 = 16;
