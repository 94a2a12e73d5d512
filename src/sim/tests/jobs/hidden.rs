//! Each recipe that waits for a deletion finds one that an ACL hides (docs/design/service.md,
//! "Hidden changes").
//!
//! No event reports the deletion of an unreadable znode. The member's report makes the recipe's
//! follower load again, which takes at most 5 s. A hidden pause is read every 10 s, for the
//! warning.

use testkit::log::LogCapture;

use super::{
    fixtures::{add_remote_client, children, everyone, sole_member, writes},
    operating::path,
    *,
};
use crate::{
    base::op::{CreateMode, Op, Rights, Txn},
    service::Schedule,
};

/// Runs `test` with a service on a member, and with one on a remote client.
pub(super) fn on_each_host(test: impl Fn(&mut Fleet, &Service, &LogCapture)) {
    for is_remote in [false, true] {
        let mut fleet = sole_member();
        let host = if is_remote { add_remote_client(&mut fleet) } else { 0 };
        let service = fleet.service(host);
        let log = LogCapture::default();
        service.client().shared().set_logger(log.logger());
        test(&mut fleet, &service, &log);
    }
}

/// Takes the permission to read `at` from everyone.
fn hide(fleet: &mut Fleet, at: &str) {
    let acl = everyone(Rights::CREATE | Rights::DELETE | Rights::WRITE);
    fleet.wait(fleet.client(0).set_acl(&path(at), acl, None)).unwrap();
}

fn delete(fleet: &mut Fleet, at: &str) {
    fleet.wait(fleet.client(0).delete(&path(at), None)).unwrap();
}

fn create(at: &str, mode: CreateMode) -> Op {
    Op::Create { path: path(at).into(), data: "".into(), mode, acl: None }
}

/// Creates a group whose only partition has an owner, and returns that owner's service. The owner
/// is only a claim at `OWNER`, without a job or a membership.
fn group_with_a_previous_owner(fleet: &mut Fleet) -> Service {
    let previous = fleet.service(0);
    // This call only creates the znodes of the group.
    let call = fleet.spawn(previous.partitions("/group", 1, |_, _| pending::<()>()));
    fleet.run_for(SECOND);
    drop(call);
    fleet.run_for(SECOND);
    fleet.wait(previous.txn(create(OWNER, CreateMode::Ephemeral).into())).unwrap();
    previous
}

#[test]
fn a_partition_waits_for_a_hidden_owner_without_writes_and_then_starts() {
    on_each_host(|fleet, service, _| {
        let _previous = group_with_a_previous_owner(fleet);
        let call = fleet.spawn(service.partitions("/group", 1, |_, _| async {}));
        fleet.run_for(4 * SECOND);
        hide(fleet, OWNER);
        let before = writes(service);
        fleet.run_for(7 * SECOND);
        assert_eq!((call.output(), writes(service)), (None, before));
        delete(fleet, OWNER);
        fleet.expect(Duration::ZERO..=6 * SECOND, || call.output() == Some(Ok(())));
    });
}

#[test]
fn an_owner_that_is_hidden_from_the_start_ends_the_call() {
    on_each_host(|fleet, service, _| {
        let _previous = group_with_a_previous_owner(fleet);
        hide(fleet, OWNER);
        let error = fleet.wait(service.partitions("/group", 1, |_, _| async {})).unwrap_err();
        assert!(matches!(error.op(), Some(crate::base::op::OpError::NoAuth { .. })), "{error}");
    });
}

#[test]
fn a_persistent_znode_that_replaces_the_previous_owner_is_a_conflict() {
    on_each_host(|fleet, service, _| {
        let previous = group_with_a_previous_owner(fleet);
        let call = fleet.spawn(service.partitions("/group", 1, |_, _| async {}));
        fleet.run_for(2 * SECOND);
        let delete = Op::Delete { path: path(OWNER), version: None };
        fleet
            .wait(previous.txn(Txn::all([delete, create(OWNER, CreateMode::Persistent)])))
            .unwrap();
        fleet.until(|| matches!(call.output(), Some(Err(Error::Conflict { .. }))));
    });
}

#[test]
fn a_schedule_warns_of_a_hidden_pause_and_runs_after_its_deletion() {
    on_each_host(|fleet, service, log| {
        let runs = Log::new();
        let started = runs.clone();
        let _call = fleet.spawn(service.schedule("/job", Schedule::every(SECOND), move |_, _| {
            started.push(());
            async {}
        }));
        fleet.until(|| !runs.is_empty());
        fleet.wait(service.schedule_control("/job").pause()).unwrap();
        fleet.run_for(2 * SECOND);
        runs.take();
        // The schedule is paused while this znode exists.
        hide(fleet, "/job/quorate-paused");
        fleet.expect(Duration::ZERO..=11 * SECOND, || log.text().contains("check its permissions"));
        assert!(runs.is_empty());
        delete(fleet, "/job/quorate-paused");
        fleet.expect(Duration::ZERO..=12 * SECOND, || !runs.is_empty());
    });
}

#[test]
fn a_registration_that_its_service_may_not_read_is_created_again() {
    on_each_host(|fleet, service, _| {
        fleet.wait(service.put("/workers", "")).unwrap();
        // The registration's znode inherits this ACL, so its deletion is hidden too.
        hide(fleet, "/workers");
        let here = fleet.wait(service.register("/workers", "me")).unwrap();
        fleet.run_for(SECOND);
        fleet.wait(here.update("still me")).unwrap();
        fleet.run_for(SECOND);
        let admin =
            Service::new(fleet.client(0).with_identities(crate::base::op::Identities::superuser()));
        fleet.wait(admin.delete_tree("/workers")).unwrap();
        fleet.run_for(6 * SECOND);
        assert_eq!(children(fleet, "/workers"), 1);
    });
}

/// The claim of the group's only partition.
const OWNER: &str = "/group/owners/0";
