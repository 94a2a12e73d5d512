//! The voters as a stand-in for the anchor: the wait that a voter counts from its last promise, and
//! the reports on how long an outage or a recovery can last (docs/design/anchor.md, "Outages of the
//! anchor").

use std::time::Duration;

use super::{Protocol, RESCUE};
use crate::{
    base::mutant::Mutant,
    core::node::Status,
    member::{
        anchor::{
            facts::{Facts, InstanceStanding, Outage},
            record::MARK_WAIT,
            register::Reading,
        },
        rescue::with_drift,
    },
};

/// One process's state for outages of the anchor.
#[derive(Debug)]
pub(super) struct Outages {
    /// The longest outage that the cluster should outlast while this instance leads.
    pub(super) own_outage: Option<Duration>,
    last_promise: Option<LastPromise>,
    /// The wait that applies to this instance, long or short, while a recovery is possible.
    applicable_wait: Option<Duration>,
    /// The time at which this instance expects to recover the cluster.
    recovery_time: AnnouncedTime,
    /// The time at which this leader expects to stop serving.
    pause_time: AnnouncedTime,
}

/// The last promise of the local node.
#[derive(Clone, Copy, Debug)]
struct LastPromise {
    /// Identifies the promise by the boot nonce of the node, and the number of promises that the
    /// node has made so far.
    id: (u64, u64),
    /// The time at which a status first showed that promise, which is after the node has made it.
    seen_at: Duration,
}

/// A wall-clock time in a message. It ignores small changes, because each new text is logged.
#[derive(Debug, Default)]
struct AnnouncedTime(Option<Duration>);

impl Outages {
    pub(super) fn new(own_outage: Option<Duration>) -> Self {
        Self {
            own_outage,
            last_promise: None,
            applicable_wait: None,
            recovery_time: AnnouncedTime::default(),
            pause_time: AnnouncedTime::default(),
        }
    }
}

impl Protocol {
    /// Notes whether the node has made a promise since the last call. A node that has just started
    /// counts as having made one, because it may have done so before its restart.
    pub(super) fn track_promises(&mut self, facts: &Facts<'_>) {
        let InstanceStanding::Member(member) = &facts.standing else { return };
        let Some(permit) = member.status.permit else { return };
        let id = (member.status.incarnation.boot.nonce, permit.promises);
        if self.outages.last_promise.is_none_or(|last| last.id != id) {
            self.outages.last_promise = Some(LastPromise { id, seen_at: facts.now });
        }
    }

    /// If this instance is a listed voter, returns its shorter wait, and the time that has passed
    /// since its last promise or the last renewal, whichever is later.
    pub(super) fn wait_as_voter(
        &self,
        reading: &Reading,
        facts: &Facts<'_>,
    ) -> Option<(Duration, Duration)> {
        let listed = reading.record.as_ref()?.listed.as_ref()?;
        let InstanceStanding::Member(member) = &facts.standing else { return None };
        if !listed.ids.contains(&member.status.id) && !Mutant::UnlistedUsesShortWait.active() {
            return None;
        }
        // The node may have made a promise since its status, so only the time until `as_of`, the
        // last tick in that status, counts. The result is capped at `unrenewed_for`, which leaves
        // out the time in which the anchor did not work.
        let start = self.outages.last_promise?.seen_at.max(reading.renewal_seen_at);
        let silence = member.status.permit?.as_of.saturating_sub(start);
        Some((listed.wait, silence.min(reading.unrenewed_for())))
    }

    /// Works out when this instance would recover the cluster if the record is not renewed.
    pub(super) fn estimate_recovery(&mut self, facts: &Facts<'_>) {
        let Some((wait, until_mark)) = self.time_until_mark(facts) else {
            self.outages.applicable_wait = None;
            return;
        };
        self.outages.applicable_wait = Some(wait);
        let wall = self.register.activity.wall();
        // The new cluster is founded `MARK_WAIT` after the mark, plus a margin for clock drift.
        self.outages.recovery_time.update(wall, until_mark + with_drift(MARK_WAIT));
    }

    /// Says when a recovery follows, or returns `None` if the cluster needs a rescue.
    pub(in crate::member) fn describe_recovery(&self) -> Option<String> {
        let wait = self.outages.applicable_wait?;
        let mut text = format!(
            "a recovery follows once the record has not been renewed for {wait:?}{}",
            self.outages.recovery_time.describe(", at about ")
        );
        let listed = self.register.record()?.listed.as_ref();
        // This instance has the long wait, so a listed voter would recover the cluster sooner.
        if listed.is_some_and(|listed| listed.wait < wait) {
            text.push_str(&format!(
                ", or sooner if one of its voters runs; if all of them are gone for good, and not \
                 only cut off, `{RESCUE}` on any instance ends this wait, with `--allow-empty` if \
                 none has data"
            ));
        }
        Some(text)
    }

    /// Describes the outage of the anchor, if this leader serves only by promises.
    pub(super) fn outage(&mut self, facts: &Facts<'_>) -> Option<Outage> {
        let InstanceStanding::Member(member) = &facts.standing else { return None };
        let Status { permit, waiting, .. } = member.status;
        let end = permit.as_ref()?.extendable_until?;
        // The leader serves on promises only from the end of the permit that its last renewal gave
        // it, until `end`, beyond which no promise extends that permit. If `waiting` is set, the
        // node has stopped serving already.
        if facts.now < self.renewals.renewed_until()? || facts.now >= end || waiting.is_some() {
            return None;
        }

        let remaining = end - facts.now;
        self.outages.pause_time.update(self.register.activity.wall(), remaining);
        let warning = format!(
            "the cluster runs without its anchor, and pauses{} unless the anchor is back, or \
             earlier if it loses its leader or a voter: restore the anchor, and restart no \
             instance until then",
            self.outages.pause_time.describe(" at about ")
        );
        Some(Outage { remaining, warning })
    }
}

impl AnnouncedTime {
    /// Sets the time to `remaining` after the wall-clock time `wall`.
    fn update(&mut self, wall: Option<Duration>, remaining: Duration) {
        let Some(wall) = wall else { return };
        let estimate = wall.saturating_add(remaining);
        if self.0.is_none_or(|announced| announced.abs_diff(estimate) > ANNOUNCED_ERROR_MAX) {
            self.0 = Some(estimate);
        }
    }

    /// Returns the time of day after `prefix`, or nothing if the time is unknown.
    fn describe(&self, prefix: &str) -> String {
        let Some(time) = self.0 else { return String::new() };
        let seconds = time.as_secs();
        let hour = seconds / 3_600 % 24;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        format!("{prefix}{hour:02}:{minute:02}:{second:02} UTC")
    }
}

/// The most that an estimate may differ from the announced time before it replaces that time. An
/// estimate varies by up to the timeout of one call to the anchor.
const ANNOUNCED_ERROR_MAX: Duration = Duration::from_secs(5);
