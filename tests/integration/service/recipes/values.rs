//! Updates, counters, ids and typed values.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate::Error;

use crate::service::fixture::{SECOND, Sim, on_member_and_remote, value};

#[test]
fn concurrent_updates_are_each_applied_once_across_a_leader_failure() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let append =
            |byte| move |old: Option<Bytes>| [&old.unwrap_or_default()[..], &[byte]].concat();
        let tasks: Vec<_> =
            (0..20).map(|byte| sim.spawn(service.update("/a/b", append(byte)))).collect();
        sim.run_until(|| tasks.iter().any(|task| task.is_finished()));
        sim.crash(sim.peer, SECOND);
        // Each update returns the value that it wrote, which is one byte longer than the one
        // before.
        let lengths: BTreeSet<_> =
            tasks.into_iter().map(|it| sim.join(it).unwrap().len()).collect();
        assert!(lengths.into_iter().eq(1..=20));
        let mut bytes = sim.wait(service.get("/a/b")).unwrap().unwrap().to_vec();
        bytes.sort_unstable();
        assert!(bytes.into_iter().eq(0..20));
    });
}

#[test]
fn conditional_writes_report_whether_they_applied_and_outlast_a_container() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let (first, second) = (service.create("/a/b", "1"), service.create("/a/b", "2"));
        assert_eq!((sim.wait(first), sim.wait(second)), (Ok(true), Ok(false)));
        assert_eq!(sim.wait(service.try_update("/a/b", |_| Err::<Bytes, _>("no"))), Ok(Err("no")));
        assert_eq!(sim.read("/a/b"), value("1"));

        // The lock creates `/count` as a container. The counter's value must keep it from being
        // deleted.
        sim.wait(service.with_lock("/count/lock", |_| service.counter("/count").add(-3)))
            .unwrap()
            .unwrap();
        sim.run_for(5 * Sim::CONTAINER_GRACE);
        assert_eq!(sim.wait(service.counter("/count").get()), Ok(-3));
        let overflow = sim.wait(service.counter("/count").add(i64::MIN)).unwrap_err();
        assert!(matches!(overflow, Error::InvalidArgument { .. }), "{overflow}");
    });
}

#[test]
fn ids_are_reserved_in_blocks_and_need_no_quorum_within_one() {
    on_member_and_remote(|mut sim| {
        let ids = sim.service(sim.local).ids("/ids", 3).starting_at(100);
        let others = sim.service(sim.peer).ids("/ids", 10);
        let tasks: Vec<_> = (0..4).map(|_| sim.spawn(ids.next())).collect();
        let taken: BTreeSet<_> = tasks.into_iter().map(|task| sim.join(task).unwrap()).collect();
        assert!(taken.into_iter().eq(100..104));
        // Four ids have taken two blocks of three, which end at 105.
        assert_eq!(sim.wait(others.next()), Ok(106));
        sim.lose_quorum();
        assert_eq!((sim.wait(ids.next()), sim.wait(ids.next())), (Ok(104), Ok(105)));
        // The next id needs a new block, and so a quorum.
        assert!(sim.wait(ids.next()).unwrap_err().is_transient());
    });
}

#[cfg(feature = "serde")]
#[test]
fn a_value_that_does_not_decode_is_reported_and_replaces_nothing() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let names_path =
            |error: Error| matches!(error, Error::Decode { path, .. } if path.as_str() == "/a/n");
        let followed = sim.wait(service.follow_json::<u8>("/a/n")).unwrap();
        // The first call of `changed` returns the initial value.
        assert_eq!(sim.wait(followed.changed()), Ok(None));
        sim.wait(service.put_json("/a/n", &7)).unwrap();
        assert_eq!(sim.wait(service.get_json::<u8>("/a")), Ok(None), "a parent has no value");
        // 700 does not fit into a `u8`.
        sim.wait(service.put_json("/a/n", &700)).unwrap();

        assert_eq!(followed.latest(), Some(7));
        assert!(names_path(followed.error().unwrap()));
        assert!(names_path(sim.wait(followed.changed()).unwrap_err()));
        assert!(names_path(sim.wait(service.get_json::<u8>("/a/n")).unwrap_err()));
        assert!(names_path(sim.wait(service.update_json("/a/n", |_| 0_u8)).unwrap_err()));
        assert!(names_path(sim.wait(service.follow_json::<u8>("/a/n")).unwrap_err()));

        assert_eq!(
            sim.wait(service.update_json("/a/n", |old: Option<u16>| old.unwrap() / 10)),
            Ok(70)
        );
        assert_eq!((sim.wait(followed.changed()), followed.error()), (Ok(Some(70)), None));

        let good = sim.wait(service.register_json("/workers", "a")).unwrap();
        let _bad = sim.wait(service.register("/workers", "not JSON")).unwrap();
        sim.wait(good.update_json("b")).unwrap();
        let living = sim.wait(service.living_json::<String>("/workers")).unwrap().latest();
        assert!(matches!(&living[..], [Ok(name), Err(Error::Decode { .. })] if name == "b"));
    });
}

#[cfg(feature = "serde")]
#[test]
fn a_fallback_stands_in_for_a_value_that_is_malformed_from_the_start_or_absent() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/limit", "seven")).unwrap();
        let limit = sim.wait(service.follow_json_or("/limit", 1_u8)).unwrap();
        assert_eq!(limit.latest(), Some(1));
        assert!(matches!(limit.error(), Some(Error::Decode { .. })));
        assert_eq!(sim.wait(limit.changed()), Ok(Some(1)));

        sim.wait(service.put("/limit", "7")).unwrap();
        assert_eq!(sim.wait(limit.changed()), Ok(Some(7)));
        assert_eq!(limit.error(), None);
        sim.wait(service.put("/limit", "eight")).unwrap();
        assert_eq!(limit.latest(), Some(7), "a good value is preferred to the fallback");
        assert!(matches!(sim.wait(limit.changed()), Err(Error::Decode { .. })));
        sim.wait(service.delete("/limit")).unwrap();
        assert_eq!(sim.wait(limit.changed()), Ok(Some(1)));
    });
}
