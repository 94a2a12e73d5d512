//! Whether a cluster lives already that an empty member belongs to (docs/design/identity.md,
//! "Founding alone").
//!
//! Who is to found a cluster alone has nobody to ask. If it had founded one before and lost its
//! disk, the others miss it, and call. So it listens first, and founds only if nobody does.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    config::{Config, MEMBERS_MAX},
    id::{NodeId, StoreId},
    node::{Ended, Node, StepError, reporting::waiting::Waiting},
    wire::{Body, Frame, Hello, Refusal},
};

/// What is heard of other clusters with the name of this one.
#[derive(Debug)]
pub(in crate::node) struct CallsHeard {
    /// How long a call keeps this member from founding.
    ticks: u64,
    /// Not before this tick does it found.
    due_tick: u64,
    caller: Option<Caller>,
    /// Members of other clusters that take this one for theirs.
    pub(in crate::node) strangers: BTreeSet<NodeId>,
}

/// Who takes this member for one of its cluster's, while this one has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Caller {
    /// Its cluster lives.
    Member(NodeId),
    /// It founds one, too, with other founders.
    Founder(NodeId),
}

impl CallsHeard {
    pub(in crate::node) fn new(config: &Config) -> Self {
        let ticks = LISTEN.as_nanos().div_ceil(config.tick_interval.as_nanos());
        let ticks = u64::try_from(ticks).unwrap_or(u64::MAX).max(config.election_ticks.into());
        Self { ticks, due_tick: ticks, caller: None, strangers: BTreeSet::new() }
    }
}

impl Node {
    /// Founds if nobody has called for long enough.
    pub(in crate::node) fn tick_founding(&mut self) {
        if self.identity.listens() && self.clock.tick >= self.founding.due_tick {
            self.founding.caller = None;
            self.identity.listen(false);
        }
        if self.identity.takes_part() && self.membership.members.contains_key(&self.config.id) {
            self.identity.set_member_since_ms(self.clock.now.wall_ms);
        }
    }

    /// What this member waits for because somebody may call, or has.
    pub(in crate::node) fn waits_for_call(&self) -> Option<Waiting> {
        self.identity.listens().then_some(match self.founding.caller {
            None => Waiting::Calls,
            Some(Caller::Member(id)) => Waiting::LivingCluster(id),
            Some(Caller::Founder(id)) => Waiting::OtherBootstrap(id),
        })
    }

    /// Looks at a frame of somebody who takes this member for one of its cluster's, which it is
    /// not. `Err` if nothing more is to come of it.
    pub(in crate::node) fn take_call(&mut self, frame: &Frame) -> Result<(), StepError> {
        let from = frame.from;
        let hello = match &frame.body {
            Body::Hello(hello) => Some(hello),
            _ => None,
        };
        let known = hello.and_then(|it| it.receiver).filter(|it| *it != self.identity.own.store);
        if self.identity.takes_part() {
            let is_member = !self.membership.members.is_empty();
            if let (Some(hello), Some(known)) = (hello.filter(|_| is_member), known) {
                self.meet_other_cluster(from, hello, known);
            }
            return Ok(());
        }
        if self.identity.is_founder(from) {
            let pinned = self.identity.pinned_store(from);
            let is_other = pinned.is_some_and(|it| it != frame.incarnation.store);
            // One disk was lost, or the same id was started twice: who came first stays.
            return match is_other && self.hears(from) {
                true => Err(StepError::Refused { from, why: "another store speaks under its id" }),
                false => Ok(()),
            };
        }
        if let Some(known) = known {
            self.end_wiped(known);
        }
        let founds = hello.is_some_and(|it| it.founder && !it.founded);
        let caller = if founds { Caller::Founder(from) } else { Caller::Member(from) };
        let is_new = self.founding.caller.replace(caller) != Some(caller);
        self.founding.due_tick = self.clock.tick + self.founding.ticks;
        self.identity.listen(true);
        if let Some(why) = self.waits_for_call().filter(|_| is_new) {
            slog::warn!(self.config.logger, "no cluster is founded yet";
                "peer" => from.as_u64(), "why" => %why);
        }
        if !founds && self.refusals.asked.insert(from) {
            // It may say as whom it knows this member.
            self.greet(from, true);
        }
        Err(self.refuse(from, frame.incarnation, Refusal::NotAMember))
    }

    /// Two clusters have one name, and both know this member's id. One of them is a mistake: the
    /// one that this member began alone, with nobody else in it, after the other one had known it.
    /// In any other case nobody can tell, and each goes on.
    fn meet_other_cluster(&mut self, from: NodeId, hello: &Hello, known: StoreId) {
        let alone = self.identity.founded_alone()
            && self.membership.voters().iter().all(|it| *it == self.config.id);
        let (since, theirs) = (self.identity.member_since_ms(), hello.member_since_ms);
        if alone && 0 < theirs && theirs < since {
            self.identity.set_second();
            return self.end_wiped(known);
        }
        if self.founding.strangers.len() < MEMBERS_MAX && self.founding.strangers.insert(from) {
            slog::warn!(self.config.logger, "another cluster has the name of this one, and reaches \
                this member as one of its own: it is refused; give one of them another name, or \
                their members other addresses"; "peer" => from.as_u64(), "knows" => %known);
        }
    }

    fn end_wiped(&mut self, known: StoreId) {
        let (id, own) = (self.config.id, self.identity.own.store);
        self.end(Ended::Wiped { id, known, own });
    }

    /// Since when this member is one, if it has not heard that one for long: whoever answers there
    /// may have lost its disk.
    pub(in crate::node) fn missed_since_ms(&self, member: NodeId) -> u64 {
        let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
        let heard = self.heard.within(member, self.clock.tick, ticks) || self.clock.tick <= ticks;
        if heard { 0 } else { self.identity.member_since_ms() }
    }

    /// Whom to call because they are silent. Followers do not hear each other: their leader calls.
    pub(in crate::node) fn missed(&self) -> Vec<NodeId> {
        let calls = self.leadership.is_some() || self.following.leader.is_none();
        let members = self.membership.members.keys().copied().filter(|_| calls);
        members.filter(|id| !self.hears(*id)).collect()
    }
}

/// How long a member listens that is to found a cluster alone. Who misses a member dials it every
/// 3 s or sooner.
const LISTEN: Duration = Duration::from_secs(5);
/// Election timeouts without a word after which a member is missed.
const MISSED_ELECTIONS: u64 = 3;
