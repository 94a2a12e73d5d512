//! Writes are durable, ordered and independent, and a term's writes last as long as the term.
//!
//! The writer is on `sim.local`. Outages of over 20 s are twice the request timeout, but within the
//! holder's TTL of 45 s.

use std::future::ready;

use quorate::{
    Consistency,
    client::Error,
    tree::{CreateMode, List, Op, Rights, Txn},
};

use super::fixture::{Access, SECOND, Sim, acl_without, on_member_and_remote, path, value};

/// Takes and releases a lock, and runs until its parent has been reaped. By then, so have all other
/// empty containers.
fn await_reaping(sim: &mut Sim) {
    let service = sim.service(sim.peer);
    sim.wait(service.with_lock("/control/a/b/c", |_| ready(()))).unwrap();
    assert_eq!(sim.read("/control"), value(""));
    sim.run_for(10 * Sim::CONTAINER_GRACE);
    assert_eq!(sim.read("/control"), None);
}

#[test]
fn values_put_on_the_parents_of_a_held_lock_stay() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (term, _other_lock) = sim.hold(&service, "/fence");
        let locks = ["/a/b/lock", "/c/d/lock", "/e/lock", "/f/g/lock"];
        let locks = locks.map(|lock| sim.hold(&service, lock));
        sim.wait(service.put("/a/b", "parent")).unwrap();
        sim.wait(service.put("/c", "grandparent")).unwrap();
        sim.wait(service.put("/e/lock", "lock")).unwrap();
        sim.wait(term.put("/f/g", "fenced")).unwrap();
        drop(locks);
        await_reaping(&mut sim);
        let values = ["/a/b", "/c", "/e/lock", "/f/g"].map(|path| sim.read(path));
        assert_eq!(values, ["parent", "grandparent", "lock", "fenced"].map(value));
        assert_eq!(sim.read("/c/d"), None, "containers below a value are still reaped");
    });
}

#[test]
fn a_value_put_on_a_container_that_is_about_to_be_reaped_stays() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.lead("/shards/3/leader", |_| ready(()))).unwrap();
        sim.run_for(Sim::CONTAINER_GRACE / 2);
        sim.wait(service.put("/shards/3/leader", "")).unwrap();
        await_reaping(&mut sim);
        assert_eq!(sim.read("/shards/3/leader"), value(""));
    });
}

#[test]
fn pipelined_puts_and_deletes_apply_in_call_order() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let clone = service.clone();
        // The first of these also has to open the session.
        let writes = [
            service.put("/deep/a/b/c", "1"),
            clone.delete("/deep/a/b/c"),
            service.delete("/deep/a/b"),
            service.put("/again", "1"),
            service.delete("/again"),
            clone.put("/again", "2"),
            service.put("/tree/child", "child"),
            service.put("/tree", "parent"),
        ];
        for write in writes {
            sim.wait(write).unwrap();
        }
        let values = ["/deep/a/b", "/again", "/tree", "/tree/child"].map(|path| sim.read(path));
        assert_eq!(values, [None, value("2"), value("parent"), value("child")]);
    });
}

#[test]
fn a_put_that_updates_does_not_overtake_one_that_creates() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (term, _lock) = sim.hold(&service, "/lock");
        sim.wait(service.put("/commit", "0")).unwrap();
        let paths = ["/new/a/b", "/commit", "/fenced/a/b", "/last"];
        let writes = [
            service.put(paths[0], "1"),
            term.put(paths[1], "1"),
            term.put(paths[2], "1"),
            service.put(paths[3], "1"),
        ];
        for write in writes {
            sim.wait(write).unwrap();
        }
        let zxids = paths.map(|text| {
            let read = service.client().get(&path(text), Consistency::Linearizable);
            sim.wait(read).unwrap().1.mzxid
        });
        assert!(zxids.is_sorted(), "{zxids:?}");
    });
}

#[test]
fn writes_stay_in_order_across_a_leader_failure() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/items", "")).unwrap();
        let mut writes = Vec::new();
        for item in 0..40 {
            if item == 20 {
                sim.crash(sim.peer, 2 * SECOND);
            }
            writes.push(service.put(format!("/items/{item}/data"), "x"));
            writes.push(service.delete(format!("/items/{item}/data")));
            writes.push(service.delete(format!("/items/{item}")));
            // Half a millisecond passes, so that writes are in flight when the leader crashes.
            sim.run_for(SECOND / 2_000);
        }
        // Fails unless all children are gone.
        writes.push(service.delete("/items"));
        for write in writes {
            sim.wait(write).unwrap();
        }
        assert_eq!(sim.wait(service.get("/items")), Ok(None));
    });
}

#[test]
fn a_get_sees_earlier_writes_that_were_not_awaited() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        drop(service.put("/a/b/c", "1"));
        assert_eq!(sim.wait(service.get("/a/b/c")), Ok(value("1")));
        drop(service.delete("/a/b/c"));
        assert_eq!(sim.wait(service.get("/a/b/c")), Ok(None));
    });
}

#[test]
fn the_next_holder_sees_writes_that_were_not_awaited() {
    on_member_and_remote(|mut sim| {
        let (term, lock) = sim.hold(&sim.service(sim.local), "/lock");
        let next = sim.service(sim.peer);
        let reader = next.clone();
        let seen = sim.spawn(next.with_lock("/lock", move |_| reader.get("/a/b/c/d")));
        sim.run_for(SECOND);
        drop(term.put("/a/b/c/d", "done"));
        drop(lock);
        assert_eq!(sim.join(seen), Ok(Ok(value("done"))));
    });
}

#[test]
fn an_unread_refusal_blocks_no_other_call() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/old", "1")).unwrap();
        let (term, _lock) = sim.hold(&service, "/lock");
        // This is above the size limit, so both writes are refused.
        let data = vec![0; 2 << 20];
        let set = Op::Set { path: path("/old"), data: data.clone().into(), version: None };
        let refused_txn = term.txn(set.into());
        let refused_put = service.put("/large", data);
        sim.wait(service.put("/new", "2")).unwrap();
        sim.wait(term.put("/fenced", "3")).unwrap();
        sim.wait(service.delete("/old")).unwrap();
        let registration = sim.wait(service.register("/workers", "a")).unwrap();
        sim.wait(registration.update("b")).unwrap();
        sim.wait(service.with_lock("/other-lock", |_| ready(()))).unwrap();
        for error in [sim.wait(refused_txn).unwrap_err(), sim.wait(refused_put).unwrap_err()] {
            assert!(!error.is_transient() && !error.outcome_unknown(), "{error:?}");
        }
    });
}

/// Returns a transaction that adds a child to `/log` each time it is applied.
fn append() -> Txn {
    let path = path("/log/entry-").into();
    Op::Create { path, data: "".into(), mode: CreateMode::PersistentSequential, acl: None }.into()
}

fn log_length(sim: &mut Sim) -> usize {
    let service = sim.service(sim.peer);
    let list = service.client().list(List::of(path("/log")), Consistency::Linearizable);
    sim.wait(list).unwrap().children.len()
}

#[test]
fn a_term_write_outlasts_a_quorum_outage() {
    on_member_and_remote(|mut sim| {
        let service = sim.service_with_ttl(sim.local, 45 * SECOND);
        sim.wait(service.put("/log", "")).unwrap();
        let (term, _lock) = sim.hold(&service, "/lock");
        sim.lose_quorum();
        let put = term.put("/state/a", "saved");
        sim.run_for(3 * SECOND);
        let txn = term.txn(append());
        sim.run_for(22 * SECOND);
        assert!(term.is_held());
        sim.cluster.heal();
        sim.wait(put).unwrap();
        sim.wait(txn).unwrap();
        assert_eq!(sim.read("/state/a"), value("saved"));
        assert_eq!(log_length(&mut sim), 1);
    });
}

#[test]
fn a_term_write_whose_response_is_delayed_is_applied_once() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service_with_ttl(sim.local, 45 * SECOND);
    sim.wait(service.put("/log", "")).unwrap();
    let (term, _lock) = sim.hold(&service, "/lock");
    // The writes reach the leader and are applied, but no response comes back.
    for node in sim.cluster.nodes() {
        sim.cluster.cut_one_way(node, sim.local);
    }
    let txn = term.txn(append());
    let put = term.put("/owner", "first");
    sim.run_for(SECOND);
    assert_eq!(log_length(&mut sim), 1);
    // If the fenced put were applied a second time, it would overwrite this value.
    sim.wait(sim.service(sim.peer).put("/owner", "second")).unwrap();
    sim.run_for(22 * SECOND);
    sim.cluster.heal();
    // The response still has the path of the created znode.
    assert!(sim.wait(txn).unwrap().path().is_some());
    sim.wait(put).unwrap();
    assert_eq!(log_length(&mut sim), 1);
    assert_eq!(sim.read("/owner"), value("second"));
}

#[track_caller]
fn assert_term_lost(error: &Error, lock: &str) {
    assert!(matches!(error, Error::TermLost { path, .. } if path.as_str() == lock), "{error:?}");
    assert!(error.to_string().contains(&format!("{lock} was lost")), "{error}");
    // A later term can succeed, but a retry with the same term cannot.
    assert!(error.is_transient() && !error.is_retryable());
}

#[test]
fn a_write_in_flight_when_the_lease_runs_out_reports_the_lost_term() {
    on_member_and_remote(|mut sim| {
        let service = sim.service_with_ttl(sim.local, 20 * SECOND);
        let (term, _lock) = sim.hold(&service, "/jobs/lock");
        sim.lose_quorum();
        let error = sim.wait(term.put("/a", "1")).unwrap_err();
        assert!(!term.is_held(), "{error}");
        assert_term_lost(&error, "/jobs/lock");
        assert!(error.outcome_unknown());
    });
}

#[test]
fn a_write_after_the_job_has_ended_reports_the_lost_term() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let term = sim
            .wait(service.lead("/jobs/leader", |term| ready(Ok::<_, quorate::Error>(term))))
            .unwrap();
        let error = sim.wait(term.put("/a", "1")).unwrap_err();
        assert_term_lost(&error, "/jobs/leader");
        assert!(!error.outcome_unknown());
        assert_eq!(sim.read("/a"), None);
    });
}

#[test]
fn a_write_that_the_fence_refuses_reports_the_lost_term() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/log", "")).unwrap();
        let (term, _lock) = sim.hold(&service, "/jobs/lock");
        // The holder has not seen this deletion when it writes.
        sim.isolate(sim.local);
        let operator = sim.cluster.client(sim.peer).unwrap();
        sim.wait(operator.delete_tree(&path("/jobs"))).unwrap();
        let put = term.put("/a", "1");
        // With an else branch, a failed guard is normally not an error. A failed fence must be one.
        let txn = term.txn(append().or_else([]));
        sim.cluster.heal();
        for error in [sim.wait(put).unwrap_err(), sim.wait(txn).unwrap_err()] {
            assert_term_lost(&error, "/jobs/lock");
            assert!(!error.outcome_unknown());
        }
        assert_eq!(sim.read("/a"), None);
        assert_eq!(log_length(&mut sim), 0);
    });
}

#[test]
fn an_outage_is_transient_and_a_refusal_is_permanent() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (term, lock) = sim.hold(&service, "/lock");
        sim.wait(service.put("/parent/child", "")).unwrap();
        let acl = acl_without(Rights::WRITE);
        sim.wait(service.client().set_acl(&path("/parent"), acl, None)).unwrap();
        // These have an invalid path, lack the permission twice, and delete a znode with children.
        let refusals = [
            service.put("no-slash", ""),
            service.put("/parent", "denied"),
            term.put("/parent", "denied"),
            service.delete("/parent"),
        ];
        for refusal in refusals {
            let error = sim.wait(refusal).unwrap_err();
            assert!(!error.is_transient() && !error.outcome_unknown(), "{error:?}");
        }
        drop(lock);

        sim.lose_quorum();
        let put = service.put("/a", "1");
        let get = service.get("/a");
        for error in [sim.wait(put).unwrap_err(), sim.wait(get).unwrap_err()] {
            assert!(error.is_transient(), "{error:?}");
        }
        sim.cluster.heal();
        sim.wait(service.put("/a", "2")).unwrap();
        assert_eq!(sim.read("/a"), value("2"));

        sim.wait(service.close()).unwrap();
        assert!(!sim.wait(service.put("/a", "3")).unwrap_err().is_transient());
    });
}
