//! A workload that contends for a lock or a leadership, and writes while it holds it.
//!
//! Each write is fenced: it may take effect only while its token is that of the holder. The
//! contender also writes while it is suspended, and with the token of its previous hold. `Journal`
//! checks that no two contenders hold at once, and that the writes take effect in the order of
//! their tokens.
//!
//! A holder is *suspended* while its lease has run out on its own clock, but is not known to have
//! ended.

use std::time::Duration;

use crate::{
    base::{
        id::Zxid,
        op::{Guard, Op, Outcome, Txn},
        path::Path,
    },
    client::{Acquire, Completion, Position, Session, Written},
    core::recipes::State,
    sim::Instance,
};

/// A lock or an election, and the znode that its holder writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resource {
    pub(super) path: &'static str,
    pub(super) written: &'static str,
    /// Whether `path` is an election. Otherwise it is a lock.
    pub(super) election: bool,
}

/// One process's contender for one resource.
#[derive(Debug)]
pub(super) struct Contender {
    pub(super) name: String,
    resource: Resource,
    stage: Stage,
    /// Pending writes, each with the token that fences it.
    writes: Vec<(Zxid, Completion<Written>)>,
    /// The token of the previous hold, and the condition that fenced its writes. A write under that
    /// condition must fail.
    stale: Option<(Zxid, Guard)>,
}

/// The contender's cycle: it rests, waits for the resource, holds it until the given time, and
/// waits for its release. Times are on the member's clock.
#[derive(Debug)]
enum Stage {
    Idle { until: Duration },
    Wanted(Acquire),
    Holds(Position, Duration),
    Leaves(Completion<()>),
}

impl Contender {
    pub(super) fn new(name: String, resource: Resource) -> Self {
        let stage = Stage::Idle { until: Duration::ZERO };
        Self { name, resource, stage, writes: Vec::new(), stale: None }
    }

    /// Returns the fencing token, if the lock is held now according to the member's clock.
    pub(super) fn held(&self) -> Option<Zxid> {
        match &self.stage {
            Stage::Holds(held, _) => match held.state() {
                State::Held { token, .. } => Some(token),
                _ => None,
            },
            _ => None,
        }
    }

    /// Describes what the contender still waits for, if anything. At the end of a run, every
    /// contender must come to rest, so a holder waits for "its leave", the release.
    pub(super) fn awaited(&self) -> Option<&'static str> {
        match self.stage {
            Stage::Wanted(_) if self.resource.election => Some("a leadership"),
            Stage::Wanted(_) => Some("a lock"),
            Stage::Holds(..) | Stage::Leaves(_) => Some("its leave"),
            Stage::Idle { .. } if self.writes.is_empty() => None,
            Stage::Idle { .. } => Some("a write under a lock"),
        }
    }

    /// Returns whether the contender has a guard. If not, it cannot hold the lock before its next
    /// poll, so its workload need not have the holders compared.
    pub(super) fn may_hold(&self) -> bool {
        matches!(self.stage, Stage::Holds(..))
    }

    /// Makes progress. Returns the zxid and the token of each write that took effect. Without a
    /// `session`, it starts no new attempt.
    pub(super) fn poll(
        &mut self,
        session: Option<&Session>,
        at: &mut Instance<'_>,
    ) -> Vec<(Zxid, Zxid)> {
        let mut done = Vec::new();
        self.writes.retain_mut(|(token, write)| match write.try_take() {
            None => true,
            Some(Ok(Written { outcome: Outcome::Set { stat }, .. })) => {
                done.push((stat.mzxid, *token));
                false
            }
            Some(_) => false,
        });
        let idle = |at: &mut Instance<'_>| Stage::Idle {
            until: at.now + at.rng.between(Duration::from_millis(100), Duration::from_secs(2)),
        };
        let path = || -> Path { self.resource.path.parse().expect("valid") };
        let stage = std::mem::replace(&mut self.stage, Stage::Idle { until: Duration::ZERO });
        self.stage = match stage {
            Stage::Idle { until } if at.now >= until => match session {
                Some(session) if self.resource.election => {
                    Stage::Wanted(session.campaign(&path(), self.name.clone()))
                }
                Some(session) => Stage::Wanted(session.lock(&path())),
                None => Stage::Idle { until },
            },
            Stage::Wanted(mut wanted) => match wanted.try_take() {
                Some(Ok(guard)) => Stage::Holds(guard, leave_at(at)),
                Some(Err(_)) => idle(at),
                None => Stage::Wanted(wanted),
            },
            Stage::Holds(held, until) => self.hold(held, until, session, at),
            Stage::Leaves(mut left) => match left.try_take() {
                Some(_) => idle(at),
                None => Stage::Leaves(left),
            },
            stage => stage,
        };
        done
    }

    /// Sometimes writes as the holder, and gives the resource up at `until`. Returns the next
    /// stage.
    fn hold(
        &mut self,
        held: Position,
        until: Duration,
        session: Option<&Session>,
        at: &mut Instance<'_>,
    ) -> Stage {
        let state = held.state();
        let gone = matches!(state, State::Lost | State::Idle | State::Failed(_));
        if let State::Held { token, .. } | State::Suspended { token } = state {
            // A write at 2% of the polls, with at most four in flight.
            if self.writes.len() < 4 && at.rng.chance(20_000) {
                let txn = self.write(token);
                let write = held.txn(txn);
                self.writes.push((token, write));
            }
            // Write once with the token of the previous hold, which must be rejected.
            if let (Some((token, fence)), Some(session)) = (self.stale.take(), session) {
                let late = session.txn(self.write(token).guard(fence));
                self.writes.push((token, late));
            }
            // The hold ends below, so its token becomes the stale one for the next hold.
            if at.now >= until {
                self.stale = Some((token, held.fence()));
            }
        }
        if !gone && at.now < until {
            return Stage::Holds(held, until);
        }
        // In 30% of the cases, the position is only dropped, which must release the resource too.
        if gone || at.rng.chance(300_000) {
            return Stage::Idle { until: at.now };
        }
        Stage::Leaves(held.release())
    }

    fn write(&self, token: Zxid) -> Txn {
        let path = self.resource.written.parse().expect("valid");
        let data = token.as_u64().to_string().into();
        Op::Set { path, data, version: None }.into()
    }
}

/// Returns the time at which a new holder gives the resource up.
fn leave_at(at: &mut Instance<'_>) -> Duration {
    at.now + at.rng.between(Duration::from_millis(50), Duration::from_secs(3))
}
