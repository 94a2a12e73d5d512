//! The record in an anchor, and its text format (docs/design/anchor.md, "The record").

use std::time::Duration;

use thiserror::Error;

use crate::{
    collections::{CollectOrdered, SmallMap},
    config::{MEMBERS_MAX, RecoveryWait},
    consensus::{Commit, OfferId},
    id::{Lineage, NodeId},
    node::ListedVoters,
    tcp::is_address,
};

/// The contents of an anchor.
///
/// Invariant: `lineages` is not empty, unless the state is `Blank` or `Rescuing`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) state: State,
    /// The cluster that the record describes, followed by its predecessors, newest first.
    pub(crate) lineages: Vec<Lineage>,
    /// The number of leading entries of `lineages` whose data the cluster continues. It is reset
    /// to 1 before an empty tree serves, so that older data does not count in a rescue.
    pub(crate) generations: usize,
    /// The highest zxid that any writer of the record has known of.
    pub(crate) zxid: u64,
    /// The time for which the record must stay the same before an instance may found a cluster in
    /// its place. `None` is endless.
    pub(crate) wait: Option<Duration>,
    /// The voters that may begin a recovery before `wait` has passed.
    pub(crate) listed: Option<ListedVoters>,
    /// The addresses of the instances that have data.
    pub(crate) members: Vec<String>,
    /// The nonces of the processes that ask to join, oldest first.
    pub(crate) applicants: Vec<u64>,
    /// `None` if any process may add itself to `applicants`.
    pub(crate) invitation: Option<Invitation>,
    /// Changes with every write, except one that only adds an applicant or an address.
    pub(crate) renewal: u64,
    /// Changes with every write.
    pub(crate) nonce: u64,
    /// The time since the Unix epoch at which jobs could last run, in whole milliseconds.
    pub(crate) active_at: Option<Duration>,
    pub(crate) offer: Option<Offer>,
    /// The latest commit of the cluster that any writer of the record has known of.
    pub(crate) commit: Commit,
}

/// The permission for one of two voters to go on without the other (docs/design/tie-break.md).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Offer {
    pub(crate) id: OfferId,
    /// The boot nonce of the member that has claimed the offer, or `None` while it is open.
    pub(crate) winner: Option<u64>,
}

/// A pause of the renewals, in which only the invited processes may apply.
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
    /// The record was missing, and no cluster has replaced this one yet.
    Blank,
    /// An instance has won the right to found the cluster.
    Founding,
    /// The cluster has started, and its voters renew the record.
    Running,
    /// An operator has declared the cluster dead, or its leader has stopped renewing the record.
    Rescuing { allows_empty: bool },
    /// The last member has stopped in an orderly way.
    Closed,
}

/// What a record says about one particular cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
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
        }
    }

    /// Returns the cluster that the record describes.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.lineages.first().copied()
    }

    /// Returns the position of `lineage` among those whose data the cluster continues.
    pub(in crate::member) fn age_of_data(&self, lineage: Lineage) -> Option<usize> {
        self.lineages.iter().take(self.generations).position(|listed| *listed == lineage)
    }

    /// Returns whether a new cluster may take the place of the record after its wait.
    pub(super) fn is_vacant(&self) -> bool {
        match self.state {
            State::Blank | State::Rescuing { .. } | State::Closed => true,
            State::Founding | State::Running => false,
        }
    }

    /// Returns the wait of a founding or running cluster that may be replaced without an operator.
    pub(super) fn recovery_wait(&self) -> Option<Duration> {
        // No release writes a shorter wait, so the cluster would not stop within it.
        if self.is_vacant() { None } else { self.wait.filter(|wait| *wait >= RecoveryWait::MIN) }
    }

    /// Returns whether an instance has declared the cluster dead without an operator.
    pub(super) fn is_automatic_mark(&self) -> bool {
        matches!(self.state, State::Rescuing { .. }) && self.wait == Some(MARK_WAIT)
    }

    /// Returns what the record says about a cluster. `lineages` has the lineage of that cluster,
    /// followed by those of its predecessors.
    pub(super) fn relation(&self, lineages: &[Lineage]) -> Relation {
        let (own, predecessors) = lineages.split_first().expect("a cluster has a lineage");
        let position = self.lineages.iter().position(|lineage| lineage == own);
        match (position, self.state) {
            (_, State::Blank) => Relation::Outdated,
            (Some(0), State::Founding | State::Running) => Relation::Current,
            (Some(0), State::Rescuing { .. }) => Relation::Rescuing,
            (Some(_), _) => Relation::Replaced,
            (None, _) if self.lineage().is_none_or(|other| predecessors.contains(&other)) => {
                Relation::Outdated
            }
            (None, _) => Relation::Unrelated,
        }
    }

    /// Formats the record. It leaves out the oldest lineages and applicants, and the last members,
    /// if they would make the text too long.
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
    // No release writes a shorter wait, so the cluster would not stop within it.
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
/// cancel the recovery. It is the last part of the wait of the record that was marked.
pub(super) const MARK_WAIT: Duration = Duration::from_secs(5);
/// The longest pause of an invitation.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
const HEADER: &str = "quorate-anchor 1";
const ENDLESS: &str = "endless";
const OPEN: &str = "open";
const STATES: [(&str, State); 6] = [
    ("blank", State::Blank),
    ("founding", State::Founding),
    ("running", State::Running),
    ("rescuing", State::Rescuing { allows_empty: false }),
    ("rescuing-or-empty", State::Rescuing { allows_empty: true }),
    ("closed", State::Closed),
];
const BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 1024;
/// The number of characters of a foreign record that an error quotes.
const QUOTED_MAX: usize = 64;
const LINEAGES_MAX: usize = 1 + Lineage::PREDECESSORS_MAX;
/// The number of addresses in a record. It leaves room for members that have restarted at new
/// addresses while there is no leader.
const ADDRESSES_MAX: usize = 2 * MEMBERS_MAX;
/// The highest valid zxid in a record: half of the range, which lasts for two million foundings.
const ZXID_MAX: u64 = 1 << 61;

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "quorate-anchor 1\ncluster orders\nstate closed\nzxid 7\nwait 30\n\
        renewal 4\nnonce 5\ngenerations 1\nlineages 01010101010101010101010101010101\n\
        applicants 8 9\nmembers 10.0.0.1:7001 [::1]:2";

    fn lineages(bytes: &[u8]) -> Vec<Lineage> {
        bytes.iter().map(|byte| Lineage::from_bytes([*byte; 16])).collect()
    }

    #[test]
    fn the_format_is_stable_and_leaves_room_for_further_lines() {
        let record = Record {
            wait: Some(Duration::from_secs(30)),
            members: vec!["10.0.0.1:7001".into(), "[::1]:2".into()],
            applicants: vec![8, 9],
            renewal: 4,
            nonce: 5,
            ..Record::new(State::Closed, lineages(&[1]), 7)
        };
        assert_eq!(record.to_text("orders"), TEXT);
        assert_eq!(Record::parse(&format!("{TEXT}\nlater 1\n"), "orders"), Ok(record));
    }

    #[test]
    fn the_time_of_the_last_activity_is_optional() {
        let with = |word| TEXT.replace("nonce 5", &format!("nonce 5\nactive {word}"));
        let record = Record::parse(&with("1500"), "orders").unwrap();
        assert_eq!(record.active_at, Some(Duration::from_millis(1_500)));
        assert_eq!(record.to_text("orders"), with("1500"));
        assert_eq!(Record::parse(&with("soon"), "orders").unwrap().to_text("orders"), TEXT);
    }

    #[test]
    fn the_last_commit_is_optional() {
        let with = |words| TEXT.replace("nonce 5", &format!("nonce 5\ncommit {words}"));
        let record = Record::parse(&with("3 12"), "orders").unwrap();
        assert_eq!(record.commit, Commit { term: 3, index: 12 });
        assert_eq!(record.to_text("orders"), with("3 12"));
        assert_eq!(Record::parse(&with("3"), "orders").unwrap().to_text("orders"), TEXT);
    }

    #[test]
    fn an_offer_is_open_or_has_a_winner_and_a_damaged_one_counts_as_deleted() {
        let with = |words| TEXT.replace("nonce 5", &format!("nonce 5\noffer {words}"));
        for (words, winner) in [("3 open", None), ("3 0", Some(0)), ("3 12", Some(12))] {
            let record = Record::parse(&with(words), "orders").unwrap();
            assert_eq!(record.offer, Some(Offer { id: OfferId::new(3).unwrap(), winner }));
            assert_eq!(record.to_text("orders"), with(words));
        }
        for words in ["", "3", "3 ", "0 open", "3 opened", "3 12 open", "x open"] {
            assert_eq!(Record::parse(&with(words), "orders").unwrap().offer, None, "{words:?}");
        }
    }

    #[test]
    fn the_voters_and_the_invitation_are_optional_and_damaged_ones_count_as_missing() {
        let with = |line: &str| TEXT.replace("nonce 5", &format!("nonce 5\n{line}"));
        let text = with("voters 20 1 2\ninvited 60 7");
        let record = Record::parse(&text, "orders").unwrap();
        let ids = [1, 2].map(|id| NodeId::new(id).unwrap()).into();
        assert_eq!(record.listed, Some(ListedVoters { wait: RecoveryWait::MIN, ids }));
        assert_eq!(record.invitation, Some(Invitation { pause: PAUSE_MAX, nonces: vec![7] }));
        assert_eq!(record.to_text("orders"), text);

        let rewritten = |line| Record::parse(&with(line), "orders").unwrap().to_text("orders");
        let longest = format!("invited 0{}", " 7".repeat(MEMBERS_MAX));
        for line in ["invited 0", &longest] {
            assert_eq!(rewritten(line), with(line));
        }
        let too_long = format!("{longest} 7");
        for line in ["voters", "voters 19 1", "voters 20 0", "voters 20 x", "invited 61", &too_long]
        {
            assert_eq!(rewritten(line), TEXT, "{line}");
        }
    }

    #[test]
    fn foreign_and_damaged_records_are_refused() {
        let one = "01010101010101010101010101010101";
        for (old, new, error) in [
            ("anchor 1", "anchor 2", RecordError::Format("quorate-anchor 2".into())),
            ("orders", "bills", RecordError::OtherCluster("bills".into())),
            ("closed", "open", RecordError::Field("state")),
            ("zxid 7", "zxid 9223372036854775807", RecordError::Field("zxid")),
            ("wait 30", "wait 99999999999", RecordError::Field("wait")),
            (one, "", RecordError::Field("lineages")),
            (one, &"0".repeat(32), RecordError::Field("lineages")),
            ("8 9", &"8 ".repeat(65), RecordError::Field("applicants")),
            ("[::1]:2", "nowhere", RecordError::Field("members")),
            ("[::1]:2", "\u{1b}:2", RecordError::Field("members")),
            ("[::1]:2", "\u{e9}:2", RecordError::Field("members")),
            (TEXT, &" ".repeat(BYTES_MAX), RecordError::TooLong(BYTES_MAX)),
        ] {
            assert_eq!(Record::parse(&TEXT.replace(old, new), "orders"), Err(error));
        }
    }

    #[test]
    fn any_record_is_written_so_that_it_can_be_read() {
        let cluster = "a\nstate closed".repeat(999);
        let mut record = Record::new(State::Running, lineages(&[1; 99]), 7);
        record.applicants = (0..99).collect();
        record.members = vec![format!("{}:1", "a".repeat(250)); 99];
        record.members.insert(0, "a b\n:1".into());
        let parsed = Record::parse(&record.to_text(&cluster), &cluster).unwrap();
        assert_eq!(parsed.state, State::Running);
        assert_eq!(parsed.applicants, Vec::from_iter(35..99));
        assert!(parsed.members.len() > 40);

        // The last address that is tried ends just below, at and just above the limit of the size.
        record.members = parsed.members;
        let room = BYTES_MAX - record.to_text(&cluster).len();
        let last = record.members.pop().unwrap();
        for extra in room - 1..=room + 1 {
            let mut full = record.clone();
            full.members.push(format!("{}{last}", "a".repeat(extra)));
            assert!(Record::parse(&full.to_text(&cluster), &cluster).is_ok(), "{extra}");
        }
    }

    #[test]
    fn a_cluster_is_replaced_only_by_a_record_that_names_it() {
        use Relation::*;
        let rescuing = State::Rescuing { allows_empty: false };
        for (listed, expected) in [
            (&[2, 1][..], [Current, Current, Rescuing, Replaced]),
            (&[3, 2, 1], [Replaced; 4]),
            (&[1], [Outdated; 4]),
            (&[3, 1], [Unrelated; 4]),
        ] {
            let relation =
                |state| Record::new(state, lineages(listed), 0).relation(&lineages(&[2, 1]));
            let states = [State::Founding, State::Running, rescuing, State::Closed];
            assert_eq!(states.map(relation), expected, "{listed:?}");
            assert_eq!(relation(State::Blank), Outdated);
        }
    }
}
