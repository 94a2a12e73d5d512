//! The candidates for a schedule, which tell its leader the time (docs/design/schedules.md,
//! "Clocks"), and whether they can take over.
//!
//! The leader's *witnesses* are the next few candidates, which it asks. The questions and answers
//! travel in the candidates' own znodes, which all candidates follow.
//!
//! The data of a candidate's znode is `quorate:scheduler <id>`. The leader appends `<question>` to
//! ask for the time, and the next candidates append `<question> <time> <next due time>` to answer.
//! On a member, `<id>` ends with `@<member>`, so that the leader asks only one candidate of each
//! member. `<id>` begins with `v6-`.
//!
//! The leader replaces the second `-` of its id with `+` if the schedule is heavy, and otherwise
//! with `=`. The sign replaces a character, because a full quota refuses a write that makes the
//! data longer.

use std::{collections::BTreeSet, str, sync::Arc};

use bytes::Bytes;

use super::{Schedule, share::Share, unix_ms};
use crate::{
    base::{collections, op::Op, path::Path},
    client::{Error, state::followed::Scope},
    core::recipes::layout::sequence,
    service::{Followed, Service, snapshots::Znodes, writes::WriteOrigin},
};

/// One candidate's view of the election.
pub(super) struct Candidates {
    service: Service,
    /// The unique id of this candidate: `v6-<session>-<number>`, and on a member `@<member>`.
    id: String,
    /// The local copy of the znodes of all candidates.
    znodes: Followed<Znodes>,
    /// Records whether the schedule is heavy.
    share: Arc<Share>,
}

/// The parsed data of a candidate's znode.
struct CandidateData<'a> {
    id: &'a str,
    /// The unique id of the question that this candidate asks or answers.
    question: Option<&'a str>,
    /// The time on this candidate's clock. Only an answer has one.
    time: Option<u64>,
    /// The first due time after `time`. Only an answer has one.
    next_due: Option<u64>,
}

/// The answer of the candidate that would lead next.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextCandidate {
    /// The time on its clock, in milliseconds since the Unix epoch.
    pub(super) time: u64,
    /// Its first due time after `time`, or [`NO_DUE_TIME`] if its times have ended.
    pub(super) next_due: u64,
}

impl Candidates {
    /// Chooses this candidate's id, and loads the znodes of all candidates in `election`.
    pub(super) async fn load(
        service: &Service,
        election: &Path,
        share: &Arc<Share>,
    ) -> Result<Self, Error> {
        let session = service.inner.session().await?;
        let session = session.id().as_u64();
        let mut id = format!("{ID_PREFIX}{session:x}-{:x}", service.client().next_id());
        if !service.client().is_remote() {
            id = format!("{id}@{}", service.client().status().await?.id);
        }
        let scope = Scope::EphemeralChildren;
        let znodes = Followed::load(service.client(), election.clone(), scope, Arc::clone).await?;
        Ok(Self { service: service.clone(), id, znodes, share: Arc::clone(share) })
    }

    /// Answers the questions of leaders, until the member stops.
    pub(super) async fn answer(&self, schedule: &Schedule) {
        let mut last_answered = String::new();
        while let Ok(znodes) = self.znodes.changed().await {
            let queue = queue(&znodes);
            let Some((_, Some(leader))) = queue.first() else { continue };
            // A leader has neither sign before its first write.
            if leader.id.contains([HEAVY, LIGHT]) {
                self.share.set_heavy(leader.id.contains(HEAVY));
            }
            let Some(question) = leader.question else { continue };
            // If the leader's data has a time, it is no question, but an answer that it gave before
            // it came to lead.
            if leader.time.is_some() || question == last_answered {
                continue;
            }

            // Only a witness answers. After a lost session, an older znode with the same id may
            // remain, so take the last one.
            let own = witnesses(&znodes).into_iter().rfind(|(_, data)| data.id == self.id);
            if let Some((path, _)) = own {
                self.write_answer(path, question, schedule);
                question.clone_into(&mut last_answered);
            }
        }
    }

    /// Writes this instance's time and next due time to its znode at `path`.
    fn write_answer(&self, path: &Path, question: &str, schedule: &Schedule) {
        let time = unix_ms(self.service.system_time());
        let next_due = schedule.peek(time).unwrap_or(NO_DUE_TIME);
        let data = format!("{MARKER}{} {question} {time} {next_due}", self.id).into();
        let set = Op::Set { path: path.clone(), data, version: None };
        // If this write fails, the leader goes on without the answer.
        drop(self.service.inner.txn(WriteOrigin::Service, set.into()));
    }

    /// Waits for a change of the candidates that this handle has not seen. `witness_paths`,
    /// `answers` and `successor` mark the znodes as seen, but the methods that use `latest` do not.
    pub(super) async fn changed(&self) -> Result<(), Error> {
        self.znodes.changed().await.map(drop)
    }

    /// Returns the data with which this candidate's znode is created.
    pub(super) fn initial_data(&self) -> Bytes {
        format!("{MARKER}{}", self.id).into()
    }

    /// Returns the data for this candidate's znode while it leads.
    pub(super) fn data(&self) -> Bytes {
        format!("{MARKER}{}", self.leader_id()).into()
    }

    /// Returns this candidate's id, with the sign that tells the others whether the runs are long.
    fn leader_id(&self) -> String {
        let (start, end) = self.id.rsplit_once('-').expect("an id has two numbers");
        format!("{start}{}{end}", if self.share.is_heavy() { HEAVY } else { LIGHT })
    }

    /// Returns a new question, and the data that asks it.
    pub(super) fn question(&self) -> (String, Bytes) {
        let question = format!("{}-{:x}", self.id, self.service.client().next_id());
        let data = format!("{MARKER}{} {question}", self.leader_id()).into();
        (question, data)
    }

    /// Returns the znodes of the candidates that a question would go to.
    pub(super) fn witness_paths(&self) -> Vec<Path> {
        let znodes = self.znodes.get();
        witnesses(&znodes).into_iter().map(|(path, _)| path.clone()).collect()
    }

    /// Returns the znode of each witness, with its time if it has answered `question`.
    pub(super) fn answers(&self, question: &str) -> Vec<(Path, Option<u64>)> {
        let znodes = self.znodes.get();
        let witnesses = witnesses(&znodes).into_iter();
        witnesses.map(|(path, data)| (path.clone(), data.answer_to(question))).collect()
    }

    /// Returns the answer of the first candidate that is asked, once it has given one.
    pub(super) fn successor(&self, question: &str) -> Option<NextCandidate> {
        let znodes = self.znodes.get();
        let (_, data) = witnesses(&znodes).into_iter().next()?;
        let time = data.answer_to(question)?;
        Some(NextCandidate { time, next_due: data.next_due? })
    }

    /// Returns the number of candidates, including the leader.
    pub(super) fn count(&self) -> usize {
        self.znodes.latest().keys().filter(|path| sequence(path.name()).is_some()).count()
    }

    /// Returns whether the queue has a znode that cannot be asked, because it lacks the data of a
    /// candidate. The placeholder of an eviction may lack it, and so may the candidate of a stopped
    /// instance of an earlier release, until its session expires.
    pub(super) fn has_unknown_candidate(&self) -> bool {
        queue(&self.znodes.latest()).iter().any(|(_, data)| data.is_none())
    }
}

impl<'a> CandidateData<'a> {
    fn parse(data: &'a [u8]) -> Option<Self> {
        let mut words = str::from_utf8(data).ok()?.strip_prefix(MARKER)?.split(' ');
        Some(Self {
            id: words.next()?,
            question: words.next(),
            time: words.next().and_then(|time| time.parse().ok()),
            next_due: words.next().and_then(|time| time.parse().ok()),
        })
    }

    /// Returns the candidate's time, if this data answers `question` and not an earlier one.
    fn answer_to(&self, question: &str) -> Option<u64> {
        if self.question == Some(question) { self.time } else { None }
    }
}

/// Returns the candidates in the order in which they lead, each with its data if that is valid.
fn queue(znodes: &Znodes) -> Vec<(&Path, Option<CandidateData<'_>>)> {
    let candidates = znodes.iter().filter(|(path, _)| sequence(path.name()).is_some());
    let mut queue: Vec<_> =
        candidates.map(|(path, data)| (path, CandidateData::parse(data))).collect();
    collections::sort_by_key(&mut queue, |(path, _)| sequence(path.name()));
    queue
}

/// Returns the candidates that the leader asks: the next few that have a clock of their own.
fn witnesses(znodes: &Znodes) -> Vec<(&Path, CandidateData<'_>)> {
    let mut members = BTreeSet::new();
    let mut candidates = queue(znodes);
    // The candidates on one member share its clock, so only the first of them counts.
    candidates.retain(|(_, data)| {
        let parts = data.as_ref().and_then(|data| data.id.split_once('@'));
        parts.is_none_or(|(_, member)| members.insert(member))
    });

    // The first candidate is the leader.
    let waiting = candidates.into_iter().skip(1);
    waiting.filter_map(|(path, data)| Some((path, data?))).take(WITNESSES_MAX).collect()
}

const MARKER: &str = "quorate:scheduler ";
/// Begins the id of a candidate. Leaders of all supported releases count its `-` when they set
/// their sign.
const ID_PREFIX: &str = "v6-";
/// The sign in the leader's id for long runs.
const HEAVY: char = '+';
/// The sign in the leader's id for short runs.
const LIGHT: char = '=';
/// The most candidates that are asked. Four still give two answers that agree if one candidate has
/// a wrong clock and another has crashed.
const WITNESSES_MAX: usize = 4;

/// The next due time in the answer of a candidate whose schedule has no further one.
pub(super) const NO_DUE_TIME: u64 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_witnesses_are_the_next_four_candidates_on_other_members_in_the_order_of_the_queue() {
        // `a` leads. `b` and `d` share a member with an earlier candidate, `e` and `f` are remote
        // clients, and `h` would be the fifth witness.
        let mut znodes = std::collections::BTreeMap::new();
        for (number, id) in ["a@1", "b@1", "c@2", "d@2", "e", "f", "g@3", "h@4"].iter().enumerate()
        {
            // The names sort in the opposite order of their numbers.
            let path = format!("/job/leader/{}__lock__{number:010}", 9 - number);
            znodes.insert(Path::new(&path).unwrap(), Bytes::from(format!("{MARKER}{id}")));
        }
        let znodes = Arc::new(znodes);
        let ids: Vec<_> = witnesses(&znodes).iter().map(|(_, data)| data.id).collect();
        assert_eq!(ids, ["c@2", "e", "f", "g@3"]);
    }

    #[test]
    fn an_answer_counts_only_for_its_own_question() {
        // Candidate `a` answers the question `first` with the time 5 and the next due time 6.
        let data = CandidateData::parse(b"quorate:scheduler a first 5 6").unwrap();
        assert_eq!([data.answer_to("first"), data.answer_to("second")], [Some(5), None]);
    }
}
