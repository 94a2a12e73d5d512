//! Memory that followers and watches retain. The allocator counts for the whole process, so each
//! test runs alone in a child process.
//!
//! Each test measures the bytes that are freed when it drops the handles. Keeping every old value
//! would take several times the bound that it asserts.

use peak_alloc::PeakAlloc;
use quorate::{options::Limits, tree::Filter};

use super::fixture::{Access, SECOND, Sim, has_run_in_child, path};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const VALUE_BYTES: usize = 16 << 10;

#[test]
#[ignore = "slow"]
fn an_unread_follower_keeps_only_the_newest_value() {
    if has_run_in_child("service::memory::an_unread_follower_keeps_only_the_newest_value") {
        return;
    }
    for access in [Access::Member, Access::Remote] {
        // The history and the log tail would share the old values, and hide their cost.
        let mut limits = Limits::default();
        limits.history_bytes_max = 4 * VALUE_BYTES;
        limits.log_tail_bytes_max = 4 * VALUE_BYTES;
        let mut sim = Sim::with_limits(access, limits);
        let service = sim.service(sim.local);
        let value = sim.wait(service.follow("/config/blob")).unwrap();
        let tree = sim.wait(service.follow_tree("/config")).unwrap();
        for round in 0..200 {
            sim.wait(service.put("/config/blob", vec![round; VALUE_BYTES])).unwrap();
        }
        sim.run_for(SECOND);
        let before = ALLOCATOR.current_usage();
        assert_eq!(value.get().unwrap()[0], 199);
        assert_eq!(tree.get()["/config/blob"][0], 199);
        drop((value, tree));
        sim.run_for(SECOND / 10);
        let retained = before.saturating_sub(ALLOCATOR.current_usage());
        // The followers have been sent 200 values.
        assert!(retained < 20 * VALUE_BYTES, "{access:?}: {retained} bytes");
    }
}

#[test]
fn a_watch_without_its_view_keeps_no_tree() {
    if has_run_in_child("service::memory::a_watch_without_its_view_keeps_no_tree") {
        return;
    }
    let mut limits = Limits::default();
    limits.history_bytes_max = 4 * VALUE_BYTES;
    let mut sim = Sim::with_limits(Access::Member, limits);
    let service = sim.service(sim.local);
    let mut watch = || {
        sim.wait(service.put("/blob", vec![0; VALUE_BYTES])).unwrap();
        sim.wait(service.client().watch(Filter::Node(path("/quiet")), None)).unwrap()
    };
    // A new watch has a view of the tree at its start, here with a value of its own each time.
    // `without_view` and `into_stream` must both drop that view, or 80 values would be kept.
    let watches = [(); 40].map(|()| (watch().without_view(), watch().into_stream()));
    let before = ALLOCATOR.current_usage();
    drop(watches);
    let retained = before.saturating_sub(ALLOCATOR.current_usage());
    assert!(retained < 10 * VALUE_BYTES, "{retained} bytes");
}
