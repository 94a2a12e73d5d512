//! The names of the processes that own sessions.
//!
//! A service names itself in its session's report (docs/design/operating.md, "The report of a
//! session"). Other owners, such as ZooKeeper clients, are known only by their connections.
//!
//! If a report is `truncated` and has no `held` line for a claim, the age of the claim's znode is
//! shown as an upper bound.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate::{
    Client, Consistency, Error, Path,
    internal::{
        ClientKind,
        operating::{RecentFailure, SessionRecord, session_records},
    },
    tree::{List, SessionId},
};

use super::{Claim, index};
use crate::{failure::Failure, fleet::Loads, format, print};

/// The reports of the sessions, and the other evidence of who owns each.
#[derive(Default)]
pub(crate) struct Instances {
    /// Each report, with the time at which it was written.
    reports: BTreeMap<SessionId, (SessionRecord, u64)>,
    /// The kind and the address of the connection that uses each session.
    connections: BTreeMap<SessionId, (ClientKind, String)>,
    /// Whether an ACL hides the list of reports.
    are_all_hidden: bool,
    /// The names of the reports that are listed, but that an ACL hides.
    hidden: BTreeSet<String>,
}

/// The recent failures of jobs with their current ages, by the checksum of their path.
pub(super) type Failures = BTreeMap<u32, Vec<(SessionId, RecentFailure)>>;

impl Instances {
    pub(crate) fn read(client: &Client, consistency: Consistency) -> Result<Self, Error> {
        let list = List::of(session_records()).with_stat().with_data();
        let Some(children) = index::children(client, list, consistency)? else {
            return Ok(Self { are_all_hidden: true, ..Self::default() });
        };
        let hidden = children.iter().filter(|child| child.stat.is_none());
        let hidden = hidden.map(|child| child.name.clone()).collect();
        let reports = children.into_iter().filter_map(|child| {
            let stat = child.stat?;
            // An owner is a lease, and a session's own lease has the session's number.
            let session = SessionId::new(stat.owner?.as_u64())?;
            // Any client can create a znode there, but cannot make another's session own it. A
            // report is thus genuine if it is named after its owner.
            if SessionRecord::path(session).name() != child.name {
                return None;
            }
            let report = SessionRecord::parse(&child.data?)?;
            Some((session, (report, stat.mtime_ms)))
        });
        Ok(Self { reports: reports.collect(), hidden, ..Self::default() })
    }

    /// Returns whether an ACL hides the report that `session` may have.
    fn is_hidden(&self, session: SessionId) -> bool {
        self.are_all_hidden || self.hidden.contains(&session.to_string())
    }

    /// Fails if an ACL hides the report of the owner of one of `claims`. A command would otherwise
    /// mistake that owner for one without a name.
    pub(crate) fn require_readable<'a>(
        &self,
        claims: impl IntoIterator<Item = &'a Claim>,
    ) -> Result<(), Failure> {
        let mut sessions = claims.into_iter().filter_map(|claim| claim.session);
        if sessions.any(|session| self.is_hidden(session)) {
            return Err(Failure::failed(format!(
                "permission denied: the names of instances require permission 'r' on {} and its \
                 children",
                session_records()
            )));
        }
        Ok(())
    }

    pub(super) fn add_connections(&mut self, loads: &Loads) {
        for client in loads.values().flatten().flat_map(|loads| &loads.clients) {
            for session in &client.sessions {
                self.connections.insert(*session, (client.kind, client.address.clone()));
            }
        }
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = (SessionId, &SessionRecord)> {
        self.reports.iter().map(|(session, (report, _))| (*session, report))
    }

    pub(crate) fn report(&self, session: SessionId) -> Option<&SessionRecord> {
        self.reports.get(&session).map(|(report, _)| report)
    }

    pub(crate) fn report_of(&self, claim: &Claim) -> Option<&SessionRecord> {
        self.report(claim.session?)
    }

    /// Returns how a session is connected, and its address. A survey collects these only if some
    /// claim has no report.
    pub(crate) fn connection(&self, session: SessionId) -> Option<(ClientKind, &str)> {
        self.connections.get(&session).map(|(kind, address)| (*kind, address.as_str()))
    }

    /// Returns the best name for the owner of a session. It is safe on a terminal.
    pub(crate) fn label(&self, session: Option<SessionId>) -> String {
        let Some(session) = session else { return "a persistent znode".to_owned() };
        if let Some(SessionRecord { name, host, pid, .. }) = self.report(session) {
            let host = (name != host).then(|| print::line(host) + ", ");
            return format!("{} ({}pid {pid})", print::line(name), host.unwrap_or_default());
        }
        match self.connection(session) {
            Some((ClientKind::Gateway, address)) => {
                format!("ZooKeeper client {} {session}", print::line(address))
            }
            Some((ClientKind::Remote, address)) => {
                format!("{} {session}", print::line(address))
            }
            _ => format!("session {session}"),
        }
    }

    /// Returns the best name for the owner of a claim.
    pub(crate) fn label_of(&self, claim: &Claim) -> String {
        // A placeholder replaces an evicted claim, and belongs to the evictor's session.
        if claim.is_placeholder() {
            return "(being evicted)".to_owned();
        }
        // The survey reads the data of a holder's znode only if its session has no report. The data
        // is then shown as a hint to the owner.
        let data = claim.data.as_ref().map(|data| format!(" \"{}\"", print::line(data)));
        self.label(claim.session) + &data.unwrap_or_default()
    }

    /// Returns whether `selector` is the name, `name:pid` or the id of a session.
    pub(crate) fn matches(&self, session: SessionId, selector: &str) -> bool {
        let is_named = |report: &SessionRecord| {
            selector == report.name || selector == format!("{}:{}", report.name, report.pid)
        };
        selector == session.to_string() || self.report(session).is_some_and(is_named)
    }

    /// Returns whether `text`, which is in lower case, selects a session or is a part of its name,
    /// its host or its pid.
    pub(crate) fn mentions(&self, session: SessionId, text: &str) -> bool {
        let has_selector = self
            .report(session)
            .is_some_and(|report| format!("{}:{}", report.name, report.pid).to_lowercase() == text);
        has_selector
            || session.to_string().to_lowercase() == text
            || self.label(Some(session)).to_lowercase().contains(text)
    }

    /// Adds what the report of a holder says about its claim (docs/design/operating.md, "The age of
    /// a claim").
    pub(super) fn describe(&self, claim: &mut Claim, job: &Path, now_ms: u64) {
        let Some((report, written_ms)) =
            claim.session.and_then(|session| self.reports.get(&session))
        else {
            return;
        };
        // The ages in a report are as of the time at which it was written. `running` is the age of
        // a scheduled run, and `stalled` the time for which a job has blocked its task.
        let aged = |age: &Duration| age.saturating_add(since(*written_ms, now_ms));
        claim.running = report.running.get(&claim.czxid).map(aged);
        claim.stalled = report.stalled.get(&claim.czxid).map(aged);
        // Unless it is exact, `since_ms` is so far only the time at which the holder began to wait.
        // The report's `held` has the time since the grant of each claim that had to wait.
        if claim.is_exact {
            return;
        }
        if let Some(age) = report.held.get(&claim.czxid) {
            claim.since_ms = written_ms.saturating_sub(format::millis(*age));
            claim.is_exact = true;
            return;
        }
        // `held` has no age for this claim, so it has either never waited or was just granted. A
        // truncated report does not tell which, so the age stays inexact.
        if report.is_truncated {
            return;
        }
        // At a path where the service has waited (`contended`), a claim without an age was granted
        // after the report was written, and is shown as new. Anywhere else, it was granted when its
        // znode was created.
        claim.is_new = report.contended.contains(&RecentFailure::checksum_of(job));
        claim.is_exact = !claim.is_new;
    }

    pub(super) fn recent_failures(&self, now_ms: u64) -> Failures {
        let mut failures = Failures::new();
        for (session, (report, written_ms)) in &self.reports {
            for failure in &report.failures {
                let age = failure.age.saturating_add(since(*written_ms, now_ms));
                if age < FAILURE_AGE_MAX {
                    let entry = (*session, RecentFailure { age, ..*failure });
                    failures.entry(failure.checksum).or_default().push(entry);
                }
            }
        }
        failures
    }

    /// Returns the checksums of the paths of the jobs that have recently failed.
    pub(super) fn failed_checksums(&self) -> BTreeSet<u32> {
        self.recent_failures(format::now_ms()).into_keys().collect()
    }
}

/// Returns the time since `then_ms`. A cluster without a wall clock reports every time as 0, which
/// gives a duration of zero.
pub(super) fn since(then_ms: u64, now_ms: u64) -> Duration {
    Duration::from_millis(if then_ms == 0 { 0 } else { now_ms.saturating_sub(then_ms) })
}

/// The age up to which a failure is shown: twice the longest default delay of a restart. A job that
/// keeps failing is thus shown without a gap, unless its own delay is longer.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(60);
