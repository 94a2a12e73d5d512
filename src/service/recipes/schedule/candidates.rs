//! The candidates for a schedule, which tell its leader the time (docs/design/schedules.md).
//!
//! The data of a candidate's znode is `quorate:scheduler <id>`. The leader appends `<question>` to
//! ask for the time, and the next candidates append `<question> <time> <next due time>` to answer.
//! On a member, `<id>` ends with `@<member>`, so that its clock is asked only once. From release
//! 0.6 on it begins with `v6-`. Earlier releases only compare ids, so they accept that.

use std::{collections::BTreeSet, str, sync::Arc};

use bytes::Bytes;

use super::{Schedule, unix_ms};
use crate::{
    client::{Error, state::followed::Scope},
    op::Op,
    path::Path,
    recipes::layout::sequence,
    service::{
        Followed, Service, operating::is_placeholder_name, snapshots::Znodes, writes::Origin,
    },
};

/// One candidate's view of the election.
pub(super) struct Candidates {
    service: Service,
    id: String,
    znodes: Followed<Znodes>,
}

/// The data of a candidate's znode.
struct Note<'a> {
    id: &'a str,
    question: Option<&'a str>,
    time: Option<u64>,
    /// The first due time after `time`. Release 0.4 does not name it.
    next_due: Option<u64>,
}

/// The answer of the candidate that would lead next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Successor {
    pub(super) time: u64,
    pub(super) next_due: Option<u64>,
}

impl Candidates {
    pub(super) async fn load(service: &Service, election: &Path) -> Result<Self, Error> {
        let session = service.inner.session().await?;
        let session = session.id().as_u64();
        let mut id = format!("{ID_PREFIX}{session:x}-{:x}", service.client().next_id());
        if !service.client().is_remote() {
            id = format!("{id}@{}", service.client().status().await?.id);
        }
        let scope = Scope::EphemeralChildren;
        let znodes = Followed::load(service.client(), election.clone(), scope, Arc::clone).await?;
        Ok(Self { service: service.clone(), id, znodes })
    }

    /// Answers the questions of leaders, until the member stops.
    pub(super) async fn answer(&self, schedule: &Schedule) {
        let mut answered = String::new();
        while let Ok(znodes) = self.znodes.changed().await {
            let queue = queue(&znodes);
            let Some((_, Some(leader))) = queue.first() else { continue };
            let question = leader.question.filter(|_| leader.time.is_none());
            let Some(question) = question.filter(|question| **question != answered) else {
                continue;
            };
            let own = witnesses(&znodes).into_iter().rfind(|(_, note)| note.id == self.id);
            if let Some((path, _)) = own {
                let time = unix_ms(self.service.system_time());
                let next_due = schedule.peek(time).unwrap_or(0);
                let data = format!("{MARKER}{} {question} {time} {next_due}", self.id).into();
                let set = Op::Set { path: path.clone(), data, version: None };
                // The leader does without an answer that fails.
                drop(self.service.inner.txn(Origin::Service, set.into()));
                question.clone_into(&mut answered);
            }
        }
    }

    /// Waits for a change that [`answers`](Self::answers) has not seen.
    pub(super) async fn changed(&self) -> Result<(), Error> {
        self.znodes.changed().await.map(drop)
    }

    /// Returns the data for this candidate's znode.
    pub(super) fn data(&self) -> Bytes {
        format!("{MARKER}{}", self.id).into()
    }

    /// Returns a new question, and the data that asks it.
    pub(super) fn question(&self) -> (String, Bytes) {
        let question = format!("{}-{:x}", self.id, self.service.client().next_id());
        let data = format!("{MARKER}{} {question}", self.id).into();
        (question, data)
    }

    /// Returns the znode of each candidate that is asked, with its answer if it has given one.
    pub(super) fn answers(&self, question: &str) -> Vec<(Path, Option<u64>)> {
        let znodes = self.znodes.get();
        let answer = |note: Note<'_>| note.time.filter(|_| note.question == Some(question));
        witnesses(&znodes).into_iter().map(|(path, note)| (path.clone(), answer(note))).collect()
    }

    /// Returns the answer of the first candidate that is asked, once it has given one.
    pub(super) fn successor(&self, question: &str) -> Option<Successor> {
        let znodes = self.znodes.get();
        let (_, note) = witnesses(&znodes).into_iter().next()?;
        let time = note.time.filter(|_| note.question == Some(question))?;
        Some(Successor { time, next_due: note.next_due })
    }

    /// Returns the number of candidates, including the leader.
    pub(super) fn count(&self) -> usize {
        self.znodes.latest().keys().filter(|path| sequence(path.name()).is_some()).count()
    }

    pub(super) fn has_release_before_0_6(&self) -> bool {
        self.znodes.latest().iter().any(|(path, data)| ignores_reruns(path.name(), data))
    }

    /// Returns whether a candidate runs release 0.3, whose token is the czxid of its znode.
    pub(super) fn has_old_release(&self) -> bool {
        queue(&self.znodes.latest()).iter().any(|(_, note)| note.is_none())
    }
}

impl<'a> Note<'a> {
    fn parse(data: &'a [u8]) -> Option<Self> {
        let mut words = str::from_utf8(data).ok()?.strip_prefix(MARKER)?.split(' ');
        Some(Self {
            id: words.next()?,
            question: words.next(),
            time: words.next().and_then(|time| time.parse().ok()),
            next_due: words.next().and_then(|time| time.parse().ok()),
        })
    }
}

/// Returns whether the znode with this `name` and `data` is a candidate of a release that does not
/// know the request for a run of a given time.
pub(super) fn ignores_reruns(name: &str, data: &[u8]) -> bool {
    let is_candidate = sequence(name).is_some() && !is_placeholder_name(name);
    is_candidate && Note::parse(data).is_none_or(|note| !note.id.starts_with(ID_PREFIX))
}

/// Returns the candidates in the order in which they lead.
fn queue(znodes: &Znodes) -> Vec<(&Path, Option<Note<'_>>)> {
    let candidates = znodes.iter().filter(|(path, _)| sequence(path.name()).is_some());
    let mut queue: Vec<_> = candidates.map(|(path, data)| (path, Note::parse(data))).collect();
    queue.sort_by_cached_key(|(path, _)| sequence(path.name()));
    queue
}

/// Returns the candidates that the leader asks: the next few that have a clock of their own.
fn witnesses(znodes: &Znodes) -> Vec<(&Path, Note<'_>)> {
    let mut members = BTreeSet::new();
    let mut candidates = queue(znodes);
    candidates.retain(|(_, note)| {
        let parts = note.as_ref().and_then(|note| note.id.split_once('@'));
        parts.is_none_or(|(_, member)| members.insert(member))
    });
    let waiting = candidates.into_iter().skip(1);
    waiting.filter_map(|(path, note)| Some((path, note?))).take(WITNESSES_MAX).collect()
}

const MARKER: &str = "quorate:scheduler ";
const ID_PREFIX: &str = "v6-";
/// Enough for two answers that agree, beside a wrong clock and a candidate that has crashed.
const WITNESSES_MAX: usize = 4;
