//! Small clusters, and the means to stop a call between any two of its requests.

use std::sync::atomic::Ordering;

use super::{operating::path, *};
use crate::{
    base::op::{Acl, Grant, Principal, Rights},
    sim::clients::ClientKind,
};

/// Returns a cluster of one member, for a test that needs no failover.
pub(super) fn sole_member() -> Fleet {
    Fleet::of(Cluster::builder().nodes(1))
}

/// Adds a machine with a remote client, and returns its index.
pub(super) fn add_remote_client(fleet: &mut Fleet) -> usize {
    fleet.cluster.client_machines = ClientKind::Remote;
    // Otherwise the simulator breaks the connections of remote clients at random.
    fleet.cluster.break_ppm = 0;
    let machine = fleet.cluster.add_client_machine();
    fleet.nodes.push(machine);
    let started = Rc::clone(&fleet.clients);
    fleet.until(|| started.borrow().contains_key(&machine));
    fleet.nodes.len() - 1
}

/// Polls a call that must not complete yet, and lets the cluster answer the requests that it makes.
#[track_caller]
pub(super) fn step<T>(fleet: &mut Fleet, call: &mut Polled<'_, T>) {
    assert!(call.poll().is_pending(), "the call has ended");
    // The time need only cover one request, and its exact value is arbitrary. The call cannot go
    // further until it is polled again.
    fleet.run_for(PROMPT / 2);
}

/// Returns the number of children of a znode on the first member, or 0 if it does not exist.
pub(super) fn children(fleet: &Fleet, parent: &str) -> u64 {
    let view = fleet.cluster.view(fleet.nodes[0]).unwrap();
    view.stat(&path(parent)).unwrap().map_or(0, |stat| stat.children)
}

/// Returns the number of writes that the host of `service` has submitted.
pub(super) fn writes(service: &Service) -> u64 {
    service.client().shared().test_hooks.submitted.lock().writes
}

/// Makes a member treat its disk as full, or ends that.
pub(super) fn pretend_full_disk(fleet: &Fleet, index: usize, is_full: bool) {
    let member = fleet.client(index);
    member.shared().test_hooks.is_disk_full.store(is_full, Ordering::Relaxed);
}

/// Returns the ACL that grants `rights` to everyone.
pub(super) fn everyone(rights: Rights) -> Acl {
    Acl::new([Grant { principal: Principal::World, rights }]).unwrap()
}
