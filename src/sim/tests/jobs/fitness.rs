//! An instance that is drained or cannot write, while its own requests fail as well
//! (docs/design/service.md, "Instances that cannot write").
//!
//! A drained instance checks its marker every 5 s. A full disk counts after 1.5 s, and free space
//! after 5 s. The upper ends of the ranges for a disk allow for the checks of the disk, which run
//! every 500 ms.

use testkit::log::LogCapture;

use super::{fixtures::*, operating::path, *};
use crate::{
    base::op::{Op, Rights, Txn},
    core::request::SubmitError,
    service::operating::DrainScope,
};

const NAME: &str = "host";
const MARKER: &str = "/quorate/drained/host";

/// Returns a new service on a machine, whose instance `MARKER` drains.
fn named(fleet: &Fleet, index: usize) -> Service {
    let service = fleet.service(index);
    service.set_name(NAME).unwrap();
    service
}

#[test]
fn a_drained_instance_stays_drained_while_it_cannot_check_its_marker() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    let log = LogCapture::default();
    fleet.client(remote).shared().set_logger(log.logger());
    fleet.wait(fleet.service(0).put(MARKER, "")).unwrap();
    let terms = Log::new();
    let _call = fleet.lead(&named(&fleet, remote), "/job", &terms);
    fleet.run_for(4 * SECOND);

    // The next check of the marker begins after a second, and times out 10 s later.
    fleet.cluster.cut(fleet.nodes[0], fleet.nodes[remote]);
    fleet.run_for(13 * SECOND);
    fleet.cluster.mend(fleet.nodes[0], fleet.nodes[remote]);
    fleet.run_for(5 * SECOND);
    assert_eq!(terms.len(), 0);
    assert!(!log.text().contains("no longer drained"), "{}", log.text());
    fleet.wait(fleet.service(0).delete(MARKER)).unwrap();
    fleet.until(|| terms.len() == 1);
}

#[test]
fn a_drain_ends_although_an_acl_hides_the_deletion_of_its_marker() {
    let mut fleet = sole_member();
    let service = named(&fleet, 0);
    fleet.wait(service.put(MARKER, "")).unwrap();
    let terms = Log::new();
    let _call = fleet.lead(&service, "/job", &terms);
    fleet.run_for(SECOND);
    assert_eq!(terms.len(), 0);
    // No event reports the deletion of an unreadable znode, so only the periodic check finds it.
    let hide = Op::SetAcl { path: path(MARKER), acl: everyone(Rights::ADMIN), version: None };
    let delete = Op::Delete { path: path(MARKER), version: None };
    fleet.wait(service.txn(Txn::all([hide, delete]))).unwrap();
    fleet.expect(Duration::ZERO..=5 * SECOND, || terms.len() == 1);
}

#[test]
fn a_job_ignores_a_marker_whose_authority_it_may_not_check() {
    let mut fleet = sole_member();
    let service = named(&fleet, 0);
    let marker = DrainScope::Subtree(path("/app")).marker(NAME).unwrap();
    for znode in [marker, path("/app/jobs")] {
        fleet.wait(service.put(znode, "")).unwrap();
    }
    // The instance may not read the ACL of the marker's parent.
    fleet.wait(service.client().set_acl(&path("/app"), everyone(Rights::WRITE), None)).unwrap();
    let terms = Log::new();
    let _call = fleet.lead(&service, "/app/jobs/leader", &terms);
    fleet.expect(Duration::ZERO..=PROMPT, || terms.len() == 1);
}

#[test]
fn an_instance_warns_of_a_marker_that_its_own_acl_hides() {
    let mut fleet = sole_member();
    let log = LogCapture::default();
    fleet.client(0).shared().set_logger(log.logger());
    let service = named(&fleet, 0);
    fleet.wait(service.put(MARKER, "")).unwrap();
    fleet.wait(service.client().set_acl(&path(MARKER), everyone(Rights::WRITE), None)).unwrap();
    let _call = fleet.lead(&service, "/job", &Log::new());
    fleet.run_for(SECOND);
    assert!(log.text().contains("may not read its drain marker"), "{}", log.text());
}

#[test]
fn a_waiting_job_follows_the_marker_of_a_new_name() {
    let mut fleet = sole_member();
    let service = named(&fleet, 0);
    fleet.wait(service.put(MARKER, "")).unwrap();
    let terms = Log::new();
    let _call = fleet.lead(&service, "/job", &terms);
    fleet.run_for(PROMPT);
    assert_eq!(terms.len(), 0);
    service.set_name("other").unwrap();
    fleet.expect(Duration::ZERO..=PROMPT, || terms.len() == 1);
}

#[test]
fn the_call_of_an_unfit_instance_ends_when_its_member_stops() {
    for is_drained in [true, false] {
        let mut fleet = Fleet::of(Cluster::builder());
        let service = named(&fleet, 0);
        let terms = Log::new();
        let logged = terms.clone();
        let call = fleet.spawn(service.lead("/job", move |term| {
            logged.push(term.clone());
            term.stopping()
        }));
        fleet.until(|| terms.len() == 1);
        if is_drained {
            fleet.wait(service.put(MARKER, "")).unwrap();
        } else {
            pretend_full_disk(&fleet, 0, true);
        }
        fleet.until(|| !terms.last().is_held());
        fleet.run_for(PROMPT);
        fleet.cluster.kill(fleet.nodes[0]);
        fleet.run_for(PROMPT);
        assert!(matches!(call.take(), Err(Error::Closed { .. })), "drained: {is_drained}");

        // No task is left to read the markers of a later call.
        let late = fleet.lead(&service, "/later", &terms);
        fleet.run_for(PROMPT);
        assert!(matches!(late.take(), Err(Error::Closed { .. })));
    }
}

#[test]
#[ignore = "slow"]
fn a_remote_client_that_finds_no_space_gives_up_its_job_until_its_member_has_some() {
    let mut fleet = Fleet::of(Cluster::builder());
    let remote = add_remote_client(&mut fleet);
    let service = fleet.service(remote);
    let terms = Log::new();
    let logged = terms.clone();
    let _call = fleet.spawn(service.lead("/job", move |term| {
        logged.push(term.clone());
        term.stopping()
    }));
    fleet.run_for(SECOND);
    for index in 0..3 {
        pretend_full_disk(&fleet, index, true);
    }
    fleet.run_for(PROMPT);
    assert_eq!(fleet.wait(service.put("/value", "")), Err(SubmitError::DiskFull.into()));

    // The other members get space before the client's next check. If all disks were full, the
    // client would keep its job, because no other instance could do better.
    let member = fleet.wait(service.client().status()).unwrap().id;
    for index in 0..3 {
        pretend_full_disk(&fleet, index, fleet.nodes[index] == member);
    }
    fleet.expect(1_500 * MS..=4 * SECOND, || !terms.entries()[0].is_held());
    for index in 0..3 {
        pretend_full_disk(&fleet, index, false);
    }
    fleet.expect(5 * SECOND..=7 * SECOND, || terms.len() == 2);
}
