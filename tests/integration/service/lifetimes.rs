//! Values with a TTL or a lease, and values on containers. Data of `2 << 20` bytes is above the
//! size limit, so its write is refused.

use std::time::Duration;

use quorate::{
    Consistency,
    error::SubmitError,
    tree::{Check, Guard, LimitName, Op, Txn},
};

use super::fixture::{SECOND, on_member_and_remote, path, value};

#[test]
fn a_value_with_a_ttl_outlives_its_writer_and_is_renewed_by_the_next_put() {
    on_member_and_remote(|mut sim| {
        let writer = sim.service(sim.local);
        let lease = sim.wait(writer.grant_lease(10 * SECOND)).unwrap();
        sim.wait(writer.put("/keys/persistent", "old")).unwrap();
        sim.wait(lease.create(&path("/keys/leased"), "old")).unwrap();
        // The TTL is put on a persistent znode, on a leased one, and on a new one with a new
        // parent.
        let keys = ["/keys/persistent", "/keys/leased", "/keys/deep/new"];
        for key in keys {
            sim.wait(writer.put_with_ttl(key, "first", 4 * SECOND)).unwrap();
        }
        sim.wait(writer.close()).unwrap();
        sim.run_for(3 * SECOND);
        keys.into_iter().for_each(|key| assert_eq!(sim.read(key), value("first"), "{key}"));

        let next = sim.service(sim.peer);
        sim.wait(next.put_with_ttl(keys[0], "second", 8 * SECOND)).unwrap();
        sim.run_for(7 * SECOND);
        // At 10 s, the first TTL of 4 s has ended. The renewed value lasts until 11 s.
        assert_eq!(keys.map(|key| sim.read(key)), [value("second"), None, None]);
        sim.run_for(4 * SECOND);
        // The parent that a put has created has no TTL.
        assert_eq!(sim.wait(next.list("/keys")).unwrap(), ["deep"]);
    });
}

#[test]
fn a_value_lasts_for_its_ttl_from_the_call_at_any_phase_of_a_tick() {
    const TTL: Duration = Duration::from_secs(2);
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/values", "")).unwrap();
        // The writes are 17 ms apart, so they fall at many points of the tick of 50 ms. Together
        // they span more than the 500 ms between the leader's renewals of leases.
        let tasks = Vec::from_iter((0..40).map(|round| {
            let service = service.clone();
            sim.spawn(async move {
                let key = format!("/values/{round}");
                let followed = service.follow(&key).await.unwrap();
                service.sleep(Duration::from_millis(round * 17)).await.unwrap();
                let called_at = service.now();
                service.put_with_ttl(&key, "value", TTL).await.unwrap();
                while followed.changed().await.unwrap().is_some() {}
                service.now() - called_at
            })
        }));
        for task in tasks {
            let lifetime = sim.join(task);
            assert!((TTL..TTL + SECOND).contains(&lifetime), "{lifetime:?}");
        }
    });
}

#[test]
fn a_ttl_is_refused_if_it_is_zero_or_would_delete_a_reserved_znode() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        // Half a millisecond is rounded down to zero.
        let zero = sim.wait(service.put_with_ttl("/key", "", SECOND / 2_000));
        // The longest TTL is 2^40 - 1 milliseconds.
        let limit = LimitName::NodeTtl;
        assert_eq!(zero, Err(SubmitError::Limit { limit, value: 0, max: (1 << 40) - 1 }.into()));
        for reserved in ["/quorate", "/zookeeper/config"] {
            let result = sim.wait(service.put_with_ttl(reserved, "", SECOND));
            assert!(result.unwrap_err().to_string().contains("reserved"));
        }
    });
}

#[test]
fn one_of_several_services_claims_a_version_under_its_lease() {
    on_member_and_remote(|mut sim| {
        let services = Vec::from_iter(sim.cluster.nodes().into_iter().map(|at| sim.service(at)));
        sim.wait(services[0].put("/shard", "unassigned")).unwrap();
        let grants = services.iter().map(|service| service.grant_lease(10 * SECOND));
        let leases = Vec::from_iter(grants.map(|grant| sim.wait(grant).unwrap()));
        let claims = services.iter().zip(&leases).map(|(service, lease)| {
            let claim =
                Op::PutLeased { path: path("/shard"), data: "".into(), lease: Some(lease.id()) };
            let unchanged = Guard { path: path("/shard"), check: Check::Version(0) };
            service.txn(Txn::new(claim).guard(unchanged))
        });
        // Collecting the calls submits all of them before the first is awaited.
        let claims = Vec::from_iter(claims).into_iter().map(|claim| sim.wait(claim));
        assert_eq!(claims.filter(Result::is_ok).count(), 1);
    });
}

#[test]
fn a_refused_write_under_a_lease_fails_no_other() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let lease = sim.wait(service.grant_lease(10 * SECOND)).unwrap();
        let put = |key: usize, bytes| {
            let path = path(&format!("/{key}"));
            service.txn(
                Op::PutLeased { path, data: vec![0; bytes].into(), lease: Some(lease.id()) }.into(),
            )
        };
        let oversized = [put(0, 2 << 20), lease.create(&path("/large"), vec![0; 2 << 20])];
        let mut others = Vec::from_iter((1..90).map(|key| put(key, 1)));
        others.push(lease.create(&path("/created"), ""));
        let granted = service.grant_lease(10 * SECOND);
        others.push(lease.revoke());
        others.into_iter().for_each(|write| drop(sim.wait(write).unwrap()));
        sim.wait(granted).unwrap();
        oversized.into_iter().for_each(|write| drop(sim.wait(write).unwrap_err()));
        // The revocation came after the puts, and has deleted their znodes.
        assert_eq!(sim.read("/1"), None);
    });
}

#[test]
fn a_lease_is_read_after_its_earlier_writes() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let lease = sim.wait(service.grant_lease(10 * SECOND)).unwrap();
        // The refusal of the oversized write must not let the read overtake the write behind it.
        drop(lease.create(&path("/large"), vec![0; 2 << 20]));
        drop(lease.create(&path("/small"), ""));
        assert_eq!(sim.wait(lease.owned(None)).unwrap().paths, [path("/small")]);
    });
}

#[test]
fn one_caller_creates_a_value_on_the_parent_of_a_lock() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (_, job) = sim.hold(&service, "/orders/9/lock");
        let rival = sim.service(sim.peer);
        let calls = [service.create("/orders/9", ""), rival.create("/orders/9", "")];
        // The lock has made `/orders/9` a container, which counts as having no value.
        let created = calls.map(|call| sim.wait(call).unwrap());
        assert_eq!(created.into_iter().filter(|has_created| *has_created).count(), 1);

        // The znode has a value, so it must stay after its last child is gone.
        drop(job);
        // This is well beyond the grace period of an empty container, which is 1 s in a `Sim`.
        sim.run_for(10 * SECOND);
        let stat = sim.wait(service.client().exists(&path("/orders/9"), Consistency::Linearizable));
        assert_eq!(stat.unwrap().map(|stat| stat.children), Some(0));
        // A parent that a put has created is persistent, so `create` finds it taken.
        sim.wait(service.put("/parent/child", "")).unwrap();
        assert!(!sim.wait(service.create("/parent", "value")).unwrap());
    });
}
