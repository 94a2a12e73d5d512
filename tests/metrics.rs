//! Tests the metrics that running members publish to the application's exporter.
//!
//! The tests share the exporter of the process, so each gives its members ids that no other uses.
//! These are the second argument of `drivers`, which starts real members.

#![expect(clippy::unwrap_used, reason = "a failed setup fails the test")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    ops::RangeInclusive,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use fixtures::cluster::drivers;
use futures_util::FutureExt;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use quorate::{
    Member, Service, client::Error, error::SubmitError, service::FailurePolicy, tree::CreateMode,
};
use testkit::{ports, wait};

/// An exporter that keeps the last value of each series, and the sample count of each histogram.
#[derive(Clone, Default)]
struct Exporter(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// The kind and unit of each metric, by name.
    described: BTreeMap<String, (&'static str, Unit)>,
    values: BTreeMap<Key, f64>,
}

/// The handle through which one series of an exporter is updated.
struct Series(Exporter, Key);

impl Exporter {
    /// Returns the exporter of this process.
    fn installed() -> &'static Self {
        static EXPORTER: OnceLock<Exporter> = OnceLock::new();
        EXPORTER.get_or_init(|| {
            let exporter = Self::default();
            assert!(metrics::set_global_recorder(exporter.clone()).is_ok());
            exporter
        })
    }

    /// Returns a member's value of a series, given as `name{label=value}` without the member label.
    /// Returns NaN if there is no such series.
    fn value(&self, member: impl Display, series: &str) -> f64 {
        let seen = self.0.lock().unwrap();
        // Returns whether the key is this member's, and its series as `name{label=value}`.
        let of = |key: &Key| {
            let labels = key.labels().map(|it| format!("{}={}", it.key(), it.value()));
            let (own, others): (Vec<_>, Vec<_>) = labels.partition(|it| it.starts_with("member="));
            assert_eq!(own.len(), 1, "{key}");
            let others = if others.is_empty() { String::new() } else { others.join(",") };
            (own[0] == format!("member={member}"), format!("{}{{{others}}}", key.name()))
        };
        let series = if series.contains('{') { series.to_owned() } else { format!("{series}{{}}") };
        let found = seen.values.iter().find(|(key, _)| of(key) == (true, series.clone()));
        found.map_or(f64::NAN, |(_, value)| *value)
    }

    fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        wait::until(what, || holds(self));
    }

    /// Returns the member that reports being the leader.
    fn leader(&self, members: RangeInclusive<u64>) -> u64 {
        let leads = |id: &u64| self.value(*id, "quorate_role{role=leader}") == 1.0;
        wait::until_some("one leads", || members.clone().find(leads))
    }

    fn describe(&self, name: &KeyName, kind: &'static str, unit: Option<Unit>) {
        let described = (kind, unit.expect("each has one"));
        self.0.lock().unwrap().described.insert(name.as_str().to_owned(), described);
    }

    fn series(&self, key: &Key) -> Arc<Series> {
        Arc::new(Series(self.clone(), key.clone()))
    }
}

impl Recorder for Exporter {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(&name, "counter", unit);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(&name, "gauge", unit);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(&name, "histogram", unit);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.series(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.series(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let series = self.series(key);
        // This enters the series with a count of 0.
        series.change(|count| count);
        Histogram::from_arc(series)
    }
}

impl Series {
    fn change(&self, to: impl FnOnce(f64) -> f64) {
        let mut seen = self.0.0.lock().unwrap();
        let value = seen.values.entry(self.1.clone()).or_default();
        *value = to(*value);
    }
}

impl CounterFn for Series {
    fn increment(&self, by: u64) {
        self.change(|value| value + by as f64);
    }

    fn absolute(&self, value: u64) {
        self.change(|before| before.max(value as f64));
    }
}

impl GaugeFn for Series {
    fn increment(&self, by: f64) {
        self.change(|value| value + by);
    }

    fn decrement(&self, by: f64) {
        self.change(|value| value - by);
    }

    fn set(&self, value: f64) {
        self.change(|_| value);
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        assert!((0.0..60.0).contains(&value), "{} took {value} s", self.1);
        self.change(|count| count + 1.0);
    }
}

#[test]
fn writes_and_elections_move_the_numbers_of_their_members() {
    let (exporter, data) = (Exporter::installed(), tempfile::tempdir().unwrap());
    let mut members = drivers(data.path(), 1..=3, |it| it);
    let client = members[0].client().clone();
    for n in 0..20 {
        let path = format!("/n{n}").parse().unwrap();
        client.create(&path, "data", CreateMode::Persistent).wait().unwrap();
    }
    // This znode exists, so the write counts as refused.
    client.create(&"/n1".parse().unwrap(), "", CreateMode::Persistent).wait().unwrap_err();
    let answered = |outcome| format!("quorate_requests_total{{kind=write,outcome={outcome}}}");
    exporter.until("the writes are counted", |it| it.value(1, &answered("refused")) == 1.0);
    assert_eq!(exporter.value(1, &answered("ok")), 20.0);
    assert_eq!(exporter.value(2, &answered("ok")), 0.0, "nobody has asked that one");
    // In contrast, the read of a missing znode counts as `ok`.
    let read = |outcome| format!("quorate_requests_total{{kind=read,outcome={outcome}}}");
    let missing = "/missing".parse().unwrap();
    client.get(&missing, quorate::Consistency::Linearizable).wait().unwrap_err();
    exporter.until("the read is counted", |it| it.value(1, &read("ok")) >= 1.0);
    assert_eq!(exporter.value(1, &read("refused")), 0.0);
    let leader = exporter.leader(1..=3);
    assert_eq!(exporter.value(leader, "quorate_has_leader"), 1.0);
    // A histogram's value is its number of samples, here at least one for each create.
    assert!(exporter.value(leader, "quorate_commit_seconds") >= 20.0);
    for member in 1..=3 {
        let peer = format!("quorate_peer_connected{{peer={}}}", member % 3 + 1);
        exporter.until("all have the tree", |it| it.value(member, "quorate_znodes") > 20.0);
        exporter.until("all are connected", |it| it.value(member, &peer) == 1.0);
        let value = |series: &str| exporter.value(member, series);
        assert!(value("quorate_fsync_seconds") > 0.0 && value("quorate_apply_seconds") > 0.0);
        // The data of the 20 znodes alone has 80 bytes.
        assert!(value("quorate_log_bytes") > 0.0 && value("quorate_tree_bytes") > 80.0);
        assert!(value("quorate_elections_total") >= 1.0);
        assert_eq!(value("quorate_refusals_total{reason=overloaded}"), 0.0);
    }
    exporter.until("all keep up", |it| it.value(leader, "quorate_members_behind") == 0.0);

    let other = leader % 3 + 1;
    let before = exporter.value(other, "quorate_elections_total");
    members.remove(leader as usize - 1).stop();
    assert_eq!(exporter.value(leader, "quorate_role{role=leader}"), 0.0, "it was stopped");
    // A stopped member sets this gauge to NaN, because 0 would look like a lost quorum.
    assert!(exporter.value(leader, "quorate_has_leader").is_nan(), "it triggers no alert");
    exporter.until("an election", |it| it.value(other, "quorate_elections_total") > before);
    exporter.until("its time", |it| it.value(other, "quorate_election_seconds") > 0.0);
    let next = exporter.leader(1..=3);
    exporter.until("one is missed", |it| it.value(next, "quorate_members_behind") == 1.0);
}

#[test]
fn a_refusal_is_counted_under_its_reason() {
    let (exporter, data) = (Exporter::installed(), tempfile::tempdir().unwrap());
    // A session may make one operation per second, with a burst of one.
    let members = drivers(data.path(), [11], |it| it.session_rate(1, 1));
    let session = members[0].client().open_session(wait::NEVER).wait().unwrap();
    let write = || session.set(&quorate::Path::root(), "", None).wait();
    let refused = wait::until_some("a refusal", || write().err());
    assert!(matches!(refused, Error::Submit(SubmitError::RateLimited { .. })), "{refused:?}");
    let series = |reason| format!("quorate_refusals_total{{reason={reason}}}");
    exporter.until("it is counted", |it| it.value(11, &series("rate_limited")) == 1.0);
    assert_eq!(exporter.value(11, &series("overloaded")), 0.0);
}

#[test]
fn an_instance_publishes_while_it_waits_and_retires_the_series_of_an_old_id() {
    let (exporter, data) = (Exporter::installed(), tempfile::tempdir().unwrap());
    let address = ports::socket_address();
    let builder = |dir| {
        Member::builder("instances")
            .data(data.path().join(dir))
            .founders([address])
            .found_at_once(true)
    };
    let learner = builder("learner").listen("127.0.0.1:0").start().unwrap();
    // An instance that has no member id yet publishes under the id `none`.
    exporter.until("it reports waiting", |it| it.value("none", "quorate_waiting") == 1.0);
    assert_eq!(exporter.value("none", "quorate_has_leader"), 0.0);

    let founder = builder("founder").listen(address).found_at_once(true).start().unwrap();
    let joined_id =
        || learner.client().status().wait().ok().filter(|it| it.belongs).map(|it| it.id);
    exporter.until("it joins", |_| joined_id().is_some());
    let old = joined_id().unwrap();
    exporter.until("it has a leader", |it| it.value(old, "quorate_has_leader") == 1.0);
    assert!(exporter.value("none", "quorate_has_leader").is_nan());
    assert_eq!(exporter.value("none", "quorate_waiting"), 0.0);
    let voter = founder.client().status().wait().unwrap().id.to_string();
    // All learners share the label `other`, so their changing ids add no series.
    let connected = "quorate_peer_connected{peer=other}";
    exporter.until("it is a peer", |it| it.value(&voter, connected) == 1.0);

    // A removed instance rejoins under a new id.
    founder.client().remove(old).wait().unwrap();
    exporter.until("it rejoins", |_| joined_id().is_some_and(|id| id != old));
    // The old id had the role `ended` until its node was replaced, which has reset its gauges.
    assert_eq!(exporter.value(old, "quorate_role{role=ended}"), 0.0);
    assert!(exporter.value(old, "quorate_has_leader").is_nan());
    assert!(exporter.value(old, "quorate_disk_free_bytes").is_nan());

    let seen = exporter.0.lock().unwrap();
    let of_founder = |key: &&Key| key.labels().next().is_some_and(|it| it.value() == voter);
    let labels = seen.values.keys().filter(of_founder).flat_map(Key::labels);
    let peers: BTreeSet<_> =
        labels.filter(|it| it.key() == "peer").map(|it| it.value().to_owned()).collect();
    // The members publish when they stop, so the exporter's lock must be free by then, even if the
    // assertion fails.
    drop(seen);
    assert_eq!(peers, BTreeSet::from(["other".to_owned()]));
}

#[test]
fn recipes_count_their_holders_and_waiters_under_a_bounded_number_of_paths() {
    let exporter = Exporter::default();
    let value = |name: &str, recipe: &str, path: &str| {
        let labels = [("recipe", recipe.to_owned()), ("path", path.to_owned())];
        let key = Key::from_parts(format!("quorate_recipe_{name}"), &labels);
        exporter.0.lock().unwrap().values.get(&key).copied()
    };
    let data = tempfile::tempdir().unwrap();
    let members = drivers(data.path(), [31], |config| config);
    let service = Service::with_ttl(members[0].client().clone(), wait::NEVER);
    metrics::with_local_recorder(&exporter, || {
        let permit = service.semaphore("/s", 1);
        let counts = || ["holders", "waiters"].map(|name| value(name, "semaphore", "/s"));
        let job = |_| {
            let mut waiter = Box::pin(permit.run(async |_| ()));
            assert!(waiter.as_mut().now_or_never().is_none());
            assert_eq!(counts(), [Some(1.0), Some(1.0)]);
        };
        permit.run_blocking(job).unwrap();
        assert_eq!(counts(), [Some(0.0), Some(0.0)]);
        // A histogram's value is its number of samples. Only the call that got the permit has one.
        assert_eq!(value("wait_seconds", "semaphore", "/s"), Some(1.0));

        service.barrier("/b", 1).wait().unwrap();
        assert_eq!(value("waiters", "barrier", "/b"), Some(0.0));
        assert_eq!(value("wait_seconds", "barrier", "/b"), Some(1.0));

        let recorded = |name: &str, recipe: &str, path: &str| {
            let labels = [("recipe", recipe.to_owned()), ("path", path.to_owned())];
            let key = Key::from_parts(format!("quorate_{name}"), &labels);
            exporter.0.lock().unwrap().values.get(&key).copied()
        };
        let owned = || recorded("partitions_owned", "partitions", "/p");
        let job = async |_, _| owned().ok_or("no gauge");
        assert_eq!(service.partitions("/p", 1, job).wait(), Ok(1.0));
        assert_eq!(owned(), Some(0.0));
        assert_eq!(recorded("partition_moves_total", "partitions", "/p"), Some(1.0));

        let scheduler = Service::with_ttl(service.client().clone(), wait::NEVER);
        let schedule = quorate::service::Schedule::every(Duration::from_millis(10));
        scheduler.schedule_blocking("/t", schedule, |_, _| drop(scheduler.close())).unwrap_err();
        assert_eq!(recorded("schedule_lateness_seconds", "schedule", "/t"), Some(1.0));

        // Only the first 64 paths of a recipe get their own label. The other six share `other`.
        for order in 0..70 {
            service.with_lock_blocking(format!("/orders/{order}"), |_| ()).unwrap();
        }
        assert_eq!(value("wait_seconds", "lock", "/orders/63"), Some(1.0));
        assert_eq!(value("wait_seconds", "lock", "other"), Some(6.0));
    });
    // The manual must list each metric that the recipes have described.
    let page = include_str!("../docs/observing.md");
    for (name, (kind, _)) in &exporter.0.lock().unwrap().described {
        assert!(page.contains(&format!("| `{name}` | {kind} |")), "{name}");
    }
}

#[test]
fn a_snapshot_is_timed() {
    let exporter = Exporter::installed();
    let data = tempfile::tempdir().unwrap();
    let mut limits = quorate::options::Limits::default();
    limits.snapshot_log_bytes = 1 << 10;
    let members = drivers(data.path(), [51], |config| config.limits(limits.clone()));
    let service = Service::with_ttl(members[0].client().clone(), wait::NEVER);
    exporter.until("two snapshots", |exporter| {
        service.put("/a", vec![0; 1 << 10]).wait().unwrap();
        exporter.value(51, "quorate_snapshot_seconds") >= 2.0
    });
}

#[test]
fn alerts_can_see_a_first_loss_and_tell_a_vacant_election_from_a_finished_one() {
    let exporter = Exporter::default();
    let total = |name: &str, path: &str| {
        let seen = exporter.0.lock().unwrap();
        let is_wanted =
            |key: &Key| key.name() == name && key.labels().any(|label| label.value() == path);
        let series = seen.values.iter().filter(|(key, _)| is_wanted(key));
        series.map(|(_, value)| *value).reduce(|sum, value| sum + value)
    };
    let data = tempfile::tempdir().unwrap();
    let members = drivers(data.path(), [52], |config| config);
    // A failed job is not restarted during the test, so its election stays vacant.
    let policy = FailurePolicy::restart(|_| {}).delays(wait::NEVER, wait::NEVER);
    let service = Service::with_ttl(members[0].client().clone(), wait::NEVER);
    let service = service.with_failure_policy(policy);
    metrics::with_local_recorder(&exporter, || {
        // A counter must be published as 0 before its first event, or an alert would see no
        // increase.
        service.write_lock("/lock").run_blocking(|_| ()).unwrap();
        assert_eq!(total("quorate_recipe_losses_total", "/lock"), Some(0.0));

        service.lead_blocking("/finished", |_| ()).unwrap();
        assert_eq!(total("quorate_job_failures_total", "/finished"), Some(0.0));
        assert_eq!(total("quorate_recipe_waiters", "/finished"), Some(0.0));

        let mut failing = Box::pin(service.lead("/vacant", |term| async move { term.fail("no") }));
        wait::until("a waiter after the failure", || {
            assert!(failing.as_mut().now_or_never().is_none());
            total("quorate_job_failures_total", "/vacant") == Some(1.0)
                && total("quorate_recipe_waiters", "/vacant") == Some(1.0)
        });
        assert_eq!(total("quorate_recipe_holders", "/vacant"), Some(0.0));
    });
}

/// `docs/observing.md` must list the name, kind, unit and labels of each metric.
#[test]
fn the_manual_lists_every_metric() {
    let (exporter, data) = (Exporter::installed(), tempfile::tempdir().unwrap());
    let members = drivers(data.path(), 21..=22, |it| it);
    members[0].client().open_session(wait::NEVER).wait().unwrap();
    let published = || {
        let seen = exporter.0.lock().unwrap();
        let mut rows = BTreeSet::new();
        for key in seen.values.keys() {
            let labels: Vec<_> = key.labels().map(|it| it.key().to_owned()).collect();
            let (kind, unit) = seen.described.get(key.name()).expect("it is described");
            let unit = if *unit == Unit::Count { "" } else { unit.as_str() };
            assert_eq!(labels[0], "member");
            rows.insert([key.name(), kind, unit, &labels[1..].join(", ")].map(str::to_owned));
        }
        rows
    };
    // Only a member with TLS publishes the two gauges of its certificates. tests/operating checks
    // those.
    const CERTIFICATE_GAUGES: usize = 2;
    let described = || exporter.0.lock().unwrap().described.len();
    exporter.until("each has a series", |_| published().len() + CERTIFICATE_GAUGES >= described());
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/observing.md"));
    let page = page.unwrap().replace('`', "");
    let (of_members, _) = page.split_once("### Recipes").unwrap();
    let rows = of_members.lines().filter(|line| line.starts_with("| quorate_"));
    let rows = rows.filter(|line| !line.starts_with("| quorate_certificate_"));
    let cells = |row: &str| row.split('|').map(|it| it.trim().to_owned()).collect::<Vec<_>>();
    let told = rows.map(|row| <[String; 4]>::try_from(cells(row)[1..=4].to_vec()).unwrap());
    assert_eq!(published(), told.collect::<BTreeSet<_>>());
}
