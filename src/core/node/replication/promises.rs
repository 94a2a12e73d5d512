//! The inheritance and the extension of a leader's permit (docs/design/anchor.md, "Rules for
//! outages").
//!
//! The leader asks for promises, and tells how long its permit lasts, in its responses to read
//! rounds. Each promise travels with the voter's next round.
//!
//! The leader's present time is `clock.counted_until`, which a host keeps within one tick of the
//! arrival of any input. `latest_input_time` adds that tick, and so is never too early.
//!
//! A promise that follows a mark has no effect, because a permit that has ended is never extended.
//! A voter that restarts therefore need not remember whether it has sent a mark.

use std::time::Duration;

use super::gate::Permit;
use crate::{
    base::{
        collections::SlabMap,
        id::{NodeId, Zxid},
        mutant::Mutant,
    },
    core::{
        node::Node,
        wire::{PermitNotice, PermitPromise},
    },
};

/// The conditions under which a leader may extend its permit. They hold for the last renewal that
/// has succeeded, and for each later one, which may have taken effect too.
#[derive(Debug)]
pub(super) struct Extension {
    /// The voters that any of these renewals lists, each with the time of the latest request for a
    /// promise that it has answered, or zero.
    pub(super) voters: SlabMap<NodeId, Duration>,
    /// The time beyond which no promise extends the permit, because an instance that is not listed
    /// may then begin a recovery.
    pub(super) end: Duration,
}

/// A member's knowledge of its leader's permit.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Promises {
    /// The number of promises that this node has made, as a follower or to itself as the leader.
    /// The `Member` restarts its wait whenever the number rises.
    count: u64,
    /// The latest promise while the leader asks for them, and the tick's time at which it was made.
    latest: Option<(PermitPromise, Duration)>,
    /// The latest known permit, which this member inherits if it leads the next term.
    leaders_permit: Option<LeadersPermit>,
}

/// The permit of the leader of `term`, with its end on this member's clock.
#[derive(Clone, Copy, Debug)]
struct LeadersPermit {
    term: u64,
    /// Identifies the cluster wait under which the permit was granted.
    cluster_wait_zxid: Zxid,
    until: Duration,
}

/// The state of the permit and the promises of a member with automatic recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PermitStatus {
    /// The time of the node's last tick.
    pub(crate) as_of: Duration,
    /// The number of promises that the node has made until then.
    pub(crate) promises: u64,
    /// The end of this leader's latest permit.
    pub(crate) until: Option<Duration>,
    /// The time up to which the voters can extend that permit.
    pub(crate) extendable_until: Option<Duration>,
}

impl Promises {
    /// Returns the promise for the next read round.
    pub(in crate::core::node) fn latest(&self) -> Option<PermitPromise> {
        self.latest.map(|(promise, _)| promise)
    }
}

/// The leader's side.
impl Node {
    /// Takes over the permit of the previous leader, so that requests need not wait for the anchor.
    pub(in crate::core::node) fn inherit_permit(&mut self) {
        let (Some(known), Some(cluster_wait)) =
            (self.promises.leaders_permit, self.namespace.recovery())
        else {
            return;
        };
        // Inheriting is safe because every wait that the previous leader has written into the
        // record outlasts its permit. That holds only in the very next term: a leader in between
        // may not have known of the permit, and may have written a shorter wait.
        let is_successor = known.term.checked_add(1) == Some(self.consensus.term());
        if !is_successor || known.cluster_wait_zxid != cluster_wait.zxid {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            // Only a permit from this leader's own renewal can be extended.
            leadership.gate.permit =
                Some(Permit { cluster_wait, until: known.until, extension: None });
        }
    }

    /// Remembers this leader's permit outside its `Leadership`, for [`Self::inherit_permit`]. The
    /// same member may lead the next term, as it does if it wins a tie-break.
    pub(super) fn remember_own_permit(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        let Some(Permit { cluster_wait, until, .. }) = leadership.gate.permit else { return };
        let term = self.following.term;
        self.promises.leaders_permit =
            Some(LeadersPermit { term, cluster_wait_zxid: cluster_wait.zxid, until });
    }

    /// Notes that a quorum has confirmed a read round that `began` at this time.
    pub(in crate::core::node) fn note_confirmed_round(&mut self, began: Duration) {
        if let Some(leadership) = &mut self.leadership {
            leadership.gate.confirmed_at = Some(began);
        }
    }

    /// Returns the notice for the response to a read round of `follower`.
    pub(in crate::core::node) fn permit_notice(
        &mut self,
        follower: NodeId,
    ) -> Option<PermitNotice> {
        let permit = self.leadership.as_ref()?.gate.permit.as_ref()?;
        if !self.may_serve() {
            return None;
        }
        let is_listed =
            permit.extension.as_ref().is_some_and(|known| known.voters.contains_key(&follower));
        // A leader that cannot commit asks for no promises, because they would hold off the
        // recovery.
        let asks = (is_listed || Mutant::PresentVotersExtend.active()) && !self.is_commit_overdue();
        let notice = PermitNotice {
            cluster_wait_zxid: permit.cluster_wait.zxid,
            remaining: permit.until.saturating_sub(self.latest_input_time()),
            asked_at: if asks { Some(self.clock.counted_until) } else { None },
        };
        // The leader is a listed voter too, and could begin a recovery once it has stepped down.
        self.promises.count += u64::from(asks);
        Some(notice)
    }

    /// Records a promise. The permit is extended only in the next drain, when `latest_input_time`
    /// covers the arrival of the promise. Until then, a promise that has arrived after the end of
    /// the permit could seem to be in time.
    pub(in crate::core::node) fn handle_promise(
        &mut self,
        from: NodeId,
        mut promise: PermitPromise,
    ) {
        if Mutant::LapsedPermitRevives.active() && !self.may_serve() {
            promise.asked_at = self.clock.counted_until;
        }
        // `asked_at` is a time on the clock of the leader of that term. This leader cannot have
        // asked in the future.
        if promise.term != self.consensus.term() || promise.asked_at > self.clock.counted_until {
            return;
        }
        let Some(leadership) = &mut self.leadership else { return };
        let Some(Permit { extension: Some(extension), .. }) = &mut leadership.gate.permit else {
            return;
        };
        if let Some(asked_at) = extension.voters.get_mut(&from) {
            *asked_at = promise.asked_at.max(*asked_at);
        }
    }

    /// Moves the end of the permit as far as the promises of all listed voters allow.
    pub(super) fn extend_permit(&mut self) {
        let now = self.latest_input_time();
        let Some(leadership) = &mut self.leadership else { return };
        let Some(permit) = &mut leadership.gate.permit else { return };
        // Once the permit has ended, a mark may be on its way to the anchor, and only a renewal
        // cancels it.
        if now >= permit.until && !Mutant::LapsedPermitRevives.active() {
            permit.extension = None;
        }
        let Some(extension) = &permit.extension else { return };

        // Any one voter could begin a recovery, so the oldest promise decides. The leader itself
        // needs none while it leads. `newest` and `is_excused` serve only deliberate bugs.
        let mut oldest = self.clock.counted_until;
        let mut newest = Duration::ZERO;
        for (voter, &asked_at) in &extension.voters {
            let is_excused =
                Mutant::PresentVotersExtend.active() && !self.membership.voters().contains(voter);
            if *voter != self.config.id && !is_excused {
                oldest = oldest.min(asked_at);
                newest = newest.max(asked_at);
            }
        }
        let asked_at = if Mutant::MajorityExtends.active() { newest } else { oldest };
        // A promise is worth as much time as a renewal of the record.
        let mut until = asked_at.saturating_add(permit.cluster_wait.wait.permit_time());
        if !Mutant::ExtensionNeverEnds.active() {
            until = until.min(extension.end);
        }
        permit.until = permit.until.max(until);
    }
}

/// The follower's side.
impl Node {
    /// Handles the notice in the response to a read round that `began` at this time.
    pub(in crate::core::node) fn handle_permit_notice(
        &mut self,
        notice: Option<PermitNotice>,
        began: Duration,
    ) {
        // A promise is sent only while the leader keeps asking for one.
        self.promises.latest = None;
        let Some(PermitNotice { cluster_wait_zxid, remaining, asked_at }) = notice else { return };
        let term = self.consensus.term();
        // The leader has measured the remaining time after the round began, so the result is never
        // later than the real end.
        let until = began.saturating_add(remaining);
        self.promises.leaders_permit = Some(LeadersPermit { term, cluster_wait_zxid, until });

        if let Some(asked_at) = asked_at {
            self.promises.latest = Some((PermitPromise { term, asked_at }, self.clock.now.mono));
            if !Mutant::AnswerIsNoPromise.active() {
                self.promises.count += 1;
            }
        }
    }

    /// Returns whether a round must begin early to carry a promise. That happens only with long
    /// election timeouts, with which the regular rounds are rare.
    pub(in crate::core::node) fn is_promise_overdue(&self) -> bool {
        self.promises.latest.is_some_and(|(promise, made_at)| {
            promise.term == self.consensus.term()
                && self.clock.now.mono >= made_at + PROMISE_INTERVAL_MAX
        })
    }

    /// Returns `None` without automatic recovery.
    pub(in crate::core::node) fn permit_status(&self) -> Option<PermitStatus> {
        self.namespace.recovery()?;
        let permit = self.leadership.as_ref().and_then(|leading| leading.gate.permit.as_ref());
        Some(PermitStatus {
            as_of: self.clock.now.mono,
            promises: self.promises.count,
            until: permit.map(|permit| permit.until),
            extendable_until: permit.and_then(|permit| Some(permit.extension.as_ref()?.end)),
        })
    }
}

/// The longest time between two promises. The leader asks in one round and gets the answer in the
/// next, so the shortest permit must outlast this time twice, and three round trips.
const PROMISE_INTERVAL_MAX: Duration = Duration::from_secs(2);
