//! The `evict` command, which takes claims from a holder that hangs (docs/design/operating.md,
//! "Eviction").
//!
//! An eviction replaces the claim with a placeholder, which keeps the next holder out until the
//! evicted one's lease has certainly ended. A *selector* is a value of `--instance`.

use std::{collections::BTreeSet, time::Duration};

use clap::{ArgGroup, Args};
use quorate::{
    Path,
    internal::{
        ClientKind,
        operating::{Eviction, evict, ttl_to_await},
    },
    tree::SessionId,
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path, time},
    failure::Failure,
    fleet::Fleet,
    format, print, progress,
    survey::{Claim, Instances, Job, Kind, Survey},
};

#[derive(Args)]
#[command(group(ArgGroup::new("target").required(true).multiple(true).args(["path", "instance"])))]
pub(crate) struct Evict {
    /// The job to take from its holder [default: all jobs of --instance]
    #[arg(value_parser = path)]
    path: Option<Path>,
    /// The instance to evict, also from the queues in which it waits: NAME, NAME:PID or a session
    /// id
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    // The wait in this help text is the time for which the placeholders keep the next holder out.
    /// Wait at least as long as for a holder with this TTL, even if the holder's own is shorter
    #[arg(long, value_name = "TIME", value_parser = time)]
    delay: Option<Duration>,
    /// Evict a holder that may be a ZooKeeper client. It may never notice, and keep working
    #[arg(long)]
    force: bool,
}

impl Evict {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let survey = Survey::settled(&mut fleet, self.path.as_ref().unwrap_or(&Path::root()))?;
        print::warn_of_unreadable(survey.hidden.count);
        let jobs = match &self.path {
            Some(path) => vec![survey.require_job(path)?],
            None => survey.jobs.iter().collect(),
        };
        let sessions = self.select(&jobs, &survey)?;
        // One wait covers all sessions, so it must be long enough for each.
        let mut ttl = self.delay.unwrap_or_default();
        for &session in &sessions {
            self.check_owner_obeys(session, &jobs, &survey.instances)?;
            // The member is asked for the TTL. That in the session's report is not trusted, because
            // other clients may have been able to change it.
            ttl = ttl.max(ttl_to_await(&fleet.client, session.lease()).wait()?);
        }
        let evictions: Vec<Eviction> =
            jobs.iter().flat_map(|job| self.evictions(job, &sessions)).collect();
        let holder = survey.instances.label(sessions.first().copied());
        print::note(format_args!(
            "evicting {holder}: its fenced writes fail from now on, and others take over a little \
             after its lease of {ttl:?} has run out"
        ));
        let describe = || "waiting for the lease to run out".to_owned();
        let evicted = progress::report(describe, || evict(&fleet.client, evictions, ttl).wait())?;
        if evicted == 0 {
            return Err(Failure::failed(format!("{holder} has released its claims meanwhile")));
        }
        let sessions: Vec<String> = sessions.iter().map(ToString::to_string).collect();
        let result =
            json!({ "sessions": sessions, "evicted": evicted, "ttl_ms": format::millis(ttl) });
        print::result(
            cluster.json,
            &result,
            &format!("evicted {}", format::count(evicted, "claim")),
        )
    }

    /// Returns the sessions to evict, which belong to one process.
    fn select(&self, jobs: &[&Job], survey: &Survey) -> Result<BTreeSet<SessionId>, Failure> {
        let instances = &survey.instances;
        // A placeholder belongs to the session of another evictor, and is never evicted.
        let session_of = |claim: &Claim| if claim.is_placeholder() { None } else { claim.session };
        // With a selector, waiters count too. Without one, the target is the job's holder.
        let sessions: BTreeSet<SessionId> = match &self.instance {
            Some(selector) => {
                let sessions = jobs.iter().flat_map(|job| job.claims()).filter_map(session_of);
                sessions.filter(|session| instances.matches(*session, selector)).collect()
            }
            None => jobs.iter().flat_map(|job| &job.holders).filter_map(session_of).collect(),
        };
        // If an ACL may hide the target, report that instead of saying that there is none.
        if sessions.is_empty() {
            instances.require_readable(jobs.iter().flat_map(|job| job.claims()))?;
            survey.require_complete()?;
        }
        let selector = |session: &SessionId| match instances.report(*session) {
            Some(report) => format::shell_word(&format!("{}:{}", report.name, report.pid)),
            None => session.to_string(),
        };
        let hosts: BTreeSet<_> = sessions
            .iter()
            .map(|session| instances.report(*session).map(|report| &report.host))
            .collect();
        let mut selectors: BTreeSet<String> = sessions.iter().map(selector).collect();
        // Processes on different hosts can share a name and a pid, as in containers. Only their
        // session ids then tell them apart.
        if selectors.len() < hosts.len() {
            selectors = sessions.iter().map(ToString::to_string).collect();
        }
        match (selectors.len(), &self.instance) {
            // Each selector stands for one process, which may have several sessions.
            (1, _) => Ok(sessions),
            (0, Some(instance)) => Err(Failure::failed(format!(
                "no instance {instance:?} holds or waits for such a job: `quorate jobs` lists them"
            ))),
            (0, None) => {
                Err(Failure::failed("the job has no holder, or that is already being evicted"))
            }
            (count, _) => Err(Failure::usage(format!(
                "this applies to {count} processes: choose one with --instance {}",
                Vec::from_iter(selectors.into_iter().take(SELECTORS_SHOWN)).join(" or ")
            ))),
        }
    }

    /// Fails if the owner of `session` may be a client that does not stop when it is evicted.
    fn check_owner_obeys(
        &self,
        session: SessionId,
        jobs: &[&Job],
        instances: &Instances,
    ) -> Result<(), Failure> {
        let connection = instances.connection(session).map(|(kind, _)| kind);
        // quorate's own clients stop when their claim is removed. Only they write reports, and only
        // they run in a member's process (`Local`) or connect to its member port (`Remote`).
        let is_native = instances.report(session).is_some()
            || matches!(connection, Some(ClientKind::Local | ClientKind::Remote));
        if is_native || self.force {
            return Ok(());
        }
        // Nothing is known of the owner. If an ACL hides its report, that is the better error.
        if connection.is_none() {
            let claims = jobs.iter().flat_map(|job| job.claims());
            instances.require_readable(claims.filter(|claim| claim.session == Some(session)))?;
        }
        let holder = instances.label(Some(session));
        let cause = if connection.is_some() {
            "ZooKeeper's clients do not"
        } else {
            "it has no name, as a ZooKeeper client or an instance that may not write to \
             /quorate/sessions, and only permission 'a' on / shows which it is"
        };
        Err(Failure::failed(format!(
            "{holder} may not notice an eviction: {cause}. Stop its process instead, or pass \
             --force"
        )))
    }

    /// Returns the evictions of the claims that `sessions` have in `job`.
    fn evictions(&self, job: &Job, sessions: &BTreeSet<SessionId>) -> Vec<Eviction> {
        // A barrier has only participants that wait, and no holder to evict.
        if matches!(job.kind, Kind::Barrier { .. }) {
            return Vec::new();
        }
        let is_selected =
            |claim: &&Claim| claim.session.is_some_and(|session| sessions.contains(&session));
        // Without `--instance`, the user has asked only for the job's holder.
        let waiters: &[Claim] = if self.instance.is_some() { &job.waiters } else { &[] };
        // A `Place` is a claim in a queue, or a semaphore permit. The czxid keeps the eviction from
        // taking a later znode at the same path.
        let replace = |claim: &Claim| match claim.partition {
            Some(_) => Eviction::Partition(claim.path.clone(), claim.czxid),
            None => Eviction::Place(claim.path.clone(), claim.czxid),
        };
        // The owner of partitions also loses its membership in their group, which would otherwise
        // assign them to it again.
        let members = job.members.iter().filter(is_selected);
        let members = members.map(|claim| Eviction::Membership(claim.path.clone(), claim.czxid));
        members.chain(job.holders.iter().chain(waiters).filter(is_selected).map(replace)).collect()
    }
}

/// The number of choices that the error for an ambiguous target lists.
const SELECTORS_SHOWN: usize = 8;
