//! Each long-lived handle of a service meets each lasting refusal (docs/design/service.md, "Lasting
//! refusals").
//!
//! While the refusal lasts, a handle works, has ended with an error, or has the cause reported.
//! After it, the handle works or has ended. Registrations and followers never end.
//!
//! `Scene::play` begins a refusal, checks every handle after 25 s, ends the refusal, and checks
//! again after 35 s. All paths are below `/app`, which is the *parent*.

use futures_util::FutureExt;
use testkit::{length, log::LogCapture};

use super::{
    fixtures::{add_remote_client, children, everyone},
    operating::path,
    *,
};
use crate::{
    base::{
        config::Limits,
        op::{Filter, Identities, Op, Quota, Rights, Txn},
        release::Release,
    },
    client::{Completion, LeaseState, Session, Watcher},
    service::{Followed, Schedule},
};

/// A cause for which the cluster keeps refusing requests. The first three are ACLs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Refusal {
    NoRead,
    NoWrite,
    NoDelete,
    Quota,
    ZnodeLimit,
    SessionLimit,
    /// The service's member has no room for another watch.
    WatchLimit,
    /// The parent of all paths is deleted, and can be created again.
    DeletedParent,
    /// The parent is deleted, and the root denies its creation.
    ForbiddenParent,
    /// The parent is deleted while nothing in it is readable, so no event reports that.
    HiddenDeletion,
}

/// The time at which the service loses its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    Never,
    BeforeRefusal,
    DuringRefusal,
}

/// The condition of a handle, as its application and the tree show it.
#[derive(PartialEq, Debug)]
enum Condition {
    Works,
    /// It has told the application that it is over.
    Ended,
    /// It does not work, and this is the error that it shows.
    Down(Option<Error>),
}

/// One handle of the service, and the means to find its condition.
struct Handle {
    /// Its name in a report. The prefixes `source` and `follower` select further checks.
    kind: &'static str,
    /// The path that a warning must name.
    path: &'static str,
    condition: Box<dyn FnMut(&mut Fleet) -> Condition>,
}

/// One service with all its handles, and an administrator on another machine.
struct Scene {
    fleet: Fleet,
    /// The index of the service's machine.
    host: usize,
    log: LogCapture,
    admin: Service,
    handles: Vec<Handle>,
    /// The sessions that use up the limit.
    sessions: Vec<Session>,
    /// The watches that use up the limit.
    watchers: Vec<Watcher>,
}

#[test]
fn each_handle_resumes_after_a_full_quota_and_a_lost_session() {
    // This one case, on a remote client, also runs without the slow tests.
    assert_eq!(Scene::new(true).play(Refusal::Quota, Loss::DuringRefusal), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn each_handle_on_a_member_reports_each_refusal_and_then_resumes_or_has_ended() {
    check_all(false, length::pick(&[Loss::DuringRefusal][..], &LOSSES));
}

#[test]
#[ignore = "slow"]
fn each_handle_of_a_remote_client_reports_each_refusal_and_then_resumes_or_has_ended() {
    check_all(true, length::pick(&[Loss::BeforeRefusal][..], &LOSSES));
}

fn check_all(is_remote: bool, losses: &[Loss]) {
    let mut faults = Vec::new();
    for refusal in REFUSALS {
        // The only member also serves the administrator, whose checks need watches.
        if is_remote && refusal == Refusal::WatchLimit {
            continue;
        }
        for &loss in losses {
            for fault in Scene::new(is_remote).play(refusal, loss) {
                faults.push(format!("{refusal:?}, {loss:?}: {fault}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

impl Scene {
    fn new(is_remote: bool) -> Self {
        let limits = Limits {
            nodes_max: NODES_MAX,
            sessions_max: 8,
            watches_max: WATCHES_MAX,
            ..Limits::default()
        };
        let builder = Cluster::builder().nodes(if is_remote { 1 } else { 3 });
        let mut fleet = Fleet::of(builder.config(move |config| config.limits(limits.clone())));
        let admin = fleet.client(fleet.nodes.len() - 1).with_identities(Identities::superuser());
        let host = if is_remote { add_remote_client(&mut fleet) } else { 0 };
        let log = LogCapture::default();
        // With a failure policy, the calls that run jobs outlast a full quota or a reached limit.
        let service = fleet.service(host).with_failure_policy(Log::<JobFailure>::new().policy());
        service.client().shared().set_logger(log.logger());

        let admin = Service::new(admin);
        let mut scene = Self {
            fleet,
            host,
            log,
            admin,
            handles: Vec::new(),
            sessions: Vec::new(),
            watchers: Vec::new(),
        };
        for at in ["/app/value", "/app/tree/a/b", "/app/tree/c"] {
            scene.fleet.wait(scene.admin.put(at, "1")).unwrap();
        }
        scene.add_registration(&service);
        scene.add_followers(&service);
        scene.add_jobs(&service);
        scene.add_claims(&service);
        scene.add_numbers(&service);
        scene.fleet.run_for(3 * SECOND);
        for handle in &mut scene.handles {
            assert_eq!((handle.condition)(&mut scene.fleet), Condition::Works, "{}", handle.kind);
        }
        scene
    }

    /// Returns a description of each handle that breaks the rule at the top of this file.
    fn play(mut self, refusal: Refusal, loss: Loss) -> Vec<String> {
        if loss == Loss::BeforeRefusal {
            self.lose_session(|_| {});
            self.fleet.run_for(5 * SECOND);
        }
        self.begin(refusal);
        if loss == Loss::DuringRefusal {
            // The end of the session makes room under the limits, which must be used up again
            // before the service returns.
            self.lose_session(|scene| scene.exhaust(refusal));
        }
        // These changes let a stale follower show. A quota or a limit may refuse them, too.
        let _ = self.fleet.wait(self.admin.delete("/app/tree/a/b"));
        let _ = self.fleet.wait(self.admin.txn(set("/app/value", "2")));
        self.exhaust(refusal);
        // This covers the 10 s after which a service warns, and its periodic checks.
        self.fleet.run_for(25 * SECOND);

        let mut faults = Vec::new();
        let warnings = self.log.take_warnings();
        for Handle { kind, path, condition } in &mut self.handles {
            let Condition::Down(error) = condition(&mut self.fleet) else { continue };
            let names_cause = |text: &str| text.contains(refusal.cause());
            // A source of ids or counts returns the error to its caller, so it needs no warning.
            let has_caller = kind.starts_with("source");
            let is_logged = warnings.iter().any(|line| line.contains(*path) && names_cause(line));
            if !has_caller && !is_logged {
                faults.push(format!("no warning says why the {kind} is down"));
            }
            let shows_errors = has_caller || kind.starts_with("follower");
            if shows_errors && !error.as_ref().is_some_and(|e| names_cause(&e.to_string())) {
                faults.push(format!("the {kind} does not show the cause: {error:?}"));
            }
        }

        self.end(refusal);
        // The longest delay before a retry is 30 s.
        self.fleet.run_for(35 * SECOND);
        for Handle { kind, condition, .. } in &mut self.handles {
            if let Condition::Down(error) = condition(&mut self.fleet) {
                faults.push(format!("the {kind} has not resumed: {error:?}"));
            }
        }
        faults
    }

    fn add(
        &mut self,
        kind: &'static str,
        path: &'static str,
        condition: impl FnMut(&mut Fleet) -> Condition + 'static,
    ) {
        self.handles.push(Handle { kind, path, condition: Box::new(condition) });
    }

    fn add_registration(&mut self, service: &Service) {
        let here = self.fleet.wait(service.register("/app/instances", "here")).unwrap();
        let admin = self.admin.clone();
        self.add("registration", "/app/instances", move |fleet| {
            let listed = fleet.wait(admin.living("/app/instances")).unwrap().latest();
            let state = here.states().next_timeout(Duration::ZERO);
            works_if(listed == ["here"] && matches!(state, Some(LeaseState::Held { .. })))
        });
    }

    fn add_followers(&mut self, service: &Service) {
        self.add_follower("follower", "/app/value", service, |s, at| s.follow(at));
        self.add_follower("follower of a tree", "/app/tree", service, |s, at| s.follow_tree(at));
        self.add_follower("follower of instances", "/app/instances", service, |s, at| s.living(at));
        self.add_follower("follower of a leader", "/app/candidate", service, |service, at| {
            service.follow_leader(at)
        });
        self.add_follower("follower of partitions", "/app/group", service, |service, at| {
            service.follow_partitions(at)
        });
        #[cfg(feature = "serde")]
        {
            let value = self.fleet.wait(service.follow_json::<u32>("/app/value")).unwrap();
            let admin = self.admin.clone();
            self.add("follower of JSON", "/app/value", move |fleet| {
                let is_right = fleet.wait(admin.get_json("/app/value")) == Ok(value.latest());
                follower_condition(is_right, value.error())
            });
        }
    }

    /// Adds a follower, which must show the same as a new one of the administrator.
    fn add_follower<T: PartialEq + 'static>(
        &mut self,
        kind: &'static str,
        at: &'static str,
        service: &Service,
        follow: fn(&Service, &str) -> Completion<Followed<T>>,
    ) {
        let followed = self.fleet.wait(follow(service, at)).unwrap();
        let admin = self.admin.clone();
        self.add(kind, at, move |fleet| {
            let truth = fleet.wait(follow(&admin, at)).unwrap();
            follower_condition(truth.latest() == followed.latest(), followed.error())
        });
    }

    fn add_jobs(&mut self, service: &Service) {
        let candidate = self.fleet.wait(service.join_election("/app/candidate", "me")).unwrap();
        self.add("candidate", "/app/candidate", move |_| {
            match candidate.elected().now_or_never() {
                Some(Ok(_)) => Condition::Works,
                Some(Err(_)) => Condition::Ended,
                None => Condition::Down(None),
            }
        });

        let terms = Log::new();
        let call = self.fleet.lead(service, "/app/leader", &terms);
        self.add("leader", "/app/leader", move |_| job_condition(&call, terms.last().is_held()));

        let call = self.fleet.spawn(service.partitions("/app/group", 1, |_, _| pending::<()>()));
        let owner = service.clone();
        self.add("partition", "/app/group", move |_| {
            job_condition(&call, owner.partition_term("/app/group", 0).is_some())
        });

        let runs = Log::new();
        let started = runs.clone();
        let schedule = Schedule::every(2 * SECOND);
        let call = self.fleet.spawn(service.schedule("/app/schedule", schedule, move |_, _| {
            started.push(());
            async {}
        }));
        self.add("schedule", "/app/schedule", move |fleet| {
            runs.take();
            fleet.run_for(3 * SECOND);
            job_condition(&call, !runs.is_empty())
        });
    }

    /// Adds the handles that end with their session, and that the service does not restore.
    fn add_claims(&mut self, service: &Service) {
        let locks = [
            ("lock", "/app/lock", service.lock("/app/lock")),
            // A semaphore keeps its claims below its child `leases`.
            ("permit", "/app/permits/leases", service.semaphore("/app/permits", 2)),
        ];
        for (kind, at, lock) in locks {
            let held = self.fleet.wait(lock.acquire()).unwrap();
            let admin = self.admin.clone();
            self.add(kind, at, move |fleet| match held.term().state() {
                LeaseState::Lost => Condition::Ended,
                _ => works_if(fleet.wait(admin.living(at)).unwrap().latest().len() == 1),
            });
        }

        let lease = self.fleet.wait(service.grant_lease(5 * SECOND)).unwrap();
        // A lease has no path that a warning could name.
        self.add("lease", "", move |_| match lease.state() {
            LeaseState::Lost => Condition::Ended,
            state => works_if(matches!(state, LeaseState::Held { .. })),
        });
    }

    /// Adds the handles that write only during a call.
    fn add_numbers(&mut self, service: &Service) {
        // With blocks of one id, each call needs a write.
        let ids = service.ids("/app/ids", 1);
        self.add("source of ids", "/app/ids", move |fleet| match fleet.wait(ids.next()) {
            Ok(_) => Condition::Works,
            Err(error) => Condition::Down(Some(error)),
        });
        let counter = service.counter("/app/counter");
        self.add("source of counts", "/app/counter", move |fleet| {
            match fleet.wait(counter.add(1)) {
                Ok(count) => works_if(count > 0),
                Err(error) => Condition::Down(Some(error)),
            }
        });
    }

    /// Cuts the service off until its session has expired, calls `meanwhile`, and then reconnects
    /// the service.
    fn lose_session(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        self.fleet.isolate(self.host);
        self.fleet.run_for(Service::TTL + 3 * SECOND);
        meanwhile(self);
        for other in self.fleet.nodes.clone() {
            self.fleet.cluster.mend(self.fleet.nodes[self.host], other);
        }
    }

    fn begin(&mut self, refusal: Refusal) {
        let unreadable = Rights::CREATE | Rights::WRITE | Rights::DELETE;
        match refusal {
            Refusal::NoRead | Refusal::HiddenDeletion => self.grant(unreadable),
            Refusal::NoWrite => self.grant(Rights::READ | Rights::DELETE),
            Refusal::NoDelete => self.grant(Rights::READ | Rights::CREATE | Rights::WRITE),
            Refusal::Quota => self.set_quota(Some(1)),
            Refusal::ForbiddenParent => self.grant_on_root(Rights::READ),
            Refusal::ZnodeLimit | Refusal::SessionLimit | Refusal::WatchLimit => {
                self.exhaust(refusal)
            }
            Refusal::DeletedParent => {}
        }
        let deletions = [Refusal::DeletedParent, Refusal::ForbiddenParent, Refusal::HiddenDeletion];
        if deletions.contains(&refusal) {
            self.fleet.wait(self.admin.delete_tree("/app")).unwrap();
        }
    }

    /// Uses up the room that the limit of `refusal` leaves.
    fn exhaust(&mut self, refusal: Refusal) {
        let client = self.admin.client().clone();
        if refusal == Refusal::SessionLimit {
            while let Ok(session) = self.fleet.wait(client.open_session(60 * SECOND)) {
                self.sessions.push(session);
            }
        } else if refusal == Refusal::WatchLimit {
            self.watchers.extend(use_up_watches(&mut self.fleet, self.host));
        } else if refusal == Refusal::ZnodeLimit {
            loop {
                let name = format!("/filler/{}", self.fleet.cluster.now().as_nanos());
                if self.fleet.wait(self.admin.put(name, "")).is_err() {
                    break;
                }
            }
        }
    }

    fn end(&mut self, refusal: Refusal) {
        match refusal {
            Refusal::NoRead | Refusal::NoWrite | Refusal::NoDelete => self.grant(Rights::ALL),
            Refusal::Quota => self.set_quota(None),
            Refusal::ForbiddenParent => self.grant_on_root(Rights::ALL),
            Refusal::ZnodeLimit => {
                self.fleet.wait(self.admin.delete_tree("/filler")).unwrap();
            }
            Refusal::SessionLimit => self.sessions.clear(),
            Refusal::WatchLimit => self.watchers.clear(),
            // The ACLs of `HiddenDeletion` were deleted with the parent.
            Refusal::DeletedParent | Refusal::HiddenDeletion => {}
        }
    }

    /// Grants `rights` to everyone, on the parent and all its descendants.
    fn grant(&mut self, rights: Rights) {
        // A znode may vanish between the listing and the change.
        for _ in 0..10 {
            let tree = self.fleet.wait(self.admin.follow_tree("/app")).unwrap().latest();
            let paths = tree.keys().cloned();
            let ops = paths.map(|path| Op::SetAcl { path, acl: everyone(rights), version: None });
            if self.fleet.wait(self.admin.txn(Txn::all(ops))).is_ok() {
                return;
            }
        }
        panic!("the ACLs cannot be changed");
    }

    fn grant_on_root(&mut self, rights: Rights) {
        self.fleet.wait(self.admin.client().set_acl(&path("/"), everyone(rights), None)).unwrap();
    }

    fn set_quota(&mut self, nodes: Option<u64>) {
        let quota = nodes.map(|max| Quota { nodes_hard: Some(max), ..Quota::default() });
        self.fleet.wait(self.admin.client().set_quota(&path("/app"), quota)).unwrap();
    }
}

impl Refusal {
    /// Returns the text by which an error or a warning names this cause.
    fn cause(self) -> &'static str {
        match self {
            Self::Quota => "quota exceeded",
            Self::ZnodeLimit | Self::SessionLimit => "limit exceeded",
            Self::WatchLimit => "watches_max",
            _ => "permission denied",
        }
    }
}

fn set(at: &str, data: &'static str) -> Txn {
    Op::Set { path: path(at), data: data.into(), version: None }.into()
}

fn works_if(works: bool) -> Condition {
    if works { Condition::Works } else { Condition::Down(None) }
}

fn follower_condition(is_right: bool, error: Option<Error>) -> Condition {
    if is_right && error.is_none() { Condition::Works } else { Condition::Down(error) }
}

fn job_condition(call: &Task<Result<(), Error>>, runs: bool) -> Condition {
    if matches!(call.output(), Some(Err(_))) { Condition::Ended } else { works_if(runs) }
}

#[test]
fn a_follower_that_may_not_read_its_path_shows_that_from_the_start() {
    super::hidden::on_each_host(|fleet, service, log| {
        fleet.wait(service.put("/secret/value", "1")).unwrap();
        let set_rights = |fleet: &mut Fleet, rights| {
            let admin = fleet.client(0).with_identities(Identities::superuser());
            fleet.wait(admin.set_acl(&path("/secret"), everyone(rights), None)).unwrap();
        };
        set_rights(fleet, Rights::WRITE);
        let value = fleet.wait(service.follow("/secret")).unwrap();
        assert!(value.error().unwrap().to_string().contains("permission denied"));
        assert!(fleet.wait(service.living("/secret")).unwrap().error().is_some());
        assert_eq!(fleet.wait(service.follow("/absent")).unwrap().error(), None);
        // It warns once a minute.
        fleet.run_for(50 * SECOND);
        assert_eq!(log.take_warnings().len(), 1);

        set_rights(fleet, Rights::ALL);
        fleet.until(|| value.latest().is_some());
        assert_eq!(value.error(), None);
    });
}

#[test]
fn a_followed_tree_drops_a_descendant_whose_deletion_was_hidden() {
    // The host loads a large tree in another way than a small one, so both sizes are tried.
    for size in [1, 300] {
        super::hidden::on_each_host(|fleet, service, _| {
            let puts: Vec<_> = (0..size).map(|n| service.put(format!("/tree/a/{n}"), "")).collect();
            fleet.wait(futures_util::future::try_join_all(puts)).unwrap();
            let tree = fleet.wait(service.follow_tree("/tree")).unwrap();
            fleet.run_for(SECOND);
            fleet.wait(service.put("/tree/later", "")).unwrap();
            let acl = everyone(Rights::WRITE);
            fleet.wait(fleet.client(0).set_acl(&path("/tree/a/0"), acl, None)).unwrap();
            fleet.wait(service.delete("/tree/a/0")).unwrap();
            fleet.until(|| !tree.latest().contains_key(&path("/tree/a/0")));
            // The two further znodes are `/tree` and `/tree/a`. `/tree/later` makes up for the
            // deleted one.
            assert_eq!(tree.latest().len(), size + 2);

            // `get` marks the value as seen. Nothing is loaded again after that, so no further
            // change is reported.
            tree.get();
            fleet.run_for(30 * SECOND);
            assert!(tree.changed().now_or_never().is_none());
        });
    }
}

#[test]
fn an_update_of_a_registration_that_is_being_refused_gets_the_error() {
    super::hidden::on_each_host(|fleet, service, _| {
        let here = fleet.wait(service.register("/instances", "old")).unwrap();
        let admin = Service::new(fleet.client(0).with_identities(Identities::superuser()));
        let set_rights = |fleet: &mut Fleet, rights| {
            fleet.wait(admin.client().set_acl(&path("/"), everyone(rights), None)).unwrap();
        };
        set_rights(fleet, Rights::READ);
        fleet.wait(admin.delete_tree("/instances")).unwrap();
        // By now the retries are far apart, and the update must not wait for the next.
        fleet.run_for(40 * SECOND);
        let updated = fleet.spawn(here.update("new"));
        fleet.expect(Duration::ZERO..=PROMPT, || matches!(updated.output(), Some(Err(_))));

        set_rights(fleet, Rights::ALL);
        // The longest delay before a retry is 30 s. The refused update must not be applied then.
        fleet.run_for(31 * SECOND);
        assert_eq!(children(fleet, "/instances"), 1);
        assert_eq!(fleet.wait(admin.living("/instances")).unwrap().latest(), ["old"]);
    });
}

/// The znode is deleted once the cause, an ACL that denies the deletion, is gone. Only the rules of
/// 0.9 let an ACL do that.
#[test]
fn a_dropped_registration_whose_deletion_is_denied_warns_and_goes_with_the_cause() {
    for is_remote in [false, true] {
        let builder = Cluster::builder().nodes(1).config(|config| config.release(Release::V0_9));
        let fleet = &mut Fleet::of(builder);
        let host = if is_remote { add_remote_client(fleet) } else { 0 };
        let service = fleet.service(host);
        let log = LogCapture::default();
        service.client().shared().set_logger(log.logger());
        let here = fleet.wait(service.register("/instances", "here")).unwrap();
        let admin = fleet.client(0).with_identities(Identities::superuser());
        fleet.wait(admin.set_acl(&path("/instances"), everyone(Rights::READ), None)).unwrap();
        drop(here);
        fleet.run_for(SECOND);
        assert!(log.text().contains("a registration cannot be deleted"));
        fleet.wait(admin.set_acl(&path("/instances"), everyone(Rights::ALL), None)).unwrap();
        // The deletion is tried again every 30 s.
        fleet.run_for(31 * SECOND);
        assert_eq!(children(fleet, "/instances"), 0);
    }
}

#[test]
fn a_registration_without_a_watch_returns_after_a_deletion() {
    let mut fleet = fleet_with_few_watches();
    let service = fleet.service(0);
    let _watchers = use_up_watches(&mut fleet, 0);
    let _here = fleet.wait(service.register("/instances", "here")).unwrap();
    fleet.wait(service.delete_tree("/instances")).unwrap();
    // A registration without a watch is looked up every 10 s.
    fleet.run_for(11 * SECOND);
    assert_eq!(children(&fleet, "/instances"), 1);
}

#[test]
fn a_remote_follower_says_that_no_member_has_room_for_its_watch_and_then_resumes() {
    let mut fleet = fleet_with_few_watches();
    let host = add_remote_client(&mut fleet);
    let service = fleet.service(host);
    let log = LogCapture::default();
    service.client().shared().set_logger(log.logger());
    let value = fleet.wait(service.follow("/value")).unwrap();
    // The member restarts without the watch, and its room is used up before the client returns.
    fleet.isolate(host);
    fleet.cluster.crash(fleet.nodes[0], None, SECOND);
    fleet.run_for(10 * SECOND);
    let admin = fleet.service(0);
    let watchers = use_up_watches(&mut fleet, 0);
    fleet.wait(admin.put("/value", "new")).unwrap();
    fleet.cluster.mend(fleet.nodes[host], fleet.nodes[0]);
    fleet.run_for(30 * SECOND);
    let error = value.error().unwrap_or_else(|| panic!("it shows {:?}", value.latest()));
    assert!(error.to_string().contains("watches_max"), "{error}");
    assert!(log.text().contains("raise the limit"));

    drop(watchers);
    fleet.run_for(30 * SECOND);
    assert_eq!((value.latest(), value.error()), (Some("new".into()), None));
}

/// Followers of one path are merged, to share a watch. The path's creation can merge a new follower
/// with an earlier one at any step of its start, and the new one must start all the same.
#[test]
fn a_distant_follower_of_an_absent_path_starts_whenever_the_path_is_created() {
    let mut fleet = Fleet::of(Cluster::builder().nodes(1).round_trips(|_, _| 300 * MS));
    let host = add_remote_client(&mut fleet);
    let (writer, service) = (fleet.service(0), fleet.service(host));
    // The creation is moved through the follower's start in steps of 50 ms.
    for step in 0..24 {
        let at = format!("/value-{step}");
        let _earlier = fleet.wait(service.follow(&at)).unwrap();
        let later = fleet.spawn(service.follow(&at));
        fleet.run_for(step * 50 * MS);
        fleet.wait(writer.put(&at, "new")).unwrap();
        fleet.expect(Duration::ZERO..=2 * SECOND, || later.is_finished());
        let later = later.take().unwrap();
        fleet.until(|| later.latest() == Some("new".into()));
    }
}

fn fleet_with_few_watches() -> Fleet {
    let limits = Limits { watches_max: WATCHES_MAX, ..Limits::default() };
    Fleet::of(Cluster::builder().nodes(1).config(move |config| config.limits(limits.clone())))
}

/// Opens watches on a machine until its member refuses one. Dropping them makes room again.
fn use_up_watches(fleet: &mut Fleet, host: usize) -> Vec<Watcher> {
    let client = fleet.client(host);
    let mut watchers = Vec::new();
    while let Ok(watcher) = fleet.wait(client.watch(Filter::Node(path("/unused")), None)) {
        watchers.push(watcher);
        assert!(watchers.len() <= WATCHES_MAX);
    }
    watchers
}

/// This and the next limit leave room for all handles, but are quickly used up.
const WATCHES_MAX: usize = 64;
const NODES_MAX: usize = 80;
const LOSSES: [Loss; 3] = [Loss::Never, Loss::BeforeRefusal, Loss::DuringRefusal];
const REFUSALS: [Refusal; 10] = [
    Refusal::NoRead,
    Refusal::NoWrite,
    Refusal::NoDelete,
    Refusal::Quota,
    Refusal::ZnodeLimit,
    Refusal::SessionLimit,
    Refusal::WatchLimit,
    Refusal::DeletedParent,
    Refusal::ForbiddenParent,
    Refusal::HiddenDeletion,
];
