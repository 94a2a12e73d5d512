//! Deliberate bugs, used to check that the simulator detects them.
//!
//! Each mutant violates one guarantee, in one line of the code that enforces it. Mutants exist only
//! under `--cfg quorate_mutants`, where one at a time is selected at run time. In other builds
//! `Mutant::active` is a constant, and the optimizer removes them. CONTRIBUTING.md explains how to
//! add one.

#[cfg(quorate_mutants)]
use std::sync::{
    LazyLock,
    atomic::{AtomicUsize, Ordering},
};

macro_rules! mutants {
    ($($mutant:ident, $name:literal, $source:literal, $breaks:literal;)*) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutant {
            $(#[doc = $breaks] $mutant,)*
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &'static [Self] = &[$(Self::$mutant),*];

            /// Returns the name used on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutant => $name,)* }
            }

            /// Returns the page of docs/design, or the other source, that states the violated rule.
            pub const fn source(self) -> &'static str {
                match self { $(Self::$mutant => $source,)* }
            }

            /// Returns a description of the bug.
            pub const fn breaks(self) -> &'static str {
                match self { $(Self::$mutant => $breaks,)* }
            }
        }
    };
}

// The columns are the variant, its name on the command line, the source that states the violated
// rule, and a description of the bug. A source is usually a page of docs/design, which also defines
// the words of its descriptions. For "bootstrap", start at "The bootstrap check" in identity.md.
//
// A *plain* command is one outside a session. To *pin* a store is to record it durably as that of a
// peer. An anchor's record is *idle* while its last voter is stopping. A *promise* in "outage"
// is a voter's assurance that it will not begin a recovery for a while. An *offer* is the entry in
// the record that one of two voters may claim in a tie-break, and the *partner* is the other voter.
//
// "In the order of their rules" means the order in which the source states those rules.
mutants! {
    // Storage.
    AckBeforeSync, "ack-before-sync", "run-loop", "entries are acknowledged before their fsync";
    TermForgotten, "term-forgotten", "run-loop", "term and vote are never written";
    VoteForgotten, "vote-forgotten", "run-loop", "the term is written without the vote";
    VoteBeforeSync, "vote-before-sync", "run-loop", "a vote is sent before its fsync";
    CutTailWaits, "cut-tail-waits", "storage", "a member waits for entries that it has lost";
    DiskErrorForgiven, "disk-error-forgiven", "storage", "a failed fsync is ignored";
    DirectoryNotSynced, "directory-not-synced", "storage", "a manifest rename is not synced";
    TailCutTooFar, "tail-cut-too-far", "storage", "torn-write recovery drops a valid entry";
    HardStateNotCarried, "hard-state-not-carried", "storage", "a new segment omits the hard state";
    SnapshotNotSynced, "snapshot-not-synced", "storage", "a snapshot is used before fsync";
    InstallNoBarrier, "install-no-barrier", "storage", "input is processed during an install";
    // Consensus.
    TermZeroTaken, "term-zero-taken", "raft", "a message of term 0 reaches raft";
    AnyLogElected, "any-log-elected", "Raft 5.4.1", "votes go to candidates whose log is behind";
    TailCommitted, "tail-committed", "Raft 5.3", "a heartbeat commits the whole follower log";
    SplitsVotes, "splits-votes", "elections", "voters whose pre-votes cross all become candidates";
    SkipsLateHeartbeat, "skips-late-heartbeat", "elections", "a late tick sends no heartbeat";
    CountsOneTick, "counts-one-tick", "sessions", "a slow turn counts as one tick against leases";
    WipedAccepted, "wiped-accepted", "identity", "a known id with another store is accepted";
    RolledBackAccepted, "rolled-back-accepted", "identity", "a rolled-back store is accepted";
    FounderHurries, "founder-hurries", "identity", "a founder votes before stores are pinned";
    // The bootstrap check.
    AsksOneAddress, "asks-one-address", "bootstrap", "only the first address of a name is asked";
    AsksOnlyFounders, "asks-only-founders", "bootstrap", "configured members are not asked";
    ForgetsCluster, "forgets-cluster", "bootstrap", "a restart forgets that a cluster exists";
    SkipsSlowSeed, "skips-slow-seed", "bootstrap", "a bootstrap does not await a first result";
    SharedNameFounds, "shared-name-founds", "bootstrap", "a founder may be several processes";
    OtherFoundersIgnored, "other-founders-ignored", "bootstrap", "lists of founders may differ";
    SkipsListening, "skips-listening", "bootstrap", "empty founders bootstrap without listening";
    SearchesRarely, "searches-rarely", "bootstrap", "a leader probes too rarely for a new founder";
    FoundsUnasked, "founds-unasked", "bootstrap", "empty founders need no request";
    CopyStarts, "copy-starts", "bootstrap", "a copy of a store starts beside its original";
    CopyReplacesMember, "copy-replaces-member", "bootstrap", "any later boot replaces a member";
    CopyRedirects, "copy-redirects", "bootstrap", "members dial a copy in place of its original";
    JoinsAnyCaller, "joins-any-caller", "bootstrap", "an empty process joins whoever calls it";
    ServerJoinsAnyCaller, "server-joins-any-caller", "bootstrap", "a server heals into a neighbor";
    RemovesNeighbor, "removes-neighbor", "bootstrap", "a removal is sent to another cluster";
    TrustsPredecessor, "trusts-predecessor", "bootstrap", "an old minority stops a restored member";
    ReadyBeforeVote, "ready-before-vote", "bootstrap", "a replacement is ready before it votes";
    LateCopyBelieved, "late-copy-believed", "bootstrap", "old frames show that an old id is alive";
    // Membership.
    HalfMayStop, "half-may-stop", "membership", "a voter may stop if half of the voters remain";
    PromotesFirst, "promotes-first", "membership", "a replacement is promoted beside a dead voter";
    KeepsVote, "keeps-vote", "membership", "an instance keeps a founder address that it has lost";
    FollowsOwnList, "follows-own-list", "membership", "a leader prefers its builder's founders";
    AcceptsAnyVoters, "accepts-any-voters", "membership", "a list of voters is accepted unchecked";
    RestoreKeepsVoters, "restore-keeps-voters", "membership", "a backup brings its list of voters";
    RescuesTwice, "rescues-twice", "membership", "a rescue ignores an earlier one";
    RescuesEarly, "rescues-early", "membership", "a rescue does not wait for leases to expire";
    RepairsUnasked, "repairs-unasked", "membership", "a store is repaired without a quorum";
    FoundsAgain, "founds-again", "membership", "a former member may bootstrap a new cluster";
    MajorityUnchecked, "majority-unchecked", "membership", "a change may lose the quorum";
    LaggingCounted, "lagging-counted", "membership", "lagging voters count towards a quorum";
    RestoredServesAlone, "restored-serves-alone", "membership", "a restored store awaits no voters";
    SoleFounderServesOn, "sole-founder-serves-on", "identity", "a founder serves a second cluster";
    ServerVotesTwice, "server-votes-twice", "identity", "a server votes under two ids";
    // The state machine.
    EntryAppliedTwice, "entry-applied-twice", "run-loop", "the post-snapshot entry is reapplied";
    OwnClock, "own-clock", "sessions", "deadlines use each member's local clock";
    OwnWallClock, "own-wall-clock", "tree", "znode timestamps use each member's local clock";
    AnyDigestBelieved, "any-digest-believed", "divergence", "a digest wins without a majority";
    DigestNotCompared, "digest-not-compared", "divergence", "states are never compared";
    RepliesNotRestored, "replies-not-restored", "storage", "a snapshot loses cached replies";
    ShortensDeadline, "shortens-deadline", "sessions", "a shorter TTL takes back a promise";
    DeadlinesNotRestored, "deadlines-not-restored", "storage", "a snapshot loses the deadlines";
    VersionIgnored, "version-ignored", "tree", "compare-and-set ignores the version";
    GuardIgnored, "guard-ignored", "tree", "a transaction's guards always pass";
    RefusedStays, "refused-stays", "tree", "a failed transaction is partially applied";
    RightsOnlyAlone, "rights-only-alone", "access", "multi-op transactions skip ACL checks";
    QuotaIgnored, "quota-ignored", "access", "hard quotas are not enforced";
    TreeStaysOwned, "tree-stays-owned", "sessions", "subtree deletion leaves stale ownership";
    RewriteForgotten, "rewrite-forgotten", "sessions", "a write does not extend a TTL";
    TokenReused, "token-reused", "sessions", "a new znode has the czxid of its parent";
    PutKeepsContainer, "put-keeps-container", "tree", "a put leaves a container a container";
    // Sessions and commands.
    GapTaken, "gap-taken", "sessions", "a command is applied out of sequence";
    RepeatApplied, "repeat-applied", "sessions", "a duplicate command is applied again";
    RepliesDropped, "replies-dropped", "sessions", "a session caches only its newest reply";
    MovedGoesOn, "moved-goes-on", "sessions", "a superseded attachment can still write";
    EpochTakenAgain, "epoch-taken-again", "sessions", "an attach accepts a stale epoch";
    PlainInstalledAgain, "plain-installed-again", "requests", "an install resends all commands";
    LaterTaken, "later-taken", "sessions", "commands after a rejected one are accepted";
    EndedNotDone, "ended-not-done", "requests", "unknown outcomes fail when a session ends";
    SecretIgnored, "secret-ignored", "sessions", "a retried open creates a second session";
    PlainSentAgain, "plain-sent-again", "requests", "a new leader gets plain commands again";
    PlainNotRepeated, "plain-not-repeated", "requests", "a lost plain command is not resent";
    FrameTakenAgain, "frame-taken-again", "requests", "a duplicate frame is accepted";
    // Time and leases.
    NewestAcknowledged, "newest-acknowledged", "sessions", "a renewal acks later keep-alives";
    PromiseFromArrival, "promise-from-arrival", "sessions", "a TTL counts from the response";
    NoSpareTick, "no-spare-tick", "sessions", "deadlines lack the one-tick safety margin";
    TicksCarriedTwice, "ticks-carried-twice", "sessions", "ticks are proposed more than once";
    ExpiryUnchecked, "expiry-unchecked", "sessions", "an expiry is not checked again at apply";
    OwnedStays, "owned-stays", "sessions", "ephemeral znodes outlive their session";
    NoClockEntries, "no-clock-entries", "sessions", "the clock of an idle cluster stops";
    DropsKeepAlive, "drops-keep-alive", "sessions", "a refused or lost keep-alive is not retried";
    ExtendsRemovedClaim, "extends-removed-claim", "claims", "a renewal extends a removed claim";
    // Reads and watches.
    ReadUnconfirmed, "read-unconfirmed", "requests", "a read skips the leader's quorum check";
    OwnWriteUnread, "own-write-unread", "requests", "a read overtakes its session's writes";
    ReadBeforeApplied, "read-before-applied", "requests", "a read does not wait for its index";
    SeenIgnored, "seen-ignored", "requests", "a read does not wait for its minimum zxid";
    ReadJoinsRound, "read-joins-round", "requests", "a read joins a round already in flight";
    AbandonsReadRound, "abandons-read-round", "requests", "a late read index is discarded";
    ReadyWhileBehind, "ready-while-behind", "requests", "a member is ready however far it lags";
    ContextReused, "context-reused", "requests", "all read rounds share one context";
    WatchGap, "watch-gap", "watches", "a resumed watch skips compacted history";
    WatchFallsSilent, "watch-falls-silent", "watches", "new credit does not resume a watch";
    WatchStartsLate, "watch-starts-late", "watches", "a new watch skips past events";
    EventTwice, "event-twice", "watches", "a resumed watch repeats its last event";
    EventsLate, "events-late", "watches", "events are delivered after the reply";
    MarkTooEarly, "mark-too-early", "watches", "a lagging watch reports full progress";
    RightsOfToday, "rights-of-today", "watches", "events check only the current ACL";
    WatchHurries, "watch-hurries", "watches", "a watch does not wait for its start zxid";
    MoveResetsVersion, "move-resets-version", "tree", "a change of lease resets the version";
    ScanSeesWrites, "scan-sees-writes", "watches", "each page of a scan reads the latest tree";
    TransferNotResumed, "transfer-not-resumed", "snapshots", "a lost chunk is never retried";
    RestoreRepeatsTokens, "restore-repeats-tokens", "snapshots", "a restore ignores the wall clock";
    // Remote clients.
    SecretKept, "secret-kept", "remote", "a retried open reuses the previous secret";
    LimitsFirst, "limits-first", "remote", "a full disk rejects an already applied write";
    NeverLeaves, "never-leaves", "remote", "a client stays with a partitioned member";
    CountsFromAnswer, "counts-from-answer", "remote", "a client's TTL counts from the response";
    WatchedFromNow, "watched-from-now", "remote", "a watch loses its position on failover";
    TakenBack, "taken-back", "remote", "a client reclaims a session that has moved";
    ClosesFirst, "closes-first", "remote", "a close does not wait for earlier responses";
    AnsweredBeforeWatch, "answered-before-watch", "remote", "failover puts replies before events";
    LoadOutlastsHistory, "load-outlasts-history", "remote", "a load's events wait in the history";
    BehindUnreported, "behind-unreported", "remote", "a follower that reloads seems up to date";
    DialsOneByOne, "dials-one-by-one", "remote", "a client dials a stale list, one at a time";
    PaceStaysLow, "pace-stays-low", "remote", "a session's pace does not grow after a refusal";
    ReusesTokens, "reuses-tokens", "remote", "a restarted member gives workers the same tokens";
    // Flow control.
    TurnsUnbounded, "turns-unbounded", "flow-control", "a turn does all the work that is waiting";
    ConfirmationWaits, "confirmation-waits", "flow-control", "a confirmation queues behind events";
    FlowsInOneLine, "flows-in-one-line", "flow-control", "requests wait in the order of arrival";
    LinkSendsAll, "link-sends-all", "flow-control", "a remote client has no window for requests";
    LeavesSlowMember, "leaves-slow-member", "flow-control", "writes go at the pace of a quorum";
    AwaitsSlowMember, "awaits-slow-member", "flow-control", "a backlog waits for a member for ever";
    QueuesIgnoreTtl, "queues-ignore-ttl", "flow-control", "windows are as long with a short TTL";
    // ZooKeeper clients.
    ReplacedConnectionWrites, "replaced-connection-writes", "zookeeper", "a stale resume is served";
    // Recipes.
    OrderOfNames, "order-of-names", "recipes", "contenders queue by name, not by number";
    HeldPastLease, "held-past-lease", "recipes", "a holder ignores its lease deadline";
    CallHeldPastLease, "call-held-past-lease", "run-loop", "a node's lock ignores its deadline";
    CallOvertakes, "call-overtakes", "run-loop", "a node's write overtakes an earlier read";
    WriterJoinsReaders, "writer-joins-readers", "recipes", "a writer does not wait for readers";
    ExtraPermit, "extra-permit", "recipes", "a semaphore grants one permit more than its limit";
    OnePermitAtATime, "one-permit-at-a-time", "recipes", "a semaphore serves its waiters serially";
    BarrierOpensEarly, "barrier-opens-early", "recipes", "a barrier opens for one participant less";
    MovesUnderJob, "moves-under-job", "recipes", "a partition is released when its notice begins";
    UpdateUnguarded, "update-unguarded", "recipes", "an update ignores a concurrent write";
    AbsenceUnchecked, "absence-unchecked", "recipes", "a transaction ignores a znode's creation";
    ListUnchecked, "list-unchecked", "recipes", "a transaction ignores a new child";
    ReadsLatest, "reads-latest", "recipes", "each read of a transaction sees the latest tree";
    BlocksOverlap, "blocks-overlap", "recipes", "a block of ids includes the first id of the next";
    RecordsAfterRun, "records-after-run", "recipes", "an at-most-once run is recorded afterwards";
    RepeatsAfterRestore, "repeats-after-restore", "recipes", "a schedule trusts a restored record";
    TimeoutBreaksLease, "timeout-breaks-lease", "recipes", "the run after a timeout starts at once";
    EvictsAtOnce, "evicts-at-once", "recipes", "an eviction does not wait for the lease";
    RepeatsRequest, "repeats-request", "recipes", "a requested run stays requested";
    RecordsBeforeRun, "records-before-run", "recipes", "an at-least-once run is recorded first";
    DropsOutcome, "drops-outcome", "schedules", "a time that is missed gets no outcome";
    RunsShareTerm, "runs-share-term", "recipes", "all scheduled runs of a leader share one term";
    TrustsRestarts, "trusts-restarts", "recipes", "a crashed instance gets its share again at once";
    // Services.
    ForgetsInterruption, "forgets-interruption", "service", "a job that gave up counts as complete";
    KeepsWorkUnfit, "keeps-work-unfit", "service", "an instance that cannot write keeps its work";
    DeletionUnfenced, "deletion-unfenced", "service", "the deletions of a term have no fence";
    WritesOvertake, "writes-overtake", "service", "writes that are queued together are reversed";
    FollowsEmptyTree, "follows-empty-tree", "service", "a followed value starts from a stale tree";
    CutsJobsOff, "cuts-jobs-off", "service", "a shutdown gives the job of a lock no time";
    ClosesUnderJob, "closes-under-job", "service", "a service closes its session while jobs run";
    ReleasesGuard, "releases-guard", "service", "a shutdown releases a lock whose guard is kept";
    // Anchors, in the order of their rules.
    DeadVoterStays, "dead-voter-stays", "anchor", "no learner takes the vote of a dead instance";
    JoinsCopiedRecord, "joins-copied-record", "anchor", "any cluster in the record is joined";
    IgnoresSuccessor, "ignores-successor", "anchor", "a cluster that was replaced keeps running";
    ResumesUnasked, "resumes-unasked", "anchor", "a restart revives a cluster that was rescued";
    TrustsAnyLeader, "trusts-any-leader", "anchor", "a leader that wakes up vouches for a restart";
    ResumesBesideUnrelated, "resumes-beside-unrelated", "anchor", "a forgotten cluster restarts";
    ServesUnderMark, "serves-under-mark", "anchor", "a quorum that returns races with a rescue";
    NeverRenews, "never-renews", "anchor", "the record keeps the addresses of the first members";
    LeavesBlankRecord, "leaves-blank-record", "anchor", "a deleted record is not written again";
    FoundsBeforeExpiry, "founds-before-expiry", "anchor", "a successor skips the record's wait";
    WorseDataFounds, "worse-data-founds", "anchor", "any instance may found after a rescue";
    ForgetsRecordedZxid, "forgets-recorded-zxid", "anchor", "an empty cluster repeats the tokens";
    ClosesUnderLease, "closes-under-lease", "anchor", "a closed record never has a wait";
    LeaseOutlastsWait, "lease-outlasts-wait", "anchor", "a TTL may exceed the record's wait";
    RescuesRenewedRecord, "rescues-renewed-record", "anchor", "a rescue ignores renewals";
    // Stops, and the positions of schedules.
    NeverIdles, "never-idles", "stopping", "a kill of the last instance needs a recovery";
    IdlesUnderLease, "idles-under-lease", "stopping", "an idle record ignores open sessions";
    IdleRefusesClients, "idle-refuses-clients", "stopping", "a stop ends a remote client's lock";
    ServesUnderShortLine, "serves-under-short-line", "stopping", "a new lease outlasts the line";
    ResumesWhileIdle, "resumes-while-idle", "stopping", "a node serves under an idle record";
    ResumesUnpaired, "resumes-unpaired", "stopping", "a kill in a handover needs a recovery";
    VotesWhileIdle, "votes-while-idle", "stopping", "a successor is elected under an idle record";
    WinnerStaysIdle, "winner-stays-idle", "stopping", "a successor's claim leaves the record idle";
    RestartStaysIdle, "restart-stays-idle", "stopping", "a restart leaves the record idle";
    ClosesAfterRecovery, "closes-after-recovery", "stopping", "a recovery uses up the wait";
    ReplacesSlowFounder, "replaces-slow-founder", "stopping", "a founder at work is replaced";
    PositionsStayExact, "positions-stay-exact", "stopping", "a running schedule counts as stopped";
    TrustsExactPosition, "trusts-exact-position", "stopping", "at-most-once trusts an old record";
    // Automatic recovery, in the order of its rules.
    TurnsOffInOneStep, "turns-off-in-one-step", "recovery", "the gate goes before the finite wait";
    TtlOutlastsRecovery, "ttl-outlasts-recovery", "recovery", "the setting limits no TTL";
    WaitIgnoresOlderSessions, "wait-ignores-sessions", "recovery", "a long TTL outlasts the wait";
    StaleLeaderLowersWait, "stale-leader-lowers-wait", "recovery", "an old setting is recorded";
    PermitCountsFromReply, "permit-counts-from-reply", "recovery", "a slow reply extends a permit";
    PermitIsWholeWait, "permit-is-whole-wait", "recovery", "a permit leaves no time for leases";
    PermitOutlivesSetting, "permit-outlives-setting", "recovery", "a new setting keeps the permit";
    IgnoresUnappliedSetting, "ignores-unapplied-setting", "recovery", "a new leader is not bound";
    PermitNeverEnds, "permit-never-ends", "recovery", "a leader serves without the anchor";
    ReadsPassGate, "reads-pass-gate", "recovery", "a replaced cluster confirms reads";
    NeverHandsOver, "never-hands-over", "recovery", "a leader without the anchor stays";
    MarksByOwnOption, "marks-by-own-option", "recovery", "the record's wait is ignored";
    OutageCountsAsSilence, "outage-counts-as-silence", "recovery", "an outage ends the cluster";
    NeverDefers, "never-defers", "recovery", "a survivor that lacks writes founds at once";
    DefersForever, "defers-forever", "recovery", "a survivor without the anchor blocks the others";
    EmptyStopsDeferring, "empty-stops-deferring", "recovery", "an empty tree replaces a survivor";
    RecoversDespiteNeverFound, "recovers-despite-never-found", "recovery", "an empty tree starts";
    FounderUsesOwnOption, "founder-uses-own-option", "recovery", "the first setting is unrecorded";
    OverwritesUnrelated, "overwrites-unrelated", "recovery", "a forgotten cluster returns";
    // Outages of the anchor, in the order of their rules.
    UnlistedUsesShortWait, "unlisted-uses-short-wait", "outage", "a learner marks like a voter";
    AnswerIsNoPromise, "answer-is-no-promise", "outage", "a promise does not restart the wait";
    MajorityExtends, "majority-extends", "outage", "one follower's promise extends a permit";
    PresentVotersExtend, "present-voters-extend", "outage", "a demoted voter is no longer asked";
    ExtensionNeverEnds, "extension-never-ends", "outage", "promises outlast the record's wait";
    LapsedPermitRevives, "lapsed-permit-revives", "outage", "a promise follows a mark";
    SentRenewalIgnored, "sent-renewal-ignored", "outage", "a list without a reply binds nobody";
    DeposedLeaderRenews, "deposed-leader-renews", "outage", "an old list of voters is recorded";
    RenewalUndercutsPermit, "renewal-undercuts-permit", "outage", "the wait shrinks too early";
    FollowerAllowsRescue, "follower-allows-rescue", "outage", "a rescue outruns a permit";
    CrashLoopExtends, "crash-loop-extends", "outage", "each brief return writes the longer wait";
    LoserWrites, "loser-writes", "outage", "a member that is cut off makes renewals fail";
    NeverMakesRoom, "never-makes-room", "outage", "renewals keep a new instance from applying";
    // Tie-breaks, in the order of their rules.
    RestoresOffer, "restores-offer", "tie-break", "a deleted offer is written again";
    UnappliedConfirmationCounts, "unapplied-confirmation", "tie-break", "a proposal confirms";
    ConfirmationOutlivesVoters, "confirmation-outlives-voters", "tie-break", "one fits all pairs";
    AnyProcessClaims, "any-process-claims", "tie-break", "a rolled-back store may go on alone";
    BothWin, "both-win", "tie-break", "an offer that has a winner is claimed again";
    EarlierWinCounts, "earlier-win-counts", "tie-break", "a win of another offer is used";
    ChecksOnlyAtClaim, "checks-only-at-claim", "tie-break", "a late win ignores a promotion";
    IgnoresLaterConfirmation, "ignores-later-confirmation", "tie-break", "two offers are both used";
    ConfirmsWhileAlone, "confirms-while-alone", "tie-break", "the winner confirms for the loser";
    TrustsRestartedPartner, "trusts-restarted-partner", "tie-break", "a copy votes beside a winner";
    RestartKeepsWin, "restart-keeps-win", "tie-break", "a restarted winner blocks both voters";
    KeepsUnusedWin, "keeps-unused-win", "tie-break", "a lost reply disarms the partner for good";
    LoserReplacesOffer, "loser-replaces-offer", "tie-break", "the loser erases its partner's win";
    IgnoresRecordedCommit, "ignores-recorded-commit", "tie-break", "an old store elects itself";
    ClosesBesideLoser, "closes-beside-loser", "tie-break", "a winner's stop ends the loser's tree";
    UnfitVoterRaces, "unfit-voter-races", "tie-break", "a voter that leaves may win at once";
    ClaimsOnSlowDisk, "claims-on-slow-disk", "tie-break", "a slow disk that hangs takes the offer";
    StalledLeaderRenews, "stalled-leader-renews", "tie-break", "full disks prevent a recovery";
    KeepsDeadThirdVoter, "keeps-dead-third-voter", "tie-break", "a second loss stops three voters";
}

impl Mutant {
    /// Returns whether this mutant is selected.
    #[cfg(not(quorate_mutants))]
    pub(crate) const fn active(self) -> bool {
        false
    }

    /// Returns whether this mutant is selected.
    #[cfg(quorate_mutants)]
    pub(crate) fn active(self) -> bool {
        CHOSEN.load(Ordering::Relaxed) == self as usize + 1
    }

    /// Selects a mutant for the whole process, or disables mutants if `mutant` is `None`.
    #[cfg(quorate_mutants)]
    pub fn choose(mutant: Option<Self>) {
        CHOSEN.store(mutant.map_or(0, |mutant| mutant as usize + 1), Ordering::Relaxed);
    }
}

/// The index of the selected mutant plus 1, or 0 if none is selected. The variable
/// `QUORATE_MUTANT` makes the first selection, so that any test can run with a mutant.
#[cfg(quorate_mutants)]
static CHOSEN: LazyLock<AtomicUsize> = LazyLock::new(|| {
    let Ok(name) = std::env::var("QUORATE_MUTANT") else { return AtomicUsize::new(0) };
    let index = Mutant::ALL.iter().position(|mutant| mutant.name() == name);
    AtomicUsize::new(index.expect("QUORATE_MUTANT names a mutant") + 1)
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_has_a_unique_name_and_a_description() {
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
