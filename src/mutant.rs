//! Mistakes made on purpose, to see that the simulator finds them.
//!
//! Each breaks one promise, in one line, at the very place where it is kept. They exist only under
//! `--cfg quorate_mutants`, one at a time and chosen at run time; otherwise
//! `Mutant::active` is a constant, and the optimizer leaves nothing of them.
//! CONTRIBUTING.md says how to add one.

#[cfg(quorate_mutants)]
use std::sync::atomic::{AtomicUsize, Ordering};

macro_rules! mutants {
    ($($mutant:ident, $name:literal, $source:literal, $breaks:literal;)*) => {
        /// A mistake.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutant {
            $(#[doc = $breaks] $mutant,)*
        }

        impl Mutant {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$mutant),*];

            /// What it is called on a command line.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutant => $name,)* }
            }

            /// The page of docs/design with the rule that it breaks, or where else that is made.
            pub const fn source(self) -> &'static str {
                match self { $(Self::$mutant => $source,)* }
            }

            /// What it does wrong.
            pub const fn breaks(self) -> &'static str {
                match self { $(Self::$mutant => $breaks,)* }
            }
        }
    };
}

mutants! {
    // The disk.
    AckBeforeSync, "ack-before-sync", "run-loop", "entries are acknowledged before their fsync";
    TermForgotten, "term-forgotten", "run-loop", "term and vote are never written";
    VoteForgotten, "vote-forgotten", "run-loop", "the vote is not written, only its term";
    VoteBeforeSync, "vote-before-sync", "run-loop", "a vote leaves before its fsync";
    DiskErrorForgiven, "disk-error-forgiven", "storage", "after a failed fsync the log goes on";
    DirectoryNotSynced, "directory-not-synced", "storage", "the manifest's new name is not synced";
    TailCutTooFar, "tail-cut-too-far", "storage", "with a torn batch goes the entry before it";
    HardStateNotCarried, "hard-state-not-carried", "storage", "a new segment omits the hard state";
    SnapshotNotSynced, "snapshot-not-synced", "storage", "a snapshot counts before its fsync";
    InstallNoBarrier, "install-no-barrier", "storage", "inputs are taken while an install is out";
    // Consensus.
    TermZeroTaken, "term-zero-taken", "raft", "a message of term 0 reaches raft";
    AnyLogElected, "any-log-elected", "Raft 5.4.1", "votes go to candidates whose log is behind";
    TailCommitted, "tail-committed", "Raft 5.3", "a heartbeat commits whatever the follower has";
    WipedAccepted, "wiped-accepted", "identity", "another store under a known member is taken";
    RolledBackAccepted, "rolled-back-accepted", "identity", "an older image of a store is taken";
    FounderHurries, "founder-hurries", "identity", "a founder votes before all have pinned all";
    // The members.
    PromotesFirst, "promotes-first", "membership", "a replacement is promoted beside a dead voter";
    KeepsVote, "keeps-vote", "membership", "an instance keeps a founder address that it has lost";
    SkipsListening, "skips-listening", "membership", "empty founders bootstrap without listening";
    RescuesTwice, "rescues-twice", "membership", "a rescue ignores an earlier one";
    RescuesEarly, "rescues-early", "membership", "a rescue does not wait for leases to expire";
    RepairsUnasked, "repairs-unasked", "membership", "a damaged store is replaced without a quorum";
    FoundsEarly, "founds-early", "membership", "a founder that is silent counts as an empty one";
    FoundsAgain, "founds-again", "membership", "who belonged to a cluster may found another one";
    MajorityUnchecked, "majority-unchecked", "membership", "a change may leave no majority";
    LaggingCounted, "lagging-counted", "membership", "voters that lag count for that majority";
    RestoredServesAlone, "restored-serves-alone", "membership", "a restored store awaits no voters";
    // The state machine.
    EntryAppliedTwice, "entry-applied-twice", "run-loop", "the entry after a snapshot counts twice";
    OwnClock, "own-clock", "sessions", "deadlines pass by the clock of each member";
    OwnWallClock, "own-wall-clock", "tree", "nodes get the time of the member that applies";
    AnyDigestBelieved, "any-digest-believed", "divergence", "a digest needs no majority to count";
    DigestNotCompared, "digest-not-compared", "divergence", "nobody compares states";
    RepliesNotRestored, "replies-not-restored", "storage", "a snapshot loses the kept replies";
    DeadlinesNotRestored, "deadlines-not-restored", "storage", "a snapshot loses the deadlines";
    VersionIgnored, "version-ignored", "tree", "compare-and-set does not compare";
    GuardIgnored, "guard-ignored", "tree", "a transaction's guards always hold";
    RefusedStays, "refused-stays", "tree", "of a refused transaction a part stays done";
    RightsOnlyAlone, "rights-only-alone", "access", "in a transaction nobody asks for rights";
    QuotaIgnored, "quota-ignored", "access", "a hard quota refuses nothing";
    TreeStaysOwned, "tree-stays-owned", "sessions", "what goes with its subtree keeps its owner";
    RewriteForgotten, "rewrite-forgotten", "sessions", "a write does not prolong a time to live";
    TokenReused, "token-reused", "sessions", "a new node has the czxid of its parent";
    PutKeepsContainer, "put-keeps-container", "tree", "a put leaves a container a container";
    // Sessions and commands.
    GapTaken, "gap-taken", "sessions", "a command is applied before those that it follows";
    RepeatApplied, "repeat-applied", "sessions", "a command that was applied is applied again";
    RepliesDropped, "replies-dropped", "sessions", "only the newest reply of a session is kept";
    MovedGoesOn, "moved-goes-on", "sessions", "an attachment that is over goes on writing";
    EpochTakenAgain, "epoch-taken-again", "sessions", "an attach need not have a greater epoch";
    PlainInstalledAgain, "plain-installed-again", "requests", "after an install all is sent again";
    LaterTaken, "later-taken", "sessions", "after a local refusal later commands are taken";
    EndedNotDone, "ended-not-done", "requests", "what waits when its session ends is not done";
    SecretIgnored, "secret-ignored", "sessions", "a repeated opening opens another session";
    PlainSentAgain, "plain-sent-again", "requests", "a new leader gets plain commands once more";
    PlainNotRepeated, "plain-not-repeated", "requests", "a plain command that is lost stays lost";
    FrameTakenAgain, "frame-taken-again", "requests", "a frame of commands is taken twice";
    // Time and leases.
    NewestAcknowledged, "newest-acknowledged", "sessions", "any renewal acknowledges the newest";
    PromiseFromArrival, "promise-from-arrival", "sessions", "a promise counts from its answer on";
    NoSpareTick, "no-spare-tick", "sessions", "deadlines have no tick to spare";
    TicksCarriedTwice, "ticks-carried-twice", "sessions", "entries carry ticks that others carried";
    ExpiryUnchecked, "expiry-unchecked", "sessions", "an expiry is not checked again at apply";
    OwnedStays, "owned-stays", "sessions", "a session that ends leaves its ephemeral nodes";
    NoClockEntries, "no-clock-entries", "sessions", "an idle cluster lets no time pass";
    // Reads and watches.
    ReadUnconfirmed, "read-unconfirmed", "requests", "a leader asks nobody whether it still leads";
    OwnWriteUnread, "own-write-unread", "requests", "a session reads before its own writes";
    ReadBeforeApplied, "read-before-applied", "requests", "a read does not wait for its index";
    SeenIgnored, "seen-ignored", "requests", "a read does not wait for what its caller has seen";
    ReadJoinsRound, "read-joins-round", "requests", "a read joins a round that has left";
    ContextReused, "context-reused", "requests", "all read rounds have one context";
    WatchGap, "watch-gap", "watches", "a watch resumes from before the history";
    WatchFallsSilent, "watch-falls-silent", "watches", "a watch with new credit does not read on";
    WatchStartsLate, "watch-starts-late", "watches", "a watch skips what is older than itself";
    EventTwice, "event-twice", "watches", "a watch that reads on tells its last event again";
    EventsLate, "events-late", "watches", "a watch tells at the next tick, after the reply";
    MarkTooEarly, "mark-too-early", "watches", "a watch that lags says that it has told of all";
    RightsOfToday, "rights-of-today", "watches", "an event asks only for today's rights";
    WatchHurries, "watch-hurries", "watches", "a watch does not wait for where it goes on";
    TransferNotResumed, "transfer-not-resumed", "snapshots", "a chunk that is lost stays lost";
    RestoreRepeatsTokens, "restore-repeats-tokens", "snapshots", "a restore ignores the wall clock";
    // Clients outside the cluster.
    SecretKept, "secret-kept", "remote", "a repeated opening has the secret of the last attempt";
    LimitsFirst, "limits-first", "remote", "a full disk refuses what was answered elsewhere";
    NeverLeaves, "never-leaves", "remote", "a client stays with a member that is cut off";
    CountsFromAnswer, "counts-from-answer", "remote", "a client's lease counts from the answer on";
    WatchedFromNow, "watched-from-now", "remote", "the next member begins a watch anew";
    TakenBack, "taken-back", "remote", "a session that went to somebody else is taken back";
    ClosesFirst, "closes-first", "remote", "a close does not wait for earlier answers";
    AnsweredBeforeWatch, "answered-before-watch", "remote", "the next member answers, then tells";
    // Recipes.
    OrderOfNames, "order-of-names", "recipes", "contenders queue by name, not by number";
    HeldPastLease, "held-past-lease", "recipes", "a holder does not look at its clock";
    // Services.
    WritesOvertake, "writes-overtake", "service", "writes that are queued together are reversed";
    FollowsEmptyTree, "follows-empty-tree", "service", "a follower does not wait for the tree";
    ClosesUnderJob, "closes-under-job", "service", "a service closes its session while jobs run";
}

impl Mutant {
    /// Whether it is the one that was chosen.
    #[cfg(not(quorate_mutants))]
    pub(crate) const fn active(self) -> bool {
        false
    }

    /// Whether it is the one that was chosen.
    #[cfg(quorate_mutants)]
    pub(crate) fn active(self) -> bool {
        CHOSEN.load(Ordering::Relaxed) == self as usize + 1
    }

    /// From now on the whole process makes this mistake, or none.
    #[cfg(quorate_mutants)]
    pub fn choose(mutant: Option<Self>) {
        CHOSEN.store(mutant.map_or(0, |it| it as usize + 1), Ordering::Relaxed);
    }
}

/// 0, or one more than the mutant's place.
#[cfg(quorate_mutants)]
static CHOSEN: AtomicUsize = AtomicUsize::new(0);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_has_a_name_of_its_own_and_says_what_it_breaks() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|it| it.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        let texts: BTreeSet<&str> = Mutant::ALL.iter().map(|it| it.breaks()).collect();
        assert_eq!(texts.len(), Mutant::ALL.len());
        for mutant in Mutant::ALL {
            let lower = |c: char| c.is_ascii_lowercase() || c == '-';
            assert!(!mutant.name().is_empty() && mutant.name().chars().all(lower), "{mutant:?}");
            assert!(!mutant.source().is_empty() && mutant.breaks().len() > 10, "{mutant:?}");
            assert!(!mutant.active(), "nobody has chosen {mutant:?}");
        }
        let pages = "identity membership raft requests run-loop sessions snapshots storage watches";
        for page in pages.split(' ') {
            assert!(Mutant::ALL.iter().any(|it| it.source() == page), "{page} is never broken");
        }
    }
}
