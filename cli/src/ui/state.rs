//! The data of the page, which one thread keeps up to date for all browsers.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use quorate::{Client, Error, Path};

use crate::{
    clients::{Rate, rates},
    du::Usage,
    fleet::{Fleet, Loads, Statuses},
    member_names::MemberNames,
    survey::{REFRESH_INTERVAL, Survey, Surveyor},
};

pub(super) struct State {
    pub(super) client: Client,
    /// The value of `--connect`, for the page's header.
    pub(super) addresses: String,
    latest: Mutex<Latest>,
    /// The subtree that was measured last. The lock allows one scan at a time.
    usage: Mutex<Option<Sample<Usage>>>,
}

/// The latest results of polling. A failed request leaves the previous result in place.
#[derive(Clone, Default)]
pub(super) struct Latest {
    pub(super) survey: Option<Sample<Survey>>,
    pub(super) statuses: Option<Sample<Statuses>>,
    /// The load of each client since the previous poll, busiest first.
    pub(super) rates: Arc<Vec<Rate>>,
    /// The members whose clients are unknown, each with the reason.
    pub(super) missing_rates: Vec<String>,
    /// The reason why the last survey, which is one reading of all jobs, has failed.
    pub(super) error: Option<String>,
}

/// A value that was read from the cluster.
pub(super) struct Sample<T> {
    pub(super) value: Arc<T>,
    pub(super) taken_at: Instant,
    /// The time that reading the value took.
    duration: Duration,
}

impl State {
    pub(super) fn new(client: Client, addresses: String) -> Self {
        Self { client, addresses, latest: Mutex::default(), usage: Mutex::default() }
    }

    pub(super) fn latest(&self) -> Latest {
        lock(&self.latest).clone()
    }

    /// Refreshes the data for ever. `fleet` has the connections to the individual members.
    pub(super) fn poll(&self, fleet: &mut Fleet<'_>) -> ! {
        let mut surveyor = Surveyor::new(Path::root());
        // This is the full name under which the members list this process among their clients.
        let own_name = fleet.set_name("ui");
        // The previous totals of all clients, from which their rates are computed.
        let mut earlier: Option<(Loads, Instant)> = None;
        loop {
            // A member reports its status and its clients even without a quorum, so these can
            // explain a survey that fails.
            if let Ok(statuses) = Sample::take(|| fleet.statuses()) {
                let names = statuses.value.names.clone();
                lock(&self.latest).statuses = Some(statuses);
                let loads = fleet.loads().unwrap_or_default();
                self.set_rates(earlier.as_ref(), &loads, &names, &own_name);
                earlier = Some((loads, Instant::now()));
            }
            let survey = Sample::take(|| surveyor.survey(fleet));
            let mut latest = lock(&self.latest);
            latest.error = survey.as_ref().err().map(ToString::to_string);
            latest.survey = survey.ok().or(latest.survey.take());
            drop(latest);
            thread::sleep(REFRESH_INTERVAL);
        }
    }

    fn set_rates(
        &self,
        earlier: Option<&(Loads, Instant)>,
        loads: &Loads,
        names: &MemberNames,
        own_name: &str,
    ) {
        let rates = earlier.map(|(earlier, taken_at)| rates(earlier, loads, taken_at.elapsed()));
        let mut rates = rates.unwrap_or_default();
        // On a quiet cluster, the surveys of this page would top its own list.
        rates.retain(|rate| rate.client.name.as_deref() != Some(own_name));
        let missing = loads.iter().filter_map(|(member, loads)| {
            let member = names.label(*member);
            Some(format!("The clients of member {member} are missing: {}", loads.as_ref().err()?))
        });
        let mut latest = lock(&self.latest);
        latest.rates = Arc::new(rates);
        latest.missing_rates = missing.collect();
    }

    /// Measures a subtree. A recent result is reused, so that reloading its page spends at most a
    /// tenth of the time on scans.
    pub(super) fn usage(&self, path: &Path) -> Result<Sample<Usage>, Error> {
        let mut last = lock(&self.usage);
        let is_fresh = |last: &&Sample<Usage>| {
            last.value.path == *path && last.taken_at.elapsed() < SCAN_PAUSE_FACTOR * last.duration
        };
        if let Some(fresh) = last.as_ref().filter(is_fresh) {
            return Ok(fresh.clone());
        }
        // The page lists one level: the children.
        let usage = Sample::take(|| Usage::measure(&self.client, path, 1, CHILDREN_MAX))?;
        Ok(last.insert(usage).clone())
    }
}

impl Latest {
    pub(super) fn member_names(&self) -> MemberNames {
        self.statuses.as_ref().map(|statuses| statuses.value.names.clone()).unwrap_or_default()
    }

    /// Returns the age of the last survey, if the jobs that it shows are out of date.
    pub(super) fn staleness(&self) -> Option<Duration> {
        let survey = self.survey.as_ref()?;
        let age = survey.taken_at.elapsed();
        // The next survey may take as long as the last. Three intervals allow for one that is
        // slower.
        let is_stale = self.error.is_some() || age > 3 * REFRESH_INTERVAL + survey.duration;
        if is_stale { Some(age) } else { None }
    }
}

impl<T> Sample<T> {
    fn take<E>(take: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        let start = Instant::now();
        let value = Arc::new(take()?);
        Ok(Self { value, taken_at: Instant::now(), duration: start.elapsed() })
    }
}

impl<T> Clone for Sample<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), ..*self }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The time for which a measurement is reused, in multiples of its duration.
const SCAN_PAUSE_FACTOR: u32 = 10;
/// The number of a znode's largest children that the tree's page lists.
const CHILDREN_MAX: usize = 100;
