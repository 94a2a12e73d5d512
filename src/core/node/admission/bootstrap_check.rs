//! The rule for starting a cluster (docs/design/identity.md, "The bootstrap check").
//!
//! Invariant: there is no approval until every founder has answered as exactly one empty process,
//! none while a known process reports a cluster's data or other founders, and none unless someone
//! has asked for a new cluster. Asserted in `decide`.
//!
//! [`BootstrapCheck`] only weighs evidence. Its owner asks every process that the configuration
//! names, reports each answer and each contact, and then calls [`BootstrapCheck::decide`]. A node
//! collects the evidence with frames, and a `Member` with the introductions that instances exchange
//! in their probes.
//!
//! An *answer* is the response of a process that the owner has asked. A *contact* is a report from
//! any process, asked or not. All times are durations since a start that the owner chooses.
//!
//! A restart of a founder is no alternation between processes, because the earlier process never
//! answers again. If a name has several addresses, those at which nothing listens are ignored. For
//! example, `localhost` may resolve to an IPv4 and an IPv6 address, of which the founder uses one.
//!
//! The restore of a backup is an operator's decision, so a peer with data delays it only while that
//! peer runs. If that peer's cluster has no leader, it causes no delay, because that cluster may be
//! the one that the restore replaces.

use std::{collections::BTreeSet, fmt, time::Duration};

use slog::{Logger, info, warn};

use crate::base::{
    collections::{CollectOrdered, SmallMap},
    id::NodeId,
    invariant::ensure,
    mutant::Mutant,
};

/// The evidence from which an empty process decides whether it may bootstrap a cluster.
#[derive(Debug)]
pub(crate) struct BootstrapCheck {
    /// The id of this process, by which it recognizes its own answers.
    own: ProcessId,
    options: CheckOptions,
    founders: SmallMap<Name, Founder>,
    /// The names with an address that has neither answered nor failed yet, or at which a process
    /// runs that does not tell its state. They delay the bootstrap, unless `found_at_once` is set.
    pending: BTreeSet<Name>,
    /// The names with an address that has not answered. They only cause a warning in the log.
    silent: BTreeSet<Name>,
    /// The start of the listening period. `None` until a founder's name has led to this process,
    /// because members cannot find it before that.
    listens_since: Option<Duration>,
    /// The objection that is given as the reason to wait, and the time at which it was stored. It
    /// stands until one listening period after `objected_at`.
    objection: Option<(BootstrapWait, Duration)>,
    /// The time of the latest objection, even if `objection` still has an earlier one.
    objected_at: Duration,
    /// The permanent reason to wait, once a cluster's data has been reported.
    met_cluster: Option<BootstrapWait>,
    /// The end of the requests to found the cluster that this process has been given.
    asked_until: Option<Duration>,
    /// The last time at which another process has reported such a request. It is not passed on, so
    /// it ends with that process's own.
    peer_asked_at: Option<Duration>,
}

/// The settings that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckOptions {
    /// The time for which nothing may object. See [`listening_period`].
    pub(crate) period: Duration,
    /// Whether to wait only for the founders, and for no request, unless something objects.
    pub(crate) found_at_once: bool,
    /// Whether the new cluster starts from a backup. That is an operator's decision, so a report of
    /// a cluster's data then counts as an ordinary objection, which expires unless it is repeated.
    pub(crate) is_restore: bool,
}

/// The name under which a configuration lists a process.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Name {
    Member(NodeId),
    /// The `host:port` of a `Member`.
    #[cfg_attr(not(feature = "tcp"), allow(dead_code, reason = "there is no `Member`"))]
    Address(String),
}

/// A value that differs between any two processes that could answer under one name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProcessId(pub(crate) u128);

/// The state that a process reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ReportedState {
    /// It has no data, and lists the same founders or none.
    Empty,
    /// It has no data, and lists other founders. The text names them, if they are known.
    OtherFounders(Option<String>),
    /// It runs without data, but waits for an existing cluster.
    OnlyJoins,
    /// It addresses this process as a member of its cluster, but has not shown that it has data.
    Unknown,
    /// It has the data of a cluster.
    Data,
}

/// The permission to bootstrap a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BootstrapApproval {
    /// The founder that this process is.
    pub(crate) founder: Name,
    /// The names with an address that has never answered, for the warning in the log.
    silent: Vec<Name>,
}

/// The reason why there is no approval. It displays with its remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BootstrapWait {
    /// This process has met a cluster, and can only join. The name is `None` after a restart.
    HasMet(Option<Name>),
    /// That process lists other founders. The text names them, if it is not empty.
    OtherFounders(Name, Option<String>),
    /// That process waits for an existing cluster.
    OnlyJoins(Name),
    /// A process that may belong to a cluster has recently made contact. The name identifies that
    /// process, or the source of its connection.
    Contacted(Name),
    /// This founder's name leads to several processes.
    Shared(Name),
    /// The names of these two founders lead to one process.
    SameProcess(Name, Name),
    /// These founders have not recently answered as empty processes.
    SilentFounders(Vec<Name>),
    /// No founder's name leads to this process.
    NotAFounder,
    /// An address of this name has neither answered nor failed.
    Pending(Name),
    /// Nobody has asked for a new cluster, or that request has expired.
    Unasked,
    /// The listening period, which has this length, has not ended.
    Listening(Duration),
}

/// The evidence about the name of one founder.
#[derive(Debug, Default)]
struct Founder {
    /// The process that has last answered under this name, and the time of that answer. `None` if
    /// there was no answer yet, or the last one was not `ReportedState::Empty`.
    answer: Option<(ProcessId, Duration)>,
    /// The processes that have held the name, the latest last.
    holders: Vec<ProcessId>,
    /// The last time at which the name led back to an earlier holder, as it does behind a load
    /// balancer. A restart cannot cause that, because the new process has a new id.
    shared_at: Option<Duration>,
}

/// Returns the time for which empty founders listen for an existing cluster. A sole founder listens
/// for longer, because there is no other founder that could hear of the cluster.
pub(crate) fn listening_period(founders: usize) -> Duration {
    Duration::from_secs(if founders == 1 { 5 } else { 3 })
}

/// Returns the longest interval at which a leader may probe the founders' names, so that an empty
/// founder hears of its cluster within the listening period.
#[cfg(feature = "driver")]
pub(crate) fn search_interval(founders: usize) -> Duration {
    let factor = if Mutant::SearchesRarely.active() { 8 } else { 1 };
    (listening_period(founders) - PROBE_TIME) * factor
}

impl BootstrapCheck {
    pub(crate) fn new(
        own: ProcessId,
        founders: impl IntoIterator<Item = Name>,
        options: CheckOptions,
    ) -> Self {
        Self {
            own,
            options,
            founders: founders
                .into_iter()
                .map(|name| (name, Founder::default()))
                .collect_small_map(),
            pending: BTreeSet::new(),
            silent: BTreeSet::new(),
            listens_since: None,
            objection: None,
            objected_at: Duration::ZERO,
            met_cluster: None,
            asked_until: None,
            peer_asked_at: None,
        }
    }

    /// Records a request to found the cluster, which counts for `lifetime`, and not at all if that
    /// is zero. Returns `false` if this process has met a cluster, and so never founds one.
    pub(crate) fn ask(&mut self, lifetime: Duration, now: Duration) -> bool {
        if !lifetime.is_zero() {
            // An older request that arrives later must not shorten a newer one.
            self.asked_until = self.asked_until.max(Some(now + lifetime));
        }
        !self.has_met_cluster()
    }

    pub(crate) fn withdraw_request(&mut self) {
        self.asked_until = None;
    }

    /// Records that another process reports a request of its own.
    pub(crate) fn peer_was_asked(&mut self, now: Duration) {
        self.peer_asked_at = Some(now);
    }

    /// Returns whether this process has a request, which it must report to the other founders.
    pub(crate) fn was_asked(&self, now: Duration) -> bool {
        self.options.found_at_once || self.asked_until.is_some_and(|end| now <= end)
    }

    /// Returns whether an operator wants a new cluster.
    pub(crate) fn is_wanted(&self, now: Duration) -> bool {
        self.was_asked(now)
            || self.options.is_restore
            || self.peer_asked_at.is_some_and(|at| now <= at + RECENT)
            || Mutant::FoundsUnasked.active()
    }

    /// Records that this process has met a cluster before its restart.
    pub(crate) fn remember_cluster(&mut self) {
        if !Mutant::ForgetsCluster.active() {
            self.met_cluster = Some(BootstrapWait::HasMet(None));
        }
    }

    /// Records the answer of `process` at one of the addresses of `name`.
    pub(crate) fn answered(
        &mut self,
        name: &Name,
        process: ProcessId,
        report: ReportedState,
        now: Duration,
    ) {
        self.claimed(name, process, now);
        if let Some(founder) = self.founders.get_mut(name) {
            founder.answer =
                if report == ReportedState::Empty { Some((process, now)) } else { None };
            if process == self.own {
                // The name leads here, so the members of an existing cluster can find this process
                // from now on.
                self.listens_since.get_or_insert(now);
            }
        }
        self.contacted(name, report, now);
    }

    /// Records that `process` holds the name of the founder `name`, because it has answered under
    /// that name or has said so. Detects a name that alternates between processes.
    pub(crate) fn claimed(&mut self, name: &Name, process: ProcessId, now: Duration) {
        let Some(founder) = self.founders.get_mut(name) else { return };
        if founder.holders.last() == Some(&process) || Mutant::SharedNameFounds.active() {
            return;
        }
        let has_changed_hands = !founder.holders.is_empty();
        if let Some(position) = founder.holders.iter().position(|holder| *holder == process) {
            // The name has returned to an earlier holder, so it leads to several processes.
            founder.holders.remove(position);
            founder.shared_at = Some(now);
        } else if founder.holders.len() == HOLDERS_MAX {
            founder.holders.remove(0);
        }
        founder.holders.push(process);

        // A restart also changes the holder. Listening again leaves time for the next answer, which
        // may show that the name alternates between processes.
        if has_changed_hands {
            self.restart_listening(now);
        }
    }

    /// Records the report of any process, whether or not the configuration names it.
    pub(crate) fn contacted(&mut self, name: &Name, report: ReportedState, now: Duration) {
        let objection = match report {
            ReportedState::Empty => return,
            ReportedState::OtherFounders(_) if Mutant::OtherFoundersIgnored.active() => return,
            ReportedState::Data if !self.options.is_restore => {
                self.met_cluster = Some(BootstrapWait::HasMet(Some(name.clone())));
                return;
            }
            ReportedState::OtherFounders(list) => BootstrapWait::OtherFounders(name.clone(), list),
            ReportedState::OnlyJoins => BootstrapWait::OnlyJoins(name.clone()),
            ReportedState::Unknown | ReportedState::Data => BootstrapWait::Contacted(name.clone()),
        };

        // Only one objection is stored, but each delays the bootstrap for a whole period.
        let differs_from_stored =
            self.standing_objection(now).is_some_and(|last| *last != objection);
        self.objected_at = now;
        if differs_from_stored {
            // Keep a recent objection, so that the message does not alternate between objectors.
            let half_period = self.options.period / 2;
            if self.objection.as_ref().is_some_and(|(_, at)| now < *at + half_period) {
                return;
            }
        }
        self.objection = Some((objection, now));
    }

    /// Starts the listening period again, if it has started.
    fn restart_listening(&mut self, now: Duration) {
        if self.listens_since.is_some() {
            self.listens_since = Some(now);
        }
    }

    /// Replaces the names with an address that has neither answered nor failed (`pending`), and
    /// those with an address that has not answered (`silent`).
    pub(crate) fn set_unanswered(&mut self, pending: BTreeSet<Name>, silent: BTreeSet<Name>) {
        self.pending = pending;
        self.silent = silent;
    }

    /// Returns the approval to bootstrap now, or the reason to wait.
    pub(crate) fn decide(&self, now: Duration) -> Result<BootstrapApproval, BootstrapWait> {
        let CheckOptions { period, found_at_once, .. } = self.options;
        if let Some(wait) = &self.met_cluster {
            return Err(wait.clone());
        }
        if let Some(wait) = self.standing_objection(now) {
            return Err(wait.clone());
        }
        if let Some(name) = self.shared_names(now, RECENT).next() {
            return Err(BootstrapWait::Shared(name.clone()));
        }

        let founder = self.own_founder(now)?.clone();
        if !found_at_once {
            if let Some(name) = self.pending.first() {
                if !Mutant::SkipsSlowSeed.active() {
                    return Err(BootstrapWait::Pending(name.clone()));
                }
            }
            // This follows the signs of an existing cluster, beside which a request would be wrong.
            if !self.is_wanted(now) {
                return Err(BootstrapWait::Unasked);
            }
            let has_listened = self.listens_since.is_some_and(|since| now >= since + period);
            if !has_listened && !Mutant::SkipsListening.active() {
                return Err(BootstrapWait::Listening(period));
            }
        }

        debug_assert_eq!(self.check_approval(now), Ok(()));
        Ok(BootstrapApproval { founder, silent: self.silent.iter().cloned().collect() })
    }

    /// Returns whether a cluster's data has ever been reported. The owner must record that durably.
    pub(crate) fn has_met_cluster(&self) -> bool {
        self.met_cluster.is_some()
    }

    /// Returns the founders whose names have led to several processes within the last `time`.
    pub(crate) fn shared_names(
        &self,
        now: Duration,
        time: Duration,
    ) -> impl Iterator<Item = &Name> {
        self.founders
            .iter()
            .filter(move |(_, founder)| founder.shared_at.is_some_and(|at| now <= at + time))
            .map(|(name, _)| name)
    }

    /// Checks the evidence that every approval needs, whatever the options. This restates the
    /// invariant of the module, independently of `decide`.
    fn check_approval(&self, now: Duration) -> Result<(), String> {
        if let Some(wait) = self.met_cluster.as_ref().or(self.standing_objection(now)) {
            return Err(format!("a permit ignores the objection {wait:?}"));
        }
        ensure!(self.is_wanted(now), "nobody has asked for a new cluster");
        for (name, founder) in &self.founders {
            let process = founder.process();
            ensure!(process.is_some(), "{name} has not answered as an empty process");
            let names = self.founders.values().filter(|other| other.process() == process).count();
            ensure!(names == 1, "the process of {name} answers for {names} founders");
        }
        if let Some(name) = self.shared_names(now, RECENT).next() {
            return Err(format!("several processes answer as {name}"));
        }
        Ok(())
    }

    /// Returns the stored objection, unless nothing has objected for a listening period.
    fn standing_objection(&self, now: Duration) -> Option<&BootstrapWait> {
        let (wait, _) = self.objection.as_ref()?;
        if now < self.objected_at + self.options.period { Some(wait) } else { None }
    }

    /// Checks that each founder is a different process that answers, and returns this one's name.
    fn own_founder(&self, now: Duration) -> Result<&Name, BootstrapWait> {
        let mut silent = Vec::new();
        let mut answers: Vec<(&Name, ProcessId)> = Vec::new();
        for (name, founder) in &self.founders {
            let Some((process, _)) = founder.answer.filter(|(_, at)| now <= *at + RECENT) else {
                silent.push(name.clone());
                continue;
            };
            if let Some((alias, _)) = answers.iter().find(|(_, other)| *other == process) {
                return Err(BootstrapWait::SameProcess((*alias).clone(), name.clone()));
            }
            answers.push((name, process));
        }
        if !silent.is_empty() {
            return Err(BootstrapWait::SilentFounders(silent));
        }
        let own = answers.into_iter().find(|(_, process)| *process == self.own);
        own.map(|(name, _)| name).ok_or(BootstrapWait::NotAFounder)
    }
}

impl Founder {
    /// Returns the empty process that has last answered under this name.
    fn process(&self) -> Option<ProcessId> {
        self.answer.map(|(process, _)| process)
    }
}

impl BootstrapApproval {
    /// Logs the bootstrap, as a warning if an address was silent.
    pub(crate) fn log(&self, logger: &Logger) {
        if self.silent.is_empty() {
            info!(logger, #BOOTSTRAP_TAG, "bootstrapping a new cluster";
                "founder" => %self.founder);
            return;
        }
        warn!(logger, #BOOTSTRAP_TAG, "bootstrapping a new cluster, although some addresses have \
            not answered: if one of them has this cluster's data, stop now";
            "founder" => %self.founder, "silent" => list(&self.silent));
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(id) => write!(f, "member {id}"),
            Self::Address(address) => f.write_str(address),
        }
    }
}

impl fmt::Display for BootstrapWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HasMet(name) => write!(
                f,
                "this instance is waiting for an existing cluster, which it has met {}, so no new \
                 one is bootstrapped: start that cluster's members, or restart this instance with \
                 an empty directory to give that cluster up",
                name.as_ref().map_or("earlier".to_owned(), |name| format!("at {name}"))
            ),
            Self::Unasked => write!(
                f,
                "the founders have no data, and nobody has asked for a new cluster. If the cluster \
                 has run before, check that the right volume is mounted, and start the members \
                 that have data, or restore a backup. {HOW_TO_ASK}"
            ),
            Self::OtherFounders(name, None) => write!(
                f,
                "{name} lists different founders than this instance: start all instances with the \
                 same list"
            ),
            Self::OtherFounders(name, Some(founders)) => write!(
                f,
                "{name} lists different founders ({founders}) than this instance: start all \
                 instances with the same list"
            ),
            Self::OnlyJoins(name) => write!(
                f,
                "{name} is waiting for an existing cluster, so no new one is bootstrapped: start \
                 that cluster's members. To give that cluster up, restart that instance with an \
                 empty directory"
            ),
            Self::Contacted(name) => write!(
                f,
                "members of an existing cluster are connecting to this address from {name}, so no \
                 new cluster is bootstrapped: list one of them in `seeds` to join it, or stop them \
                 if they belong to another environment"
            ),
            Self::Shared(name) => write!(
                f,
                "the address of the founder {name} leads to several instances, as that of a load \
                 balancer or a shared DNS name does: give each founder an address of its own, as \
                 in `founders([\"a-0:7001\", \"a-1:7001\", \"a-2:7001\"])`, and list a shared \
                 name only in `seeds`"
            ),
            Self::SameProcess(one, other) => write!(
                f,
                "the founders {one} and {other} are the same instance: list each founder once, or \
                 wait for stale DNS entries to expire"
            ),
            Self::SilentFounders(names) => write!(
                f,
                "waiting for the founders {}: start the ones that are down, and check that all \
                 founders can reach each other. {HOW_TO_ASK}",
                list(names)
            ),
            Self::NotAFounder => f.write_str(
                "waiting for the founders to bootstrap the cluster; this instance is not one of \
                 them",
            ),
            Self::Pending(name) => write!(
                f,
                "waiting for {name} to answer or time out before bootstrapping a new cluster: if \
                 this persists, check DNS, and that both have the same secret and certificates"
            ),
            Self::Listening(period) => write!(
                f,
                "listening for an existing cluster for {period:?} before bootstrapping a new one"
            ),
        }
    }
}

fn list(names: &[Name]) -> String {
    names.iter().map(Name::to_string).collect::<Vec<_>>().join(", ")
}

/// The age up to which an answer describes the present. Processes that are not members of the same
/// cluster probe each other more often than this.
pub(crate) const RECENT: Duration = Duration::from_secs(5);
/// The age at which a request for a new cluster expires. It covers the start of all founders.
pub(crate) const REQUEST_LIFETIME: Duration = Duration::from_secs(600);
/// The end of the message of a founder that may need a request.
pub(crate) const HOW_TO_ASK: &str = "A cluster's first start needs one request: on one founder, \
    run `quorate init --data DIR` for a `Member` or `quorate serve`, or call `found` on it";
/// The tag of the log record of a bootstrap, which `quorate serve` prints at any level.
pub(crate) const BOOTSTRAP_TAG: &str = "bootstrap";
/// The longest probe: five round trips of 300 ms, for TCP, TLS, the secret and the request.
#[cfg(feature = "driver")]
const PROBE_TIME: Duration = Duration::from_millis(1_500);
/// The maximum number of processes that are remembered for one name. It exceeds the number of
/// instances behind a load balancer that could all take themselves for a founder.
const HOLDERS_MAX: usize = 256;

#[cfg(test)]
mod tests;
