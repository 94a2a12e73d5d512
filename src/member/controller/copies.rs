//! The defense of a running cluster against copies of its members (docs/design/instances.md,
//! "Copies").
//!
//! A member that has proof of a copy logs a warning, and tells the caller where the original runs.
//! The caller warns too, but cannot simply believe the report. If the directories of a quorum were
//! copied, the copies form a cluster of their own, and would tell an original that it is the copy.
//! The caller therefore stops with `MemberError::Copy` only if it reaches no quorum and has had no
//! leader since it started.

use std::{mem, net::IpAddr, time::Duration};

use super::Controller;
use crate::{
    base::{collections::SmallMap, config::MEMBERS_MAX, id::NodeId, mutant::Mutant},
    core::node::bootstrap_check::RECENT,
    member::introduction::Introduction,
};

/// This instance's knowledge of copies of its peers, and of being a copy itself.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The callers that are ignored because of their member id, by the nonce of the process.
    suspects: SmallMap<u64, Suspect>,
    /// The address at which a member has last reported the original of this instance, and when.
    original: Option<(String, Duration)>,
    /// Whether this process has ever followed a leader, or been one.
    has_had_leader: bool,
}

/// A process that has sent a probe with the id of a member that may still run elsewhere.
#[derive(Debug)]
struct Suspect {
    id: NodeId,
    source: IpAddr,
    /// The introduction in its last call.
    introduction: Introduction,
    first_call: Duration,
    last_call: Duration,
    /// Whether another process has answered with that id well after the first call, which proves
    /// the suspect to be a copy.
    is_copy: bool,
}

impl Copies {
    pub(super) fn note_leader(&mut self) {
        self.has_had_leader = true;
    }

    pub(super) fn has_had_leader(&self) -> bool {
        self.has_had_leader
    }

    /// Returns the member ids that suspects use.
    pub(super) fn contested_ids(&self) -> impl Iterator<Item = NodeId> {
        self.suspects.values().map(|suspect| suspect.id)
    }

    /// Records a member's report that this instance's original runs at `address`.
    pub(super) fn note_original(&mut self, address: String, now: Duration) {
        self.original = Some((address, now));
    }
}

impl Controller {
    /// Returns whether `peer` uses the id of a member that may still run in another process.
    /// If `peer` is a response, `asked` is the address that was probed.
    pub(super) fn may_be_copy(&self, peer: &Introduction, asked: Option<&str>) -> bool {
        let is_of_cluster = self.lifecycle.is_member() && peer.may_share(self.lineage());
        let Some(id) = peer.id.filter(|id| Some(*id) != self.id()) else { return false };
        let Some(known) = self.directory.get(id) else { return false };
        // A process that answers at the known address of the id is the member, by definition. The
        // address that the transport dials takes precedence over the one in the directory.
        let address = self.dialed.get(&id).unwrap_or(&known.address);
        if !is_of_cluster || asked == Some(address) || Mutant::CopyRedirects.active() {
            return false;
        }

        // The caller is the process that this instance already knows under that id.
        let holder = self.introduction_of(id);
        if holder.is_some_and(|holder| holder.nonce == peer.nonce) {
            return false;
        }
        // The member may still run if its address has not been probed, still leads to it, or is
        // still connected. A failed probe alone proves nothing, because a failed lookup ends no
        // connection.
        self.peers.result(address).is_none()
            || self.peers.leads_to(address, id)
            || (holder.is_some() && self.links.connected.contains(&id))
    }

    /// Records `peer` as a suspected copy, and makes a probe of the known address of its id due.
    /// Returns that address once it is certain that the original runs there.
    pub(super) fn check_suspect(
        &mut self,
        peer: &Introduction,
        source: IpAddr,
        now: Duration,
    ) -> Option<String> {
        let id = peer.id?;
        let known = self.directory.get(id)?;
        let address = self.dialed.get(&id).unwrap_or(&known.address).clone();
        self.peers.make_due(&address);
        // An idle controller skips turns, which would delay that probe.
        self.report.is_idle = false;

        let suspects = &mut self.copies.suspects;
        if suspects.len() >= MEMBERS_MAX && !suspects.contains_key(&peer.nonce) {
            return None;
        }
        let first_call = suspects.get(&peer.nonce).map_or(now, |suspect| suspect.first_call);
        // Only a probe that was sent after the suspect's first call proves that two processes run.
        // An earlier probe may have been answered by the member just before it restarted as the
        // caller, however late that answer is handled.
        let has_answered_since = self.peers.result(&address).is_some_and(|result| {
            result.sent_at >= first_call && result.received_at >= first_call + LATE_ANSWER_MARGIN
        });
        let is_copy = self.peers.leads_to(&address, id) && has_answered_since;
        let introduction = peer.clone();
        let suspect = Suspect { id, source, introduction, first_call, last_call: now, is_copy };
        suspects.insert(peer.nonce, suspect);
        if is_copy { Some(address) } else { None }
    }

    /// Forgets old suspects, and accepts the last call of each one whose id turns out to be free,
    /// because the process at the known address is gone.
    ///
    /// A member that has moved may not call again for 10 s. Until then, this instance would dial
    /// its old address, and offer its founder address to any empty process.
    pub(super) fn review_suspects(&mut self, now: Duration) {
        for (nonce, suspect) in mem::take(&mut self.copies.suspects) {
            if now >= suspect.last_call + SUSPECT_RETENTION {
                continue;
            }
            if suspect.is_copy || self.may_be_copy(&suspect.introduction, None) {
                self.copies.suspects.insert(nonce, suspect);
                continue;
            }

            // The call is outdated if the directory has the same or a later boot: the member may
            // have been heard again since, or have restarted once more.
            let known_boot = self.directory.get(suspect.id).map_or(0, |known| known.boot);
            if suspect.introduction.location.boot > known_boot {
                self.learn(suspect.introduction, suspect.last_call);
            }
        }
    }

    /// Returns the address of this instance's original, if the instance must stop as a copy.
    ///
    /// A member's report that this instance is a copy is no proof, because a cluster of copies
    /// could send such a report to an original. The instance therefore stops only if it lacks a
    /// quorum and has never had a leader, and otherwise only warns.
    pub(super) fn running_original(&self, now: Duration) -> Option<&String> {
        let (address, reported_at) = self.copies.original.as_ref()?;
        let is_isolated = self.node.as_ref()?.isolated_since.is_some();
        // A report that is older than `RECENT` does not show that the original still runs.
        let must_stop = is_isolated && !self.copies.has_had_leader && now < *reported_at + RECENT;
        if must_stop { Some(address) } else { None }
    }

    /// Returns a warning for each known copy of a peer, and one for a copy of this instance.
    pub(super) fn copy_warnings(&self, now: Duration) -> Vec<String> {
        let mut warnings = Vec::new();
        for suspect in self.copies.suspects.values() {
            // There is no warning once the introduction of any suspect with this id has been
            // accepted, because that suspect has taken the member's place.
            let is_accepted = self.peers.introductions().any(|peer| {
                self.copies.suspects.contains_key(&peer.nonce) && peer.id == Some(suspect.id)
            });
            if suspect.is_copy && !is_accepted && now < suspect.last_call + SUSPECT_RETENTION {
                warnings.push(format!(
                    "possible split brain: the instance at {} runs on a copy of the directory of \
                     {}, and is ignored; stop it, and restart it with an empty directory",
                    suspect.source,
                    self.name(suspect.id)
                ));
            }
        }
        if let Some((address, reported_at)) = &self.copies.original {
            if now < *reported_at + SUSPECT_RETENTION {
                warnings.push(format!(
                    "possible split brain: another instance runs on a copy or the original of this \
                     directory, and a member reaches it at {address}; stop one of the two"
                ));
            }
        }
        warnings
    }
}

/// The time after a suspect's first call before which an answer proves nothing. It is needed for
/// names with several socket addresses: the next probe of such a name starts after the first
/// result, so the answer at another socket address can belong to the previous probe.
const LATE_ANSWER_MARGIN: Duration = Duration::from_secs(1);
/// The time for which a suspect is remembered after its last call. It is longer than the slowest
/// probe interval, 10 s.
const SUSPECT_RETENTION: Duration = Duration::from_secs(15);
