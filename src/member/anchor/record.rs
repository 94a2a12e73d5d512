//! The record in an anchor, and its text format (docs/design/anchor.md, "The record").

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use thiserror::Error;

use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        config::address::is_address,
        config::{MEMBERS_MAX, RecoveryWait, StoredPosition},
        id::{Lineage, NodeId},
    },
    core::{
        consensus::{Commit, OfferId},
        node::ListedVoters,
    },
};

/// The contents of an anchor.
///
/// Invariant: `lineages` is not empty, unless the state is `Blank` or `Rescuing`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) state: State,
    /// The cluster that the record describes, followed by its predecessors, newest first.
    pub(crate) lineages: Vec<Lineage>,
    /// The number of leading entries of `lineages` whose data the cluster continues. A rescue uses
    /// only their data. The number is reset to 1 before an empty tree serves, because an older tree
    /// would bring back data that users know to be gone.
    pub(crate) generations: usize,
    /// The highest zxid that any writer of the record has known of. The next cluster starts above
    /// it, so that fencing tokens keep growing.
    pub(crate) zxid: u64,
    /// The time for which `renewal` must stay the same before an instance may found a cluster in
    /// place of the record's. `None` is endless.
    pub(crate) wait: Option<Duration>,
    /// The voters that may begin a recovery before `wait` has passed, with their shorter wait
    /// (docs/design/anchor.md, "Outages of the anchor").
    pub(crate) listed: Option<ListedVoters>,
    /// The addresses of the instances that have data.
    pub(crate) members: Vec<String>,
    /// The nonces of the processes that ask to join, oldest first.
    pub(crate) applicants: Vec<u64>,
    /// `None` if any process may add itself to `applicants`.
    pub(crate) invitation: Option<Invitation>,
    /// A random number that changes with every write, except those that do not show a live cluster,
    /// such as an application. A change restarts the wait.
    pub(crate) renewal: u64,
    /// A random number that changes with every write, so that no text is written twice. It does not
    /// name a process.
    pub(crate) nonce: u64,
    /// The time since the Unix epoch at which jobs could last run, in whole milliseconds.
    pub(crate) active_at: Option<Duration>,
    /// The current offer for a tie-break, which the leader makes.
    pub(crate) offer: Option<Offer>,
    /// The latest commit of the cluster that any writer of the record has known of. A store whose
    /// log ends before it is outdated, and must not lead.
    pub(crate) commit: Commit,
    /// Set while the last voter waits for a successor: the time for which the record must stay the
    /// same before an instance may found a cluster in its place.
    pub(crate) idle: Option<Duration>,
    /// That voter, while `idle` is set.
    pub(crate) idle_voter: Option<NodeId>,
    /// How far each schedule has run, so that a cluster with an empty tree can continue it.
    pub(crate) positions: Vec<StoredPosition>,
}

/// The permission for one of two voters to go on without the other (docs/design/anchor.md,
/// "Tie-breaks").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Offer {
    pub(crate) id: OfferId,
    /// The random number that identifies the boot of the member that has claimed the offer, or
    /// `None` while the offer is open.
    pub(crate) winner: Option<u64>,
}

/// A pause of the renewals, in which only the invited processes may add themselves to the
/// applicants (docs/design/anchor.md, "Invitations").
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Invitation {
    /// The longest time for which the renewals pause, in whole seconds.
    pub(crate) pause: Duration,
    /// The invited processes that have not applied yet.
    pub(crate) nonces: Vec<u64>,
}

/// The state of the cluster that a record describes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// An empty instance has written this record in place of a missing one. It describes no
    /// cluster.
    Blank,
    /// An instance has won the right to found the cluster.
    Founding,
    /// The cluster has started, and its voters renew the record.
    Running,
    /// An operator has declared the cluster dead, or its leader has stopped renewing the record.
    /// `allows_empty` is whether an instance without data may found the next cluster.
    Rescuing { allows_empty: bool },
    /// The last member has stopped in an orderly way.
    Closed,
}

/// What a record says about one particular cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecordRelation {
    /// The record is blank, or describes a predecessor of the cluster.
    Outdated,
    /// The record describes the cluster as being founded or running.
    Current,
    /// The cluster will be replaced, unless it renews the record first.
    Rescuing,
    /// The cluster has closed, or has a successor.
    Replaced,
    /// The record describes a cluster that knows nothing of this one.
    Unrelated,
}

/// The reason why an instance neither uses nor overwrites the text in its anchor.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum RecordError {
    #[error(
        "its record has {0} bytes, but must have less than {BYTES_MAX}: give the cluster an anchor \
         that nothing else writes"
    )]
    TooLong(usize),
    #[error(
        "its record starts with {0:?} instead of {HEADER:?}: upgrade this instance if a later \
         release wrote the record, or else give the cluster an anchor that nothing else writes"
    )]
    Format(String),
    #[error("its record belongs to the cluster {0:?}: give each cluster an anchor of its own")]
    OtherCluster(String),
    #[error("its record has no valid line `{0}`: delete the record, which is then written again")]
    Field(&'static str),
}

impl Record {
    /// Returns a record without a wait, members or applicants.
    pub(in crate::member) fn new(state: State, lineages: Vec<Lineage>, zxid: u64) -> Self {
        Self {
            state,
            lineages,
            generations: 1,
            zxid,
            wait: None,
            listed: None,
            members: Vec::new(),
            applicants: Vec::new(),
            invitation: None,
            renewal: 0,
            nonce: 0,
            active_at: None,
            offer: None,
            commit: Commit::default(),
            idle: None,
            idle_voter: None,
            positions: Vec::new(),
        }
    }

    /// Returns the cluster that the record describes.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.lineages.first().copied()
    }

    /// Returns the number of foundings since the cluster `lineage`, or `None` if the record's
    /// cluster does not continue its data.
    pub(in crate::member) fn age_of_data(&self, lineage: Lineage) -> Option<usize> {
        self.lineages.iter().take(self.generations).position(|listed| *listed == lineage)
    }

    /// Returns whether the record describes no living cluster, so that a new one may be founded
    /// after the wait. An automatic recovery must first make the record vacant with a mark.
    pub(super) fn is_vacant(&self) -> bool {
        match self.state {
            State::Blank | State::Rescuing { .. } | State::Closed => true,
            State::Founding | State::Running => false,
        }
    }

    /// Returns the wait of a founding or running cluster that may be replaced without an operator.
    pub(super) fn recovery_wait(&self) -> Option<Duration> {
        // No release writes a wait below `RecoveryWait::MIN`. Such a value is damaged, and the
        // cluster would not stop serving within it.
        if self.is_vacant() { None } else { self.wait.filter(|wait| *wait >= RecoveryWait::MIN) }
    }

    /// Returns the wait of a running cluster that is idle.
    pub(super) fn idle_wait(&self) -> Option<Duration> {
        if self.state == State::Running { self.idle } else { None }
    }

    /// Adds `address` to the members, unless it is among them.
    pub(super) fn list_address(&mut self, address: &String) {
        if !self.members.contains(address) {
            // The address goes first, because a record that is too long leaves out the last ones.
            self.members.insert(0, address.clone());
        }
    }

    /// Marks the positions of all schedules as inexact, because the schedules may run, or may have
    /// run, beyond them.
    pub(super) fn put_positions_in_doubt(&mut self) {
        for position in &mut self.positions {
            position.is_exact = false;
        }
    }

    /// Returns whether an instance has declared the cluster dead without an operator.
    pub(super) fn is_automatic_mark(&self) -> bool {
        // An operator's mark has the same state, but a longer wait.
        matches!(self.state, State::Rescuing { .. }) && self.wait == Some(MARK_WAIT)
    }

    /// Returns what the record says about a cluster. `lineages` has the lineage of that cluster,
    /// followed by those of its predecessors.
    pub(super) fn relation(&self, lineages: &[Lineage]) -> RecordRelation {
        let (own, predecessors) = lineages.split_first().expect("a cluster has a lineage");
        // The first position is the record's own cluster, and any later one a predecessor.
        let position = self.lineages.iter().position(|lineage| lineage == own);
        match (position, self.state) {
            (_, State::Blank) => RecordRelation::Outdated,
            (Some(0), State::Founding | State::Running) => RecordRelation::Current,
            (Some(0), State::Rescuing { .. }) => RecordRelation::Rescuing,
            (Some(_), _) => RecordRelation::Replaced,
            // The record names no cluster, or one that this cluster has replaced.
            (None, _) if self.lineage().is_none_or(|other| predecessors.contains(&other)) => {
                RecordRelation::Outdated
            }
            (None, _) => RecordRelation::Unrelated,
        }
    }

    /// Formats the record. It leaves out the oldest lineages and applicants, and the last members
    /// and positions, if they would make the text too long.
    pub(crate) fn to_text(&self, cluster: &str) -> String {
        let (state, _) =
            STATES.iter().find(|(_, state)| *state == self.state).expect("all states are listed");
        let wait = match self.wait {
            Some(wait) => wait.as_secs().to_string(),
            None => ENDLESS.to_owned(),
        };
        let mut text = format!(
            "{HEADER}\ncluster {}\nstate {state}\nzxid {}\nwait {wait}\nrenewal {}\nnonce {}",
            escape(cluster),
            self.zxid,
            self.renewal,
            self.nonce
        );

        if let Some(active_at) = self.active_at {
            text.push_str(&format!("\nactive {}", active_at.as_millis()));
        }
        if self.commit != Commit::default() {
            text.push_str(&format!("\ncommit {} {}", self.commit.term, self.commit.index));
        }
        if let Some(Offer { id, winner }) = self.offer {
            let winner = winner.map_or(OPEN.to_owned(), |nonce| nonce.to_string());
            text.push_str(&format!("\noffer {id} {winner}"));
        }
        if let Some(wait) = self.idle {
            text.push_str(&format!("\nidle {}", wait.as_secs()));
            if let Some(id) = self.idle_voter {
                text.push_str(&format!(" {}", id.as_u64()));
            }
        }
        if let Some(ListedVoters { wait, ids }) = &self.listed {
            text.push_str(&format!("\nvoters {}", wait.as_secs()));
            for id in ids.iter().take(MEMBERS_MAX) {
                text.push_str(&format!(" {}", id.as_u64()));
            }
        }
        if let Some(Invitation { pause, nonces }) = &self.invitation {
            text.push_str(&format!("\ninvited {}", pause.as_secs()));
            for nonce in nonces.iter().take(MEMBERS_MAX) {
                text.push_str(&format!(" {nonce}"));
            }
        }
        text.push_str(&format!("\ngenerations {}\nlineages", self.generations));
        for lineage in self.lineages.iter().take(LINEAGES_MAX) {
            text.push_str(&format!(" {lineage}"));
        }

        text.push_str("\napplicants");
        // The newest applicants are kept, because the oldest have most likely gone.
        for nonce in &self.applicants[self.applicants.len().saturating_sub(MEMBERS_MAX)..] {
            text.push_str(&format!(" {nonce}"));
        }

        text.push_str("\nmembers");
        for address in self.members.iter().take(ADDRESSES_MAX) {
            // One bad address from a peer must not make the record unreadable for all.
            if is_listable(address) && text.len() + 1 + address.len() < BYTES_MAX {
                text.extend([" ", address]);
            }
        }

        append_positions(&mut text, &self.positions);
        text
    }

    /// Parses the record of `cluster`. Lines with unknown keys are ignored.
    pub(crate) fn parse(text: &str, cluster: &str) -> Result<Self, RecordError> {
        if text.len() >= BYTES_MAX {
            return Err(RecordError::TooLong(text.len()));
        }
        let mut lines = text.lines();
        let header = lines.next().unwrap_or_default();
        if header != HEADER {
            return Err(RecordError::Format(header.chars().take(QUOTED_MAX).collect()));
        }

        let fields = Fields(
            lines.map(|line| line.split_once(' ').unwrap_or((line, ""))).collect_small_map(),
        );
        let name = fields.one("cluster", Some)?;
        if name != escape(cluster) {
            return Err(RecordError::OtherCluster(name.chars().take(QUOTED_MAX).collect()));
        }
        let idle = fields.one("idle", parse_seconds_and_numbers).ok();
        let record = Self {
            state: fields.one("state", parse_state)?,
            lineages: fields.list("lineages", LINEAGES_MAX, Lineage::from_hex)?,
            generations: fields.one("generations", |word| word.parse().ok())?,
            zxid: fields.one("zxid", |word| word.parse().ok())?,
            wait: fields.one("wait", parse_wait)?,
            members: fields.list("members", ADDRESSES_MAX, |word| Some(word.to_owned()))?,
            applicants: fields.list("applicants", MEMBERS_MAX, |word| word.parse().ok())?,
            renewal: fields.one("renewal", |word| word.parse().ok())?,
            nonce: fields.one("nonce", |word| word.parse().ok())?,
            // Release 0.6 does not write this line, and a cluster can do without it.
            active_at: fields
                .one("active", |word| word.parse().ok())
                .ok()
                .map(Duration::from_millis),
            // An offer that cannot be parsed counts as deleted, and the leader makes a new one.
            offer: fields.one("offer", parse_offer).ok(),
            // Releases before 0.8 do not write this line.
            commit: fields.one("commit", parse_commit).unwrap_or_default(),
            // Without this line, all instances obey the longer wait, which is safe.
            listed: fields.one("voters", parse_listed).ok(),
            invitation: fields.one("invited", parse_invitation).ok(),
            idle: idle.as_ref().map(|(wait, _)| *wait),
            idle_voter: idle.and_then(|(_, numbers)| NodeId::new(*numbers.first()?)),
            // Positions that cannot be parsed are dropped. Their schedules then report the due
            // times between two clusters as unknown.
            positions: fields
                .list("schedules", StoredPosition::PLACES, parse_position)
                .unwrap_or_default(),
        };

        let needs_lineage = !matches!(record.state, State::Blank | State::Rescuing { .. });
        let lacks_lineage = needs_lineage && record.lineages.is_empty();
        if lacks_lineage || record.lineages.contains(&Lineage::NONE) {
            return Err(RecordError::Field("lineages"));
        }
        if record.zxid > ZXID_MAX {
            return Err(RecordError::Field("zxid"));
        }
        if !record.members.iter().all(|address| is_listable(address)) {
            return Err(RecordError::Field("members"));
        }
        Ok(record)
    }
}

/// The lines of a record, by their first words.
struct Fields<'a>(SmallMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    /// Parses the rest of the line that starts with `key` as one value.
    fn one<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Result<T, RecordError> {
        self.0.get(key).copied().and_then(parse).ok_or(RecordError::Field(key))
    }

    /// Parses each further word of the line that starts with `key`.
    fn list<T>(
        &self,
        key: &'static str,
        length_max: usize,
        parse: impl FnMut(&'a str) -> Option<T>,
    ) -> Result<Vec<T>, RecordError> {
        let items: Vec<T> = self.one(key, |line| line.split_whitespace().map(parse).collect())?;
        if items.len() > length_max {
            return Err(RecordError::Field(key));
        }
        Ok(items)
    }
}

fn parse_state(word: &str) -> Option<State> {
    STATES.iter().find(|(name, _)| *name == word).map(|(_, state)| *state)
}

/// Returns `Some(None)` for an endless wait, and `None` if the word is invalid.
fn parse_wait(word: &str) -> Option<Option<Duration>> {
    if word == ENDLESS {
        return Some(None);
    }
    let seconds: u32 = word.parse().ok()?;
    Some(Some(Duration::from_secs(seconds.into())))
}

fn parse_commit(line: &str) -> Option<Commit> {
    let (term, index) = line.split_once(' ')?;
    Some(Commit { term: term.parse().ok()?, index: index.parse().ok()? })
}

fn parse_offer(line: &str) -> Option<Offer> {
    let (id, winner) = line.split_once(' ')?;
    let winner = if winner == OPEN { None } else { Some(winner.parse().ok()?) };
    Some(Offer { id: id.parse().ok()?, winner })
}

fn parse_listed(line: &str) -> Option<ListedVoters> {
    let (wait, numbers) = parse_seconds_and_numbers(line)?;
    // As in `Record::recovery_wait`, a wait below the minimum is damaged, and unsafe to obey.
    if wait < RecoveryWait::MIN {
        return None;
    }
    let ids = numbers.into_iter().map(NodeId::new).collect::<Option<_>>()?;
    Some(ListedVoters { wait, ids })
}

fn parse_invitation(line: &str) -> Option<Invitation> {
    let (pause, nonces) = parse_seconds_and_numbers(line)?;
    // A damaged line must not stop the renewals for long.
    if pause > PAUSE_MAX { None } else { Some(Invitation { pause, nonces }) }
}

/// Appends the line `schedules`, with the positions that fit.
fn append_positions(text: &mut String, positions: &[StoredPosition]) {
    const KEY: &str = "\nschedules";
    let placed = positions.iter().take(StoredPosition::PLACES);
    let mut words: Vec<String> =
        placed.clone().map(|position| format_position(position, &position.body())).collect();
    let bytes: usize = words.iter().map(|word| 1 + word.len()).sum();
    // The ancestors must not cost any schedule its position.
    if text.len() + KEY.len() + bytes >= BYTES_MAX {
        words = placed.map(|position| format_position(position, &position.data)).collect();
    }

    // The line's key is written only with the first position that fits.
    let mut key = KEY;
    for word in words {
        if text.len() + key.len() + 1 + word.len() < BYTES_MAX {
            text.extend([key, " ", &word]);
            key = "";
        }
    }
}

/// Returns the key that identifies the schedule, and the `body` of its position, in Base64, after a
/// question mark unless the position is exact.
fn format_position(position: &StoredPosition, body: &[u8]) -> String {
    let mut word = String::from(if position.is_exact { "" } else { IN_DOUBT });
    let bytes = [&position.key.to_be_bytes()[..], body].concat();
    STANDARD_NO_PAD.encode_string(bytes, &mut word);
    word
}

fn parse_position(word: &str) -> Option<StoredPosition> {
    let in_doubt = word.strip_prefix(IN_DOUBT);
    let bytes = STANDARD_NO_PAD.decode(in_doubt.unwrap_or(word)).ok()?;
    let (key, body) = bytes.split_first_chunk()?;
    Some(StoredPosition::from_body(u64::from_be_bytes(*key), in_doubt.is_none(), body))
}

fn parse_seconds_and_numbers(line: &str) -> Option<(Duration, Vec<u64>)> {
    let mut words = line.split_whitespace();
    let seconds: u32 = words.next()?.parse().ok()?;
    let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    if numbers.len() > MEMBERS_MAX {
        return None;
    }
    Some((Duration::from_secs(seconds.into()), numbers))
}

/// Returns whether `address` is valid, and can be written as one word of a record.
fn is_listable(address: &str) -> bool {
    is_address(address) && address.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns the name of a cluster as one line of limited length.
fn escape(cluster: &str) -> String {
    cluster.escape_default().take(NAME_BYTES_MAX).collect()
}

/// The wait of an automatic mark, in which the survivors compare their data and a living leader can
/// cancel the recovery. The mark is written this long before the end of the record's own wait, so
/// it does not delay the recovery.
pub(super) const MARK_WAIT: Duration = Duration::from_secs(5);
/// The longest pause of an invitation.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
const HEADER: &str = "quorate-anchor 1";
const ENDLESS: &str = "endless";
const OPEN: &str = "open";
/// The prefix of a position that is not exact.
const IN_DOUBT: &str = "?";
const STATES: [(&str, State); 6] = [
    ("blank", State::Blank),
    ("founding", State::Founding),
    ("running", State::Running),
    ("rescuing", State::Rescuing { allows_empty: false }),
    ("rescuing-or-empty", State::Rescuing { allows_empty: true }),
    ("closed", State::Closed),
];
/// The limit on a record, which the trait `Anchor` promises to its implementations.
const BYTES_MAX: usize = 16 << 10;
/// The length at which the cluster's name is cut, so that it leaves room for the other lines.
const NAME_BYTES_MAX: usize = 1024;
/// The number of characters of a foreign record that an error quotes.
const QUOTED_MAX: usize = 64;
const LINEAGES_MAX: usize = 1 + Lineage::PREDECESSORS_MAX;
/// The number of addresses in a record. It leaves room for members that have restarted at new
/// addresses while there is no leader.
const ADDRESSES_MAX: usize = 2 * MEMBERS_MAX;
/// The highest valid zxid in a record: half of 2^62, the limit on the numbers that members
/// exchange. Each founding adds 2^40 to the zxid, so this lasts for two million foundings.
const ZXID_MAX: u64 = 1 << 61;

#[cfg(test)]
mod tests;
