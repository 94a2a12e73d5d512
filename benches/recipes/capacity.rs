//! The rate at which the cluster commits the transactions of a contended semaphore.
//!
//! Nobody waits or watches here, so no semaphore that needs these writes can serve more jobs.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::{
    Error, Member, Path, Session,
    tree::{Check, CreateMode, Field, Guard, Op, Relation, Txn},
};
use tokio::task::JoinSet;

use crate::{Outcome, rate};

/// Returns the number of jobs per second whose three transactions the cluster commits.
pub(crate) async fn jobs_per_second(members: &[Member], time: Duration) -> Outcome<f64> {
    let mut sessions = Vec::new();
    for member in members {
        let client = member.service().client();
        sessions.push(Arc::new(client.open_session(Duration::from_secs(10)).await?));
    }
    for path in [ROOT, MUTEX, PERMITS] {
        sessions[0].create(&path.parse()?, DEFINITION, CreateMode::Persistent).await?;
    }
    let start = Instant::now();
    let mut callers = JoinSet::new();
    for (number, session) in sessions.iter().cycle().take(CALLERS).enumerate() {
        let caller = Caller::new(Arc::clone(session), number)?;
        callers.spawn(async move {
            let mut jobs = 0;
            while start.elapsed() < time {
                caller.commit_job().await?;
                jobs += 1;
            }
            Ok::<_, Error>(jobs)
        });
    }
    let jobs = callers.join_all().await.into_iter().sum::<Result<usize, _>>()?;
    Ok(rate(jobs, start))
}

struct Caller {
    session: Arc<Session>,
    arrival: Txn,
    exchange: Txn,
    permit: Path,
}

impl Caller {
    fn new(session: Arc<Session>, number: usize) -> Outcome<Self> {
        let place: Path = format!("{MUTEX}/_c_{number:032}-permits-1-lock-0000000000").parse()?;
        let permit: Path = format!("{PERMITS}/_c_{number:032}-lease-0000000000").parse()?;
        let create = |path: &Path| Op::Create {
            path: path.clone().into(),
            data: "".into(),
            mode: CreateMode::Ephemeral,
            acl: None,
        };
        let guard = |path: &str, check| path.parse().map(|path| Guard { path, check });
        let fewer = |to| Check::Compare { field: Field::Children, is: Relation::Less, to };
        let is_unchanged =
            guard(ROOT, Check::Value { is: Relation::Equal, to: DEFINITION.into() })?;
        let has_room = guard(PERMITS, fewer(u64::MAX))?;
        let checks = [
            is_unchanged.clone(),
            guard(MUTEX, Check::Exists(true))?,
            guard(PERMITS, Check::Exists(true))?,
        ]
        .map(Op::Check);
        // The first guard always fails, as it does while others wait.
        let arrival = Txn::all(checks.clone().into_iter().chain([create(&permit)]))
            .guard(guard(MUTEX, fewer(0))?)
            .guard(has_room.clone())
            .or_else(checks.into_iter().chain([create(&place)]));
        let exchange = Txn::new(create(&permit))
            .then(Op::Delete { path: place.clone(), version: None })
            .guard(Guard { path: place, check: Check::Exists(true) })
            .guard(is_unchanged)
            .guard(has_room);
        Ok(Self { session, arrival, exchange, permit })
    }

    /// Takes a place, exchanges it for a permit, and releases that.
    async fn commit_job(&self) -> Result<(), Error> {
        self.session.txn(self.arrival.clone()).await?;
        self.session.txn(self.exchange.clone()).await?;
        self.session.delete(&self.permit, None).await.map(drop)
    }
}

const ROOT: &str = "/capacity";
const MUTEX: &str = "/capacity/locks";
const PERMITS: &str = "/capacity/leases";
const DEFINITION: &str = "quorate:semaphore 1000";
const CALLERS: usize = 1_024;
