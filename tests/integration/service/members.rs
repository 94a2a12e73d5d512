//! How real members find, found and rescue a cluster, and their blocking calls.
//!
//! The tests run in real time, on loopback, and their anchors are in memory.

use std::{
    io,
    sync::{Arc, Mutex},
    thread,
};

use fixtures::cluster::{Founders, patient};
use quorate::{
    Error, Member, Path, Service,
    error::SubmitError,
    member::{Anchor, Builder, RescueError},
    tcp::ClusterSecret,
    tree::{Acl, DigestId, Grant, Identities, Identity, Principal, Rights},
};
use tempfile::TempDir;
use testkit::wait;

use super::fixture::{Members, SECOND, value, wait_until};

#[derive(Clone, Default)]
struct MemoryAnchor(Arc<Mutex<Option<String>>>);

impl Anchor for MemoryAnchor {
    async fn read(&mut self) -> io::Result<Option<String>> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let mut record = self.0.lock().unwrap();
        if record.as_deref() != old {
            return Ok(false);
        }
        *record = Some(new.to_owned());
        Ok(true)
    }
}

/// Returns the builder of an instance that uses `anchor` and the directory `name` in `data`.
fn anchored(anchor: &MemoryAnchor, data: &TempDir, name: &str) -> Builder {
    // `found_at_once` skips the time for which a founder listens for an existing cluster. The
    // closure of `anchor` runs the future that makes the calls to the anchor.
    Member::builder("anchored")
        .data(data.path().join(name))
        .listen("127.0.0.1:0")
        .found_at_once(true)
        .configure(patient)
        .anchor(anchor.clone(), |calls| thread::spawn(|| block_on(calls)), &["/"])
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

#[track_caller]
fn await_ready(member: &Member) {
    wait_until(|| block_on(member.health_async()).ready.is_ok());
}

#[test]
fn instances_find_each_other_through_an_anchor() {
    let data = tempfile::tempdir().unwrap();
    let anchor = MemoryAnchor::default();
    let first = anchored(&anchor, &data, "first").start().unwrap();
    await_ready(&first);
    first.put("/value", "shared").wait().unwrap();
    let second = anchored(&anchor, &data, "second").start().unwrap();
    await_ready(&second);
    assert_eq!(second.get("/value").wait(), Ok(value("shared")));
    assert_eq!(second.waiting(), None);
}

#[test]
fn an_anchor_admits_values_only_in_its_subtrees() {
    let data = tempfile::tempdir().unwrap();
    let builder = Member::builder("anchored").data(data.path()).listen("127.0.0.1:0");
    let run = |calls| thread::spawn(|| block_on(calls));
    let builder = builder.anchor(MemoryAnchor::default(), run, &["/cache"]);
    let member = builder.found_at_once(true).configure(patient).start().unwrap();
    assert_eq!(member.put("/cache/a", "1").wait(), Ok(()));
    let refusal = SubmitError::NotRebuildable { path: "/orders".into() };
    assert_eq!(member.put("/orders", "1").wait(), Err(Error::Submit(refusal)));
}

#[test]
fn the_calls_and_jobs_of_a_member_have_the_identities_of_its_builder() {
    let data = tempfile::tempdir().unwrap();
    let user = DigestId::of_password("orders", "password").unwrap();
    let identities = Identities::new([Identity::Digest(user.clone())]).unwrap();
    let builder = Member::standalone().data(data.path()).configure(patient);
    let member = builder.identities(identities).start().unwrap();
    let acl = Acl::new([Grant { principal: Principal::Digest(user), rights: Rights::ALL }]);
    member.client().set_acl(&Path::root(), acl.unwrap(), None).wait().unwrap();

    member.with_lock_blocking("/lock", |term| term.put("/a", "1").wait()).unwrap().unwrap();
    assert_eq!(member.get("/a").wait(), Ok(value("1")));
    let anonymous = Service::new(member.client().with_identities(Identities::none()));
    assert!(anonymous.get("/a").wait().is_err());
}

#[test]
fn the_only_replica_is_replaced_without_a_rescue_and_its_first_call_waits_for_that() {
    let data = tempfile::tempdir().unwrap();
    let anchor = MemoryAnchor::default();
    // The first member is dropped, and the second starts on an empty directory. Its `get` waits
    // until it has replaced the cluster, whose tokens its own must exceed. 20 s is the shortest
    // `recover_after` that is allowed.
    let tokens = ["killed", "replacement"].map(|name| {
        let member = anchored(&anchor, &data, name).recover_after(20 * SECOND).start().unwrap();
        assert_eq!(member.get("/lock").wait(), Ok(None));
        assert_eq!(member.client().status().wait().unwrap().recover_after, Some(20 * SECOND));
        member.with_lock_blocking("/lock", |term| term.token()).unwrap()
    });
    assert!(tokens[0] < tokens[1]);
}

/// Only on Linux can a member prove that the session's previous process is dead.
#[cfg(target_os = "linux")]
#[test]
fn a_restarted_member_reclaims_the_lock_of_a_job_that_could_not_end() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        let builder = Member::standalone().data(data.path()).session_ttl(wait::NEVER);
        builder.configure(patient).reclaim_session(true).start().unwrap()
    };
    // The member is dropped while it blocks the only thread that could poll its job, so its session
    // stays open. That session never expires, so only reclaiming it can free the lock.
    block_on(async {
        let member = start();
        let (started, has_started) = tokio::sync::oneshot::channel();
        tokio::spawn(member.with_lock("/lock", |_| {
            started.send(()).unwrap();
            std::future::pending::<()>()
        }));
        has_started.await.unwrap();
    });
    let member = start();
    let lock = member.lock("/lock").timeout(wait::DEADLINE).acquire().wait().unwrap();
    assert!(lock.term().is_held());
}

#[test]
fn an_instance_that_must_not_found_waits_until_an_empty_tree_is_allowed() {
    let data = tempfile::tempdir().unwrap();
    let builder = anchored(&MemoryAnchor::default(), &data, "only");
    let member = builder.never_found(true).start().unwrap();
    // The reason names the operator's remedy, a rescue with `--allow-empty`.
    wait_until(|| member.waiting().is_some_and(|why| why.contains("allow-empty")));
    assert!(member.health().ready.is_err());
    member.rescue_allowing_empty().unwrap();
    await_ready(&member);
}

#[test]
fn a_survivor_rescues_the_data_of_a_cluster_that_has_lost_its_quorum() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("rescued", 2, data.path());
    // A rescue waits until the sessions of the old cluster have expired, so their TTL is short.
    let mut members = founders.start(|builder| builder.session_ttl(5 * SECOND));
    let survivor = members.remove(0);
    await_ready(&survivor);
    wait::until_ok("a write", || survivor.put("/value", "kept").wait());
    let lost = &founders.addresses()[1..];
    // The write can be done before the member's controller has seen the leader. It then refuses
    // for another reason.
    wait_until(|| matches!(survivor.rescue(lost).unwrap_err(), RescueError::HasLeader { .. }));

    drop(members);
    wait::until_ok("the rescue", || survivor.rescue(lost));
    assert_eq!(survivor.get("/value").wait(), Ok(value("kept")));
}

#[test]
fn the_survivor_names_a_rescue_if_a_majority_has_restarted_empty() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("emptied", 3, data.path());
    let mut members = founders.start(|builder| builder);
    members.iter().for_each(await_ready);
    members.truncate(1);
    let mut emptied = Vec::new();
    for index in 1..3 {
        std::fs::remove_dir_all(founders.directory(index)).unwrap();
        emptied.push(founders.founder(index).found_at_once(false).start().unwrap());
    }
    let text = wait::until_some("the cause", || {
        members[0].waiting().filter(|text| text.contains("have lost their data"))
    });
    assert!(text.contains("quorate rescue") && text.contains(&founders.addresses()[2]), "{text}");
}

#[test]
fn a_member_refuses_to_add_a_voter_and_adds_no_learner() {
    let (_cluster, member) = Members::single();
    let refused = member.client().add_voter(quorate::NodeId::new(9).unwrap(), SECOND).wait();
    assert_eq!(refused, Err(quorate::error::SubmitError::FoundersVote.into()));
    assert_eq!(member.client().status().wait().unwrap().members.len(), 1);
}

#[test]
fn a_watch_right_after_a_restart_has_the_data_and_reports_only_new_changes() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("watched", 3, data.path());
    let mut members = founders.start(|builder| builder.configure(patient));
    wait::until_ok("a write", || members[2].put("/topics/old", "").wait());
    members.pop();
    let restarted = founders.founder(2).configure(patient).start().unwrap();
    let topics = quorate::tree::Filter::Subtree("/topics".parse().unwrap());
    let mut watcher = restarted.client().watch(topics, None).wait().unwrap();
    assert!(watcher.view().read(&"/topics/old".parse().unwrap()).is_ok());
    wait::until_ok("a write", || members[0].put("/topics/new", "").wait());
    assert_eq!(watcher.blocking().next().unwrap().unwrap().events[0].path.as_str(), "/topics/new");
}

#[test]
fn only_one_of_three_voters_may_stop() {
    let (_cluster, members) = Members::found(3);
    wait::until_ok("the permission to stop", || members[0].may_stop());
    members[0].stop().unwrap();
    assert!(block_on(members[1].may_stop_async()).is_err());
}

#[test]
fn fast_takeover_sets_the_ttl_of_the_jobs_of_a_member() {
    let member = Member::standalone().fast_takeover(SECOND).start().unwrap();
    // A busy machine may lose so short a lease.
    wait_until(|| member.with_lock_blocking("/lock", |term| term.ttl()) == Ok(SECOND));
}

#[test]
fn blocking_jobs_return_their_output_or_their_failure() {
    let (_cluster, member) = Members::single();
    let leader = |_| member.follow_leader("/leader").wait().map(|leader| leader.latest());
    assert_eq!(member.lead_with_blocking("/leader", "here", leader), Ok(value("here")));
    let lock = member.lock("/lock");
    assert_eq!(lock.run_blocking(|term| term.is_held()), Ok(true));
    let failed = lock.run_blocking(|term| term.fail("full"));
    assert!(matches!(failed, Err(Error::JobFailed { message, .. }) if message == "full"));
}

#[test]
fn a_cluster_that_migrates_to_a_secret_admits_a_member_without_one() {
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("migrating", 1, data.path());
    let secret = ClusterSecret::new([7; 32]).unwrap();
    // `accept_unproven` admits peers that do not prove that they have the secret.
    let _founder = founders.founder(0).secret(secret).accept_unproven(true).start().unwrap();
    await_ready(&founders.learner("learner").start().unwrap());
}

#[test]
#[cfg(feature = "tls")]
fn members_with_certificates_share_a_tree() {
    use quorate::tls::{Certificates, MemberCertificates};

    let authority = testkit::certificates::Authority::new();
    // The arguments are the DNS names, the subject and the last valid year. A member needs the name
    // `member.` followed by the name that `MemberCertificates` is given.
    let [certificate, key, authorities] = authority.write(&["member.tests"], "member", 2090);
    let start = |builder: Builder| {
        let certificates = Certificates::from_files(&certificate, &key, &authorities).unwrap();
        let certificates = MemberCertificates::new(certificates, "tests").unwrap();
        let member = builder.certificates(certificates).start().unwrap();
        await_ready(&member);
        member
    };
    let data = tempfile::tempdir().unwrap();
    let founders = Founders::new("secure", 1, data.path());
    let founder = start(founders.founder(0));
    let learner = start(founders.learner("learner"));
    learner.put("/value", "shared").wait().unwrap();
    assert_eq!(founder.get("/value").wait(), Ok(value("shared")));
}
