//! The decision to start a new cluster from this instance's data after the loss of a quorum.
//!
//! This file is for clusters with founders (docs/design/instances.md, "Rescue"). `succession.rs`
//! then starts the new cluster. `anchor/rescue.rs` has the rules for a cluster with an anchor.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use thiserror::Error;

use super::{
    directory::{Directory, Location},
    introduction::{InstanceStage, Introduction, LogPosition},
    peers::Peers,
    rescue_request::{Requester, RescueRequest},
};
use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::node::{Status, Waiting},
};

/// The reason why a rescue was refused. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum RescueError {
    /// The cluster is working. Start the members that are down instead.
    #[error("the cluster has a leader, and needs no rescue")]
    HasLeader {
        /// The leader.
        leader: NodeId,
    },
    /// This instance has no data of the cluster. Run the rescue on another survivor.
    #[error("this instance has no cluster data: run the rescue on a surviving member")]
    NoState,
    /// A member that was declared lost is running. Name only members that can never return.
    #[error("{place} was declared lost, but responds: name only members that can never return")]
    Answers {
        /// The address of that member.
        place: String,
    },
    /// Some members neither respond nor were declared lost. Start them, or declare them lost as
    /// well.
    #[error("no member is running at {places}: start these members, or declare them lost as well")]
    Silent {
        /// The addresses of those members, separated by commas.
        places: String,
    },
    /// The remaining voters are a quorum. Wait for their election.
    #[error("the voters that were not declared lost are a quorum, and can elect a leader")]
    Majority,
    /// Another survivor has a more recent log. Run the rescue there.
    #[error("the instance at {place} has a more recent log: run the rescue there")]
    Behind {
        /// The address of that survivor.
        place: String,
    },
    /// The instance has stopped. Run the rescue on another survivor.
    #[error("the instance has stopped: {why}")]
    Ended {
        /// The reason why it has stopped.
        why: String,
    },
    /// Another survivor has already rescued the cluster. This instance joins the new cluster by
    /// itself.
    #[error("the cluster has already been rescued: this instance will join {place} by itself")]
    AlreadyRescued {
        /// The address of a member of the new cluster.
        place: String,
    },
    /// A rescue with a different list of lost members is in progress on this instance. Wait for its
    /// outcome.
    #[error("another rescue is in progress on this instance: wait for its result")]
    InProgress,
    /// A voter that knows a leader still renews the record in the anchor. Repair the connections to
    /// the cluster instead.
    #[error(
        "the cluster is alive, because it still renews the record in the anchor: check that this \
         instance can connect to its members"
    )]
    Renewed,
    /// No instance with data of the anchor's cluster answers. Start one, or accept an empty tree
    /// with [`Member::rescue_allowing_empty`](super::Member::rescue_allowing_empty).
    #[error(
        "no instance with data answers: start one, or accept an empty tree with `--allow-empty`"
    )]
    NoSurvivor,
    /// The anchor names no running cluster. Wait for the instances to found one.
    #[error("the anchor names no running cluster, so the instances found one without a rescue")]
    NoCluster,
    /// The rescue of a cluster with an anchor has timed out. Unlike after the other errors, it may
    /// still take effect. Correct the cause, and repeat the request.
    #[error("the rescue has not finished, because {why}")]
    #[non_exhaustive]
    Unfinished {
        /// The cause.
        why: String,
    },
}

/// A rescue in progress.
#[derive(Debug)]
pub(super) struct Rescue {
    /// The arguments of the request are the addresses or ids of the lost members.
    pub(super) request: RescueRequest<BTreeSet<String>>,
    requested_at: Duration,
    /// The latest time at which the old cluster may have renewed a lease.
    last_lease_renewal: Duration,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Gives all members time to respond.
    Probing,
    /// Waits for the longest TTL that a session or lease of the old cluster may have.
    Measuring,
    /// Waits for leases with this TTL to expire.
    Waiting(Duration),
}

/// A surviving member's knowledge of its cluster, which is the input of the decision.
#[derive(Debug)]
pub(super) struct SurvivorView<'a> {
    pub(super) status: &'a Status,
    /// The last known addresses of each member.
    pub(super) directory: &'a Directory,
    /// The latest introductions of other instances.
    pub(super) peers: &'a Peers,
    /// A member of a cluster that has replaced this one.
    pub(super) successor: Option<&'a Introduction>,
}

impl Rescue {
    pub(super) fn new(lost: BTreeSet<String>, requester: Requester, now: Duration) -> Self {
        let request = RescueRequest::new(lost, requester);
        Self { request, requested_at: now, last_lease_renewal: now, phase: Phase::Probing }
    }

    /// Returns whether the rescue waits for [`set_longest_ttl`](Self::set_longest_ttl).
    pub(super) fn needs_longest_ttl(&self) -> bool {
        self.phase == Phase::Measuring
    }

    pub(super) fn set_longest_ttl(&mut self, ttl: Duration) {
        if self.needs_longest_ttl() {
            self.phase = Phase::Waiting(ttl);
        }
    }

    /// Describes the progress for the operator.
    pub(super) fn describe(&self) -> String {
        match self.phase {
            Phase::Probing | Phase::Measuring => "rescuing: probing the other members".to_owned(),
            Phase::Waiting(ttl) => {
                format!("rescuing: waiting {ttl:?} for the leases of the old cluster to expire")
            }
        }
    }

    /// Advances the rescue. Returns whether the new cluster may start now.
    pub(super) fn poll(
        &mut self,
        survivor: &SurvivorView<'_>,
        now: Duration,
    ) -> Result<bool, RescueError> {
        // Leases may be renewed for as long as there is a leader.
        if survivor.status.leader.is_some() {
            self.last_lease_renewal = now;
        }
        self.check_not_superseded(survivor)?;

        match self.phase {
            Phase::Probing if now >= self.requested_at + PROBING_TIME => {
                self.check_survivors(survivor, now)?;
                self.phase = Phase::Measuring;
                Ok(false)
            }
            Phase::Waiting(ttl) => {
                let expiry = self.last_lease_renewal + with_drift(ttl);
                // Until then, a client of the old cluster may still believe that it holds a lock.
                if now < expiry && !Mutant::RescuesEarly.active() {
                    return Ok(false);
                }
                // The check is repeated, because members may have returned or stopped during the
                // wait.
                self.check_survivors(survivor, now)?;
                Ok(true)
            }
            Phase::Probing | Phase::Measuring => Ok(false),
        }
    }

    /// Fails as soon as there is proof that the rescue is wrong.
    fn check_not_superseded(&self, survivor: &SurvivorView<'_>) -> Result<(), RescueError> {
        if let Some(successor) = survivor.successor {
            if !Mutant::RescuesTwice.active() {
                let place = successor.location.name().clone();
                return Err(RescueError::AlreadyRescued { place });
            }
        }

        let lost_but_responding = survivor
            .heard_since(self.requested_at)
            .find(|(id, peer)| self.is_lost(*id, Some(&peer.location)))
            .map(|(_, peer)| peer.location.name().clone());
        match (survivor.status.leader, lost_but_responding) {
            // Right after the loss, a member may still believe in its leader.
            (Some(_), None) if self.phase == Phase::Probing => Ok(()),
            (Some(leader), _) => Err(RescueError::HasLeader { leader }),
            (None, Some(place)) => Err(RescueError::Answers { place }),
            (None, None) => Ok(()),
        }
    }

    /// Checks that every member is accounted for, and that this one has the most recent log.
    fn check_survivors(
        &self,
        survivor: &SurvivorView<'_>,
        now: Duration,
    ) -> Result<(), RescueError> {
        let status = survivor.status;
        if let Some(leader) = status.leader {
            return Err(RescueError::HasLeader { leader });
        }

        // Only a recent response counts, and only one from after the request.
        let since = self.requested_at.max(now.saturating_sub(RESPONSE_AGE_MAX));
        // The response of a member that has just restarted does not count, because it does not know
        // the end of its log yet.
        let responses: Vec<_> = survivor
            .heard_since(since)
            .filter(|(_, peer)| peer.stage != InstanceStage::Member || peer.log_end.index > 0)
            .collect();

        let silent = self.silent_members(survivor, &responses);
        if !silent.is_empty() {
            return Err(RescueError::Silent { places: silent.join(", ") });
        }
        if can_elect_leader(status, &responses) {
            return Err(RescueError::Majority);
        }

        let own_rank = rank(status.id, LogPosition::end_of(status));
        match responses.iter().max_by_key(|(id, peer)| rank(*id, peer.log_end)) {
            Some((id, best)) if rank(*id, best.log_end) > own_rank => {
                Err(RescueError::Behind { place: best.location.name().clone() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the names of the members that have neither responded nor been declared lost.
    fn silent_members(
        &self,
        survivor: &SurvivorView<'_>,
        responses: &[(NodeId, &Introduction)],
    ) -> Vec<String> {
        let status = survivor.status;
        let (present, absent): (Vec<NodeId>, Vec<NodeId>) =
            status.members.keys().copied().partition(|id| {
                *id == status.id || responses.iter().any(|(responder, _)| responder == id)
            });

        let mut silent = Vec::new();
        for id in absent {
            let location = survivor.directory.get(id);
            let name = match location {
                Some(location) => location.name().clone(),
                None => id.to_string(),
            };
            // If a responding member has taken over the name, the absent one counts as lost. An
            // operator could not declare that name lost, because it responds.
            let is_replaced = present
                .iter()
                .filter_map(|other| survivor.directory.get(*other))
                .any(|other| *other.name() == name);
            if !is_replaced && !self.is_lost(id, location) {
                silent.push(name);
            }
        }
        silent
    }

    /// Returns whether the request names the member, by its id or by any of its addresses.
    fn is_lost(&self, id: NodeId, location: Option<&Location>) -> bool {
        let lost = &self.request.arguments;
        if lost.contains(&id.to_string()) {
            return true;
        }
        let Some(location) = location else { return false };
        // `founder` is the entry of the configured list of founders that leads to the member.
        location.addresses().chain(&location.founder).any(|name| lost.contains(name))
    }
}

impl SurvivorView<'_> {
    /// Returns the members of this cluster that were heard from at or after `since`.
    fn heard_since(&self, since: Duration) -> impl Iterator<Item = (NodeId, &Introduction)> {
        self.peers.heard_since(since).filter_map(|peer| {
            let id = peer.id?;
            let is_listed = self.status.members.contains_key(&id);
            let belongs = match peer.stage {
                // The peer may have joined after the end of this member's log.
                InstanceStage::Member => is_listed || peer.lineage == Some(self.status.lineage),
                // A listed member shows this stage while it checks its store, or waits for its
                // first data.
                InstanceStage::Joining => is_listed,
                InstanceStage::Empty | InstanceStage::Bootstrapping => false,
            };
            if belongs && peer.may_share(Some(self.status.lineage)) {
                Some((id, peer))
            } else {
                None
            }
        })
    }
}

/// Returns whether this member and those that have responded include a quorum of working voters.
fn can_elect_leader(status: &Status, responses: &[(NodeId, &Introduction)]) -> bool {
    let mut voters = 0;
    let mut working_voters = 0;
    for (&id, member) in &status.members {
        if !member.voter {
            continue;
        }
        voters += 1;
        let can_vote = if id == status.id {
            !cannot_vote(status)
        } else {
            responses.iter().any(|(responder, peer)| *responder == id && !peer.cannot_vote)
        };
        if can_vote {
            working_voters += 1;
        }
    }
    working_voters * 2 > voters
}

/// Orders survivors by their logs. The lower id wins a tie, so that exactly one may proceed.
fn rank(id: NodeId, log_end: LogPosition) -> (LogPosition, Reverse<NodeId>) {
    (log_end, Reverse(id))
}

/// Returns the time after which `wait` has passed on every machine. The margin covers clock drift,
/// and responses that were in flight.
pub(super) fn with_drift(wait: Duration) -> Duration {
    // Clocks may drift by 2 %.
    wait + wait / 50 + Duration::from_secs(1)
}

/// Returns whether the member has lost the tail of its log, and so does not vote.
pub(super) fn cannot_vote(status: &Status) -> bool {
    // Both waits are those of a member whose log was truncated after damage.
    matches!(status.waiting, Some(Waiting::CatchUp | Waiting::CutTail))
}

/// The time that members have to respond. It allows several probes, and lets the survivors notice
/// that their leader is gone.
pub(super) const PROBING_TIME: Duration = Duration::from_secs(5);
/// The age up to which a response counts. A survivor that has not responded for longer may have
/// started a rescue of its own.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(3);
/// The word in a request that lets a cluster with an anchor continue with an empty tree.
pub(crate) const ALLOW_EMPTY: &str = "allow-empty";

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::{
        base::{
            config::Config,
            id::{Boot, ClusterId, Lineage, StoreId},
        },
        core::node::{MemberEntry, Node, Restored},
    };

    const LINEAGE: Lineage = Lineage::from_bytes([1; 16]);
    const TTL: Duration = Duration::from_secs(30);
    /// The end of a log that has lost its tail. A `survivor` with this log cannot vote.
    const CUT_LOG: LogPosition = LogPosition { term: 2, index: 7 };
    /// The end of the log of member 2, on which the rescue runs.
    const OWN_LOG: LogPosition = LogPosition { term: 2, index: 9 };

    fn id(number: u64) -> NodeId {
        NodeId::new(number).expect("not 0")
    }

    fn location(number: u64) -> Location {
        Location::at(&format!("m{number}:1"))
    }

    /// Returns the introduction of the member `number`, whose address is `m<number>:1`.
    fn survivor(number: u64, log_end: LogPosition) -> Introduction {
        Introduction {
            nonce: number,
            stage: InstanceStage::Member,
            id: Some(id(number)),
            location: location(number),
            log_end,
            cannot_vote: log_end == CUT_LOG,
            ..Introduction::default()
        }
    }

    /// Runs a rescue on member 2 of five voters. In each second, `observe` may change the status
    /// and the directory, and returns the peers that respond. Returns the outcome and its second.
    fn decide(
        lost: &[&str],
        observe: impl Fn(u64, &mut Status, &mut Directory) -> Vec<Introduction>,
    ) -> (Result<(), RescueError>, u64) {
        // The node only supplies a `Status`, whose relevant fields are set here.
        let config = Config::joining(ClusterId::named("a"), id(2)).build().expect("valid");
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 0 });
        let mut status = Node::open(config, restored).expect("it is empty").status();
        status.lineage = LINEAGE;
        status.last_term = OWN_LOG.term;
        status.last_index = OWN_LOG.index;
        // All five members are voters (`true`), without a recorded store.
        status.members = (1..=5).map(|it| (id(it), MemberEntry::new(true, None))).collect();
        let mut directory = Directory::default();
        for number in 1..=5 {
            directory.set(id(number), location(number));
        }

        let lost = lost.iter().map(|it| (*it).to_owned()).collect();
        let mut rescue = Rescue::new(lost, crossbeam_channel::bounded(1).0, Duration::ZERO);
        let mut peers = Peers::default();
        for second in 0..60 {
            let now = Duration::from_secs(second);
            for introduction in observe(second, &mut status, &mut directory) {
                peers.record_contact(introduction, now);
            }
            let survivor = SurvivorView {
                status: &status,
                directory: &directory,
                peers: &peers,
                successor: None,
            };
            match rescue.poll(&survivor, now) {
                Ok(false) => rescue.set_longest_ttl(TTL),
                outcome => return (outcome.map(drop), second),
            }
        }
        panic!("the rescue is never decided");
    }

    /// Runs a rescue while the members in `alive` respond with the given end of their logs. Returns
    /// the time at which the new cluster may start.
    fn rescue(lost: &[&str], alive: &[(u64, LogPosition)]) -> Result<Duration, RescueError> {
        let (outcome, second) = decide(lost, |_, _, _| {
            alive.iter().map(|&(number, log_end)| survivor(number, log_end)).collect()
        });
        outcome.map(|()| Duration::from_secs(second))
    }

    #[test]
    fn only_the_survivor_with_the_most_recent_log_proceeds_after_the_leases() {
        // Member 5 is named by its id. Member 3 responds with a log that ends at `term` and
        // `index`.
        let lost = ["m1:1", "m4:1", "5"];
        let with = |term, index| rescue(&lost, &[(3, LogPosition { term, index })]);
        assert!(with(2, 8).is_ok_and(|at| at > TTL));
        assert!(with(1, 99).is_ok());
        assert!(with(2, 9).is_ok(), "the lower id wins a tie");
        let behind = |place: &str| Err(RescueError::Behind { place: place.into() });
        assert_eq!(with(2, 10), behind("m3:1"));
        assert_eq!(with(3, 1), behind("m3:1"));
        assert_eq!(rescue(&["m3:1", "m4:1", "m5:1"], &[(1, OWN_LOG)]), behind("m1:1"));
    }

    #[test]
    fn every_member_must_be_accounted_for() {
        let lost = ["m1:1", "m4:1", "m5:1"];
        let silent = Err(RescueError::Silent { places: "m3:1".into() });
        assert_eq!(rescue(&lost, &[]), silent);
        assert_eq!(rescue(&lost, &[(3, LogPosition::default())]), silent, "it is still starting");
        let answers = Err(RescueError::Answers { place: "m4:1".into() });
        assert_eq!(rescue(&lost, &[(3, OWN_LOG), (4, OWN_LOG)]), answers);
        let quorum = rescue(&["m1:1", "m5:1"], &[(3, OWN_LOG), (4, OWN_LOG)]);
        assert_eq!(quorum, Err(RescueError::Majority));
        let cut = rescue(&["m1:1", "m5:1"], &[(3, OWN_LOG), (4, CUT_LOG)]);
        assert!(cut.is_ok(), "a member with a cut tail does not vote: {cut:?}");
    }

    #[test]
    fn the_survivors_are_checked_after_five_seconds_and_again_at_the_end() {
        // Member 3 responds during `seconds`.
        let responding = |seconds: Range<u64>| {
            decide(&["m1:1", "m4:1", "m5:1"], |second, _, _| {
                Vec::from_iter(seconds.contains(&second).then(|| survivor(3, OWN_LOG)))
            })
        };
        let silent = Err(RescueError::Silent { places: "m3:1".into() });
        // The first check is in second 5, after `PROBING_TIME`. The last one is in second 32, the
        // first after `with_drift(TTL)`, which is 31.6 s.
        assert_eq!(responding(5..60), (Ok(()), 32));
        assert_eq!(responding(6..60), (silent.clone(), 5));
        assert_eq!(responding(0..25), (silent, 32));
    }

    #[test]
    fn a_leader_extends_the_wait_in_the_first_seconds_and_ends_the_rescue_later() {
        let with_leader_at = |leader_second| {
            decide(&["m1:1", "m3:1", "m4:1", "m5:1"], |second, status, _| {
                status.leader = (second == leader_second).then_some(id(1));
                Vec::new()
            })
        };
        // A leader in second 4 makes the 31.6 s of `with_drift(TTL)` count from then. Second 9 is
        // after `PROBING_TIME`.
        assert_eq!(with_leader_at(4), (Ok(()), 36));
        assert_eq!(with_leader_at(9), (Err(RescueError::HasLeader { leader: id(1) }), 9));
    }

    #[test]
    fn a_longer_log_counts_only_if_it_is_of_this_cluster() {
        let other = Lineage::from_bytes([2; 16]);
        // The columns are the peer's id, stage and lineage, and whether its log counts. Member 2
        // does not list the id 9.
        for (number, stage, lineage, counts) in [
            (9, InstanceStage::Member, Some(LINEAGE), true),
            (9, InstanceStage::Member, None, false),
            (9, InstanceStage::Joining, Some(LINEAGE), false),
            (3, InstanceStage::Member, Some(other), false),
        ] {
            let longer = survivor(number, LogPosition { index: 99, ..OWN_LOG });
            let peer = Introduction { stage, lineage, ..longer };
            let (outcome, _) =
                decide(&["m1:1", "m3:1", "m4:1", "m5:1"], |_, _, _| vec![peer.clone()]);
            let behind = Err(RescueError::Behind { place: "m9:1".into() });
            assert_eq!(outcome, if counts { behind } else { Ok(()) }, "{peer:?}");
        }
    }

    #[test]
    fn a_member_that_has_lost_its_store_or_its_address_to_another_is_accounted_for() {
        let (outcome, _) = decide(&["m1:1", "m5:1"], |_, _, directory| {
            // Member 3 has lost its store and joins again. It also has the address of member 4.
            directory.set(id(4), location(3));
            vec![Introduction {
                stage: InstanceStage::Joining,
                ..survivor(3, LogPosition::default())
            }]
        });
        assert_eq!(outcome, Ok(()));
    }

    #[test]
    fn half_of_the_voters_and_a_learner_are_no_quorum() {
        let (outcome, _) = decide(&["m1:1", "m5:1"], |_, status, _| {
            // Member 4 becomes a learner, so members 2 and 3 are two of four voters.
            status.members.insert(id(4), MemberEntry::new(false, None));
            vec![survivor(3, OWN_LOG), survivor(4, OWN_LOG)]
        });
        assert_eq!(outcome, Ok(()));
    }
}
