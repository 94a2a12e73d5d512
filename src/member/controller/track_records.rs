//! The recent history of the process of each member, from which the leader of a cluster with an
//! anchor judges whether a learner should get a vote (docs/design/anchor.md, "Votes").
//!
//! A learner is *unsteady* if it has been demoted twice in short succession. It stays so until it
//! has kept up for [`PROBATION`].

use std::time::Duration;

use crate::{
    base::{collections::SmallMap, id::NodeId},
    member::anchor::PROBATION,
};

/// The track record of the current process of each member.
#[derive(Debug, Default)]
pub(super) struct TrackRecords(SmallMap<NodeId, TrackRecord>);

/// The state of a member in one status.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sighting {
    /// The boot counter, which changes with each restart. A member in a crash loop keeps its id.
    pub(super) boot: u64,
    pub(super) is_voter: bool,
    /// Whether the member responds to the leader, and has caught up.
    pub(super) is_synced: bool,
}

#[derive(Clone, Copy, Debug)]
struct TrackRecord {
    boot: u64,
    is_voter: bool,
    first_seen_at: Duration,
    /// The time of the last demotion.
    demoted_at: Option<Duration>,
    /// Set while the member is unsteady: the last time at which it was demoted or behind.
    unsteady_behind_at: Option<Duration>,
}

impl TrackRecords {
    /// Forgets the members for which `keeps` returns `false`.
    pub(super) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.0.retain(|id, _| keeps(*id));
    }

    /// Adds the latest state of a member to its track record. A restart begins a new track record.
    pub(super) fn observe(&mut self, id: NodeId, sighting: Sighting, now: Duration) {
        let Sighting { boot, is_voter, is_synced } = sighting;
        let mut track_record = match self.0.get(&id) {
            Some(known) if known.boot == boot => *known,
            _ => TrackRecord {
                boot,
                is_voter,
                first_seen_at: now,
                demoted_at: None,
                unsteady_behind_at: None,
            },
        };

        if is_voter {
            track_record.unsteady_behind_at = None;
        } else if track_record.is_voter {
            // The member has just been demoted.
            if track_record.demoted_at.is_some_and(|earlier| now < earlier + RELAPSE) {
                track_record.unsteady_behind_at = Some(now);
            }
            track_record.demoted_at = Some(now);
        } else if let Some(behind_at) = track_record.unsteady_behind_at {
            if !is_synced {
                track_record.unsteady_behind_at = Some(now);
            } else if now >= behind_at + PROBATION {
                track_record.unsteady_behind_at = None;
            }
        }
        track_record.is_voter = is_voter;
        self.0.insert(id, track_record);
    }

    /// Returns the time since the member's current process was first observed.
    pub(super) fn running_for(&self, id: NodeId, now: Duration) -> Duration {
        self.0
            .get(&id)
            .map_or(Duration::ZERO, |track_record| now.saturating_sub(track_record.first_seen_at))
    }

    /// Returns whether a learner is unsteady. Such a learner, for example one with a slow disk,
    /// would stall a cluster of two voters after each promotion, until the other voter has won a
    /// tie-break.
    pub(super) fn is_unsteady(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|track_record| track_record.unsteady_behind_at.is_some())
    }

    /// Returns whether any learner is unsteady. The leader must then keep observing its members, to
    /// notice the end of the probation.
    pub(super) fn has_unsteady_learner(&self) -> bool {
        self.0.values().any(|track_record| track_record.unsteady_behind_at.is_some())
    }
}

/// The time within which a second demotion of a process is taken to have the same cause as the
/// first. The cluster is meant to survive unrelated losses of a voter that are 15 s apart, which
/// requires a promotion after each. This time is shorter, so that such losses cause no probation.
const RELAPSE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a member in `sightings`, each of which is (second, (boot, is_voter, is_synced)),
    /// and then as synced in every further second. Returns the first second, from the last sighting
    /// on, at which it is not unsteady.
    fn steady_at(sightings: &[(u64, (u64, bool, bool))]) -> u64 {
        let id = NodeId::new(1).unwrap();
        let mut track_records = TrackRecords::default();
        let mut is_steady = |second, (boot, is_voter, is_synced)| {
            let sighting = Sighting { boot, is_voter, is_synced };
            track_records.observe(id, sighting, Duration::from_secs(second));
            assert_eq!(track_records.has_unsteady_learner(), track_records.is_unsteady(id));
            !track_records.is_unsteady(id)
        };
        for &(second, sighting) in sightings {
            is_steady(second, sighting);
        }
        let (last, (boot, is_voter, _)) = sightings[sightings.len() - 1];
        (last..).find(|second| is_steady(*second, (boot, is_voter, true))).unwrap()
    }

    #[test]
    fn a_process_that_loses_its_vote_twice_in_a_row_must_keep_up_for_a_minute() {
        let (voter, behind, synced) = ((1, true, true), (1, false, false), (1, false, true));
        // The member is demoted at seconds 1 and 6. A single demotion leaves it steady.
        let twice = [(0, voter), (1, behind), (3, voter), (6, behind)];
        assert_eq!(steady_at(&twice[..2]), 1);
        // The 60 s of `PROBATION` count from the second demotion, or from a later time at which the
        // member is behind. A promotion or a restart ends them.
        assert_eq!(steady_at(&twice), 66);
        assert_eq!(steady_at(&[&twice[..], &[(20, synced)]].concat()), 66);
        assert_eq!(steady_at(&[&twice[..], &[(20, behind)]].concat()), 80);
        assert_eq!(steady_at(&[&twice[..], &[(20, voter)]].concat()), 20);
        assert_eq!(steady_at(&[&twice[..], &[(20, (2, false, false))]].concat()), 20, "a restart");
        // These demotions are `RELAPSE` apart.
        assert_eq!(steady_at(&[&twice[..3], &[(11, behind)]].concat()), 11, "another cause");
        // Staying behind is no second demotion.
        assert_eq!(steady_at(&[&twice[..2], &[(2, behind)]].concat()), 2);
    }

    #[test]
    fn a_removed_member_is_forgotten() {
        let id = NodeId::new(1).unwrap();
        let mut track_records = TrackRecords::default();
        track_records.observe(
            id,
            Sighting { boot: 1, is_voter: false, is_synced: true },
            Duration::ZERO,
        );
        assert_eq!(track_records.running_for(id, PROBATION), PROBATION);
        track_records.retain(|_| false);
        assert_eq!(track_records.running_for(id, PROBATION), Duration::ZERO);
    }
}
