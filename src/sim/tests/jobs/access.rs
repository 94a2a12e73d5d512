//! The controls of jobs under ACLs (docs/design/operating.md, "The authority for a drain"), and the
//! repair of a session's report, which only that session may write.

use testkit::log::LogCapture;

use super::{operating::path, *};
use crate::{
    base::{
        id::SessionId,
        op::{Acl, CreateMode, DigestId, Grant, Identities, Identity, Op, Principal, Rights},
        path::Path,
    },
    core::request::{Consistency, SubmitError},
    service::{
        Schedule,
        operating::{DrainScope, SessionRecord, ttl_to_await},
    },
};

/// A cluster with the tenants `a` and `b`, whose instances share the first machine and its name.
struct Tenants {
    fleet: Fleet,
    log: LogCapture,
}

/// An election, a partition and a schedule of one tenant.
struct Work {
    /// The terms that each of the three jobs has had.
    terms: [Log<Term>; 3],
    _calls: [Task<Result<(), Error>>; 3],
}

impl Tenants {
    fn new() -> Self {
        let fleet = Fleet::new();
        let log = LogCapture::default();
        fleet.client(0).shared().set_logger(log.logger());
        // The name applies to all services of this member, including later ones.
        fleet.service(0).set_name(NAME).unwrap();
        Self { fleet, log }
    }

    /// Returns a new service of a tenant, of the superuser `admin`, or of `anonymous`.
    fn service(&self, user: &str) -> Service {
        let identities = match user {
            "admin" => Identities::superuser(),
            "anonymous" => Identities::none(),
            _ => Identities::new([Identity::Digest(digest(user))]).unwrap(),
        };
        Service::new(self.fleet.client(0).with_identities(identities))
    }

    /// Starts the jobs of `user` below `root`.
    fn start(&mut self, user: &str, root: &str) -> Work {
        let service = self.service(user);
        let terms = [Log::new(), Log::new(), Log::new()];
        let [leads, owns, runs] = terms.clone().map(|terms| {
            move |term| {
                terms.push(term);
                pending::<()>()
            }
        });
        let lead = service.lead(format!("{root}/leader"), leads);
        let own = service.partitions(format!("{root}/group"), 1, move |_, term| owns(term));
        let every = Schedule::every(SECOND);
        let run = service.schedule(format!("{root}/schedule"), every, move |_, term| runs(term));
        Work {
            terms,
            _calls: [self.fleet.spawn(lead), self.fleet.spawn(own), self.fleet.spawn(run)],
        }
    }

    fn put(&mut self, user: &str, path: &str) -> Result<(), Error> {
        self.fleet.wait(self.service(user).put(path, ""))
    }

    /// Lets `user` set the ACL of `at`. A grant is for a tenant, or for `world`.
    fn set_acl(&mut self, user: &str, at: &str, grants: &[(&str, Rights)]) {
        let grant = |&(user, rights): &(&str, Rights)| {
            let principal =
                if user == "world" { Principal::World } else { Principal::Digest(digest(user)) };
            Grant { principal, rights }
        };
        let acl = Acl::new(grants.iter().map(grant)).unwrap();
        self.fleet.wait(self.service(user).client().set_acl(&path(at), acl, None)).unwrap();
    }

    /// Gives each tenant a subtree that only it may change. `/quorate` is created first, and is
    /// open to all, as in a cluster that had jobs before it had ACLs.
    fn protect(&mut self) {
        self.put("anonymous", "/quorate/sessions").unwrap();
        for tenant in ["a", "b"] {
            self.put("admin", &format!("/{tenant}")).unwrap();
            self.set_acl(
                "admin",
                &format!("/{tenant}"),
                &[(tenant, Rights::ALL), ("world", Rights::READ)],
            );
        }
    }

    /// Returns the names of the reports of all sessions.
    fn reports(&mut self) -> Vec<String> {
        self.fleet.wait(self.service("admin").list("/quorate/sessions")).unwrap()
    }

    /// Returns the path of the only record, after more than the 5 s within which a service repairs
    /// it.
    fn await_report(&mut self) -> Path {
        self.fleet.run_for(7 * SECOND);
        let [name] = &self.reports()[..] else { panic!("there must be one record") };
        path(&format!("/quorate/sessions/{name}"))
    }

    /// Returns the number of times that the log has `text`.
    fn count(&self, text: &str) -> usize {
        self.log.text().matches(text).count()
    }
}

impl Work {
    /// Returns the number of the three jobs that are running.
    fn held(&self) -> usize {
        self.terms.iter().filter(|terms| terms.entries().last().is_some_and(Term::is_held)).count()
    }

    fn was_never_disturbed(&self) -> bool {
        let is_undisturbed = |terms: &Log<Term>| terms.len() == 1 && !terms.last().is_stopping();
        self.held() == 3 && self.terms.iter().all(is_undisturbed)
    }
}

fn digest(user: &str) -> DigestId {
    DigestId::new(user, "hash").unwrap()
}

/// Returns the marker that drains this instance of the jobs below `scope`.
fn marker(scope: &str) -> String {
    DrainScope::Subtree(path(scope)).marker(NAME).unwrap().to_string()
}

#[test]
#[ignore = "slow"]
fn a_marker_that_anyone_can_place_drains_only_jobs_that_anyone_may_change() {
    let mut test = Tenants::new();
    test.protect();
    let protected = test.start("b", "/b");
    let open = test.start("b", "/open");
    // Each `Work` has three jobs.
    test.fleet.until(|| protected.held() + open.held() == 6);

    test.put("anonymous", OPEN_MARKER).unwrap();
    test.put("a", &marker("/")).unwrap();
    assert!(test.put("a", &marker("/b")).is_err() && test.put("a", &marker("/b/leader")).is_err());
    // `/quorate` is open to all, so `a` can forge ACLs that look as if an administrator had let it
    // drain instances. The jobs of `b` must not trust those ACLs.
    for at in ["/quorate/drained", "/quorate"] {
        test.set_acl("a", at, &[("a", Rights::ALL), ("world", Rights::READ)]);
    }
    // This covers two of the checks, 5 s apart, of whether a marker counts.
    test.fleet.run_for(12 * SECOND);
    assert!(protected.was_never_disturbed());
    assert_eq!(open.held(), 0);
    // Each of the three protected jobs warns of both markers.
    assert_eq!(test.count("ignores a drain marker"), 2 * 3, "{}", test.log.text());
}

#[test]
#[ignore = "slow"]
fn a_tenant_drains_its_own_jobs_and_a_superuser_all_including_later_ones() {
    let mut test = Tenants::new();
    test.protect();
    // Only a superuser can now place a marker in the root, so such a marker counts for all jobs.
    test.set_acl("admin", "/", &[("world", Rights::READ)]);
    let of_a = test.start("a", "/a");
    let of_b = test.start("b", "/b");
    test.fleet.until(|| of_a.held() + of_b.held() == 6);

    test.put("a", &marker("/a")).unwrap();
    test.fleet.until(|| of_a.held() == 0);
    assert!(test.fleet.wait(test.service("b").delete(marker("/a"))).is_err());
    let later = test.start("a", "/a/later");
    test.fleet.run_for(3 * SECOND);
    assert!(of_b.was_never_disturbed() && later.terms.iter().all(|terms| terms.is_empty()));

    test.put("admin", &marker("/")).unwrap();
    test.fleet.wait(test.service("a").delete(marker("/a"))).unwrap();
    test.fleet.until(|| of_b.held() == 0);
    assert_eq!(of_a.held() + later.held(), 0);
    test.fleet.wait(test.service("admin").delete(marker("/"))).unwrap();
    test.fleet.until(|| of_a.held() + of_b.held() + later.held() == 9);
    // No job has warned of an ignored marker, or of one that it may not read.
    assert_eq!(test.count("ignores a drain marker") + test.count("may not"), 0);
}

#[test]
fn securing_a_job_ends_a_drain_that_anyone_can_have_begun() {
    let mut test = Tenants::new();
    test.put("anonymous", OPEN_MARKER).unwrap();
    let work = test.start("a", "/a");
    test.fleet.run_for(2 * SECOND);
    assert_eq!(work.held(), 0);
    // `/a/schedule` exists already, and so does not inherit the new ACL of `/a`.
    for at in ["/a", "/a/schedule"] {
        test.set_acl("admin", at, &[("a", Rights::ALL)]);
    }
    // While a marker exists, each job checks every 5 s whether that marker counts.
    test.fleet.expect(Duration::ZERO..=7 * SECOND, || work.held() == 3);
}

#[test]
#[ignore = "slow"]
fn an_instance_warns_once_of_a_marker_that_it_may_not_read() {
    let mut test = Tenants::new();
    let work = test.start("a", "/a");
    test.fleet.run_for(2 * SECOND);
    assert_eq!(test.count("may not read its drain marker"), 0);
    test.put("admin", "/quorate/drained").unwrap();
    test.set_acl("admin", "/quorate/drained", &[("b", Rights::ALL)]);
    test.put("b", OPEN_MARKER).unwrap();
    // The instance checks every 10 s whether it may read its markers, so this covers two checks.
    test.fleet.run_for(22 * SECOND);
    assert!(work.was_never_disturbed());
    assert_eq!(test.count("may not read its drain marker"), 1, "{}", test.log.text());
}

#[test]
#[ignore = "slow"]
fn only_its_session_changes_a_record_and_the_member_tells_the_ttl() {
    let mut test = Tenants::new();
    let _work = test.start("b", "/b");
    let report = test.await_report();
    let other = test.service("a");
    let session = test.fleet.wait(other.client().open_session(Service::TTL)).unwrap();
    // A forged TTL would shorten an eviction. Every kind of write must be refused, both without a
    // session and from another one.
    let data = bytes::Bytes::from("quorate:session\nname forged\nttl 1\n");
    for op in [
        Op::Set { path: report.clone(), data: data.clone(), version: None },
        Op::Put { path: report.clone(), data: data.clone() },
        Op::PutLeased { path: report.clone(), data: data.clone(), lease: None },
        Op::PutWithTtl { path: report.clone(), data, ttl: SECOND },
    ] {
        for write in [other.txn(op.clone().into()), session.txn(op.into())] {
            let error = test.fleet.wait(write).unwrap_err();
            assert!(matches!(error, Error::Submit(SubmitError::Reserved { .. })), "{error}");
        }
    }
    let (_, stat) = test.fleet.wait(other.client().get(&report, Consistency::Local)).unwrap();
    let ttl = ttl_to_await(other.client(), stat.owner.unwrap());
    assert_eq!(test.fleet.wait(ttl), Ok(Service::TTL));

    let ended = session.id().lease();
    test.fleet.wait(session.close()).unwrap();
    assert_eq!(test.fleet.wait(ttl_to_await(other.client(), ended)), Ok(Duration::ZERO));
}

#[test]
fn an_eviction_awaits_the_promise_from_before_a_session_was_shortened() {
    let mut fleet = Fleet::of(Fleet::members().config(|config| config.fast_takeover(500 * MS)));
    let terms = Log::new();
    let _call = fleet.lead(&fleet.service(0), "/job", &terms);
    // With a fast takeover, the session is opened with the usual minimum TTL of 2 s, and then
    // shortened to 500 ms. Its first deadline is still ahead.
    fleet.until(|| terms.len() == 1 && terms.last().ttl() == 500 * MS);
    let term = terms.last();
    let claim = fleet.wait(fleet.client(0).exists(&term.fence().path, Consistency::Local));
    let lease = claim.unwrap().unwrap().owner.unwrap();
    let ttl = fleet.wait(ttl_to_await(&fleet.client(1), lease)).unwrap();
    let crate::client::LeaseState::Held { until } = term.state() else { panic!("it is held") };
    let promised = until - fleet.client(0).now();
    assert!(promised > SECOND && ttl >= promised, "{ttl:?} does not cover {promised:?}");
    fleet.run_for(3 * SECOND);
    assert_eq!(fleet.wait(ttl_to_await(&fleet.client(1), lease)), Ok(500 * MS));
}

#[test]
#[ignore = "slow"]
fn a_record_that_was_refused_or_deleted_is_written_again() {
    let mut test = Tenants::new();
    test.put("admin", "/quorate/sessions").unwrap();
    test.set_acl("admin", "/quorate/sessions", &[("world", Rights::READ)]);
    let terms = Log::new();
    let _call = test.fleet.lead(&test.service("a"), "/job", &terms);
    test.fleet.run_for(7 * SECOND);
    assert!(test.reports().is_empty());
    // `a` may write its report but not read it, so the repair must notice the deletions below
    // without a watch.
    test.set_acl("admin", "/quorate/sessions", &[("a", Rights::CREATE | Rights::WRITE)]);
    let report = test.await_report();
    test.fleet.wait(test.service("admin").delete(&report)).unwrap();
    assert_eq!(test.await_report(), report);
    test.fleet.wait(test.service("admin").delete_tree("/quorate")).unwrap();
    assert_eq!(test.await_report(), report);
    let data = test.fleet.wait(test.service("admin").get(&report)).unwrap().unwrap();
    assert_eq!(SessionRecord::parse(&data).unwrap().name, NAME);
    // The job was never interrupted, and the refused report has caused one warning.
    assert_eq!((terms.len(), test.count("cannot name this instance")), (1, 1));
}

#[test]
fn an_instance_warns_if_another_client_has_taken_the_place_of_its_record() {
    let mut test = Tenants::new();
    let _call = test.fleet.lead(&test.service("a"), "/job", &Log::new());
    let report = test.await_report();
    let delete = Op::Delete { path: report.clone(), version: None };
    let create = Op::Create {
        path: report.into(),
        data: "".into(),
        mode: CreateMode::Persistent,
        acl: None,
    };
    test.fleet.wait(test.service("b").txn(crate::base::op::Txn::all([delete, create]))).unwrap();
    test.fleet.run_for(8 * SECOND);
    assert_eq!(test.count("another client has created a znode in its place"), 1);
}

#[test]
fn a_tenant_cannot_take_the_place_of_the_record_of_a_later_session() {
    let mut test = Tenants::new();
    test.put("admin", "/quorate/sessions").unwrap();
    let rights = Rights::READ | Rights::WRITE | Rights::CREATE;
    test.set_acl("admin", "/quorate/sessions", &[("a", rights), ("b", rights)]);
    let other = test.service("b");
    let session = test.fleet.wait(other.client().open_session(Service::TTL)).unwrap();
    let create =
        |at: &Path, mode| Op::Create { path: at.clone().into(), data: "".into(), mode, acl: None };
    // Session ids are consecutive, so the path of the next report is predictable.
    let own = SessionRecord::path(session.id());
    let next = SessionRecord::path(SessionId::new(session.id().as_u64() + 1).unwrap());
    for op in [
        create(&next, CreateMode::Persistent),
        create(&own, CreateMode::PersistentSequential),
        // A put creates its missing ancestors.
        Op::Put { path: next.join("child").unwrap(), data: "".into() },
    ] {
        for write in [other.client().txn(op.clone().into()), session.txn(op.into())] {
            let error = test.fleet.wait(write).unwrap_err();
            assert!(matches!(error, Error::Submit(SubmitError::Reserved { .. })), "{error}");
        }
    }
    let _call = test.fleet.lead(&test.service("a"), "/job", &Log::new());
    assert_eq!(test.await_report(), next);
}

#[test]
#[ignore = "slow"]
fn a_program_can_delete_each_child_of_the_root_after_a_job() {
    for is_remote in [false, true] {
        let mut fleet = Fleet::of(Fleet::members().outside(is_remote));
        let service = fleet.service(0);
        // The job lasts long enough for its session to write a report below `/quorate`.
        let hold = service.sleep(2 * SECOND);
        fleet.wait(service.with_lock("/app/lock", |_| hold)).unwrap().unwrap();
        let names = fleet.wait(service.list("/")).unwrap();
        assert_eq!(names, ["app", "quorate"]);
        for name in names {
            fleet.wait(service.delete_tree(format!("/{name}"))).unwrap();
        }
        fleet.run_for(7 * SECOND);
        // The repair of reports, which runs every 5 s, has not created `/quorate` again.
        assert_eq!(fleet.wait(service.list("/")), Ok(Vec::new()));
    }
}

/// The name of the instance.
const NAME: &str = "host";
/// The marker that drains all jobs of the instance, in a place where any client may create it.
const OPEN_MARKER: &str = "/quorate/drained/host";
