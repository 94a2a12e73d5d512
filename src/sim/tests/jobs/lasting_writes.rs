//! What a user has written stays, and ids do not repeat.

use super::{
    fixtures::{add_remote_client, everyone, sole_member},
    operating::path,
    *,
};
use crate::{
    base::{
        op::{Acl, Lifetime, Op, OpError, Quota, Rights, Stat, Txn},
        path::{Path, PathError},
    },
    core::request::SubmitError,
};

fn stat(fleet: &Fleet, at: &str) -> Option<Stat> {
    fleet.cluster.view(fleet.nodes[0]).unwrap().stat(&path(at)).unwrap()
}

#[test]
fn a_put_removes_a_ttl_and_other_writes_keep_it() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    for machine in [0, remote] {
        let service = fleet.service(machine);
        let names = ["put", "fenced", "update", "op", "set"];
        let [put, fenced, update, op, set] = names.map(|name| format!("/{machine}/{name}"));
        for at in [&put, &fenced, &update, &op, &set] {
            fleet.wait(service.put_with_ttl(at, "old", 2 * SECOND)).unwrap();
        }
        fleet.wait(service.put(&put, "new")).unwrap();
        let at = fenced.clone();
        fleet.wait(service.with_lock("/lock", |term| term.put(at, "new"))).unwrap().unwrap();
        fleet.wait(service.update(&update, |_| "new")).unwrap();
        fleet.wait(service.txn(Op::Put { path: path(&op), data: "new".into() }.into())).unwrap();
        fleet.wait(service.client().set(&path(&set), "new", None)).unwrap();
        fleet.run_for(5 * SECOND);
        let left = [&put, &fenced, &update, &op, &set].map(|at| stat(&fleet, at).is_some());
        assert_eq!(left, [true, true, false, false, false]);
    }
}

#[test]
fn a_put_on_an_ephemeral_znode_is_refused() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    let owner = fleet.service(0);
    let create = Op::Create {
        path: path("/e").into(),
        data: "old".into(),
        mode: crate::base::op::CreateMode::Ephemeral,
        acl: None,
    };
    fleet.wait(owner.txn(create.into())).unwrap();
    for service in [owner.clone(), fleet.service(remote)] {
        let error = fleet.wait(service.put("/e", "new")).unwrap_err();
        assert_eq!(error.op(), Some(&OpError::Ephemeral { path: path("/e") }));
    }
    assert_eq!(fleet.wait(owner.get("/e")).unwrap().unwrap(), "old");
}

#[test]
fn a_value_an_acl_or_a_quota_keeps_the_container_of_a_recipe() {
    let mut fleet = Fleet::new();
    let remote = add_remote_client(&mut fleet);
    for machine in [0, remote] {
        let service = fleet.service(machine);
        let at = |name: &str| format!("/{machine}/{name}");
        let quota = Some(Quota { nodes_hard: Some(10), ..Quota::default() });
        let acl = everyone(Rights::READ | Rights::CREATE | Rights::DELETE);
        let writes = [
            (Op::Set { path: path(&at("value")), data: "1".into(), version: Some(0) }, "value"),
            (Op::SetAcl { path: path(&at("acl")), acl, version: None }, "acl"),
            (Op::SetQuota { path: path(&at("quota")), quota }, "quota"),
        ];
        for (write, name) in writes {
            fleet.wait(service.with_lock(at(name), async |_| {})).unwrap();
            // A transaction that fails leaves the container as it was.
            let missing = Op::Get { path: path("/missing") };
            fleet.wait(service.txn(Txn::all([write.clone(), missing]))).unwrap_err();
            assert_eq!(stat(&fleet, &at(name)).unwrap().lifetime, Lifetime::Container);
            fleet.wait(service.txn(write.into())).unwrap();
        }
        // The semaphore sets the value of an existing container, which has inherited an ACL.
        fleet.wait(service.with_lock(at("acl/semaphore/lock"), async |_| {})).unwrap();
        fleet.wait(service.with_lock(at("semaphore/inner/lock"), async |_| {})).unwrap();
        fleet.wait(service.semaphore(at("semaphore"), 2).run(async |_| {})).unwrap();
        let own =
            service.client().create(&path(&at("own")), "", crate::base::op::CreateMode::Container);
        fleet.wait(own).unwrap();
        fleet.wait(service.client().set_acl(&path(&at("own")), Acl::open(), None)).unwrap();

        fleet.run_for(PROMPT);
        let lifetime = |name| stat(&fleet, &at(name)).unwrap().lifetime;
        assert_eq!(["value", "acl", "quota"].map(lifetime), [Lifetime::Unlimited; 3]);
        assert_eq!(["acl/semaphore", "semaphore", "own"].map(lifetime), [Lifetime::Container; 3]);
    }
    // The history of these changes is part of a snapshot.
    let backup = fleet.backup();
    fleet.nodes.truncate(3);
    fleet.cluster.machines.truncate(3);
    fleet.restore(&backup);
}

#[test]
fn ids_do_not_repeat_after_restores_of_one_backup() {
    let mut fleet = Fleet::new();
    let draw = |fleet: &mut Fleet, at: &str| {
        let ids =
            fleet.service(0).ids(at, 1_000).starting_at(if at == "/high" { 1 << 60 } else { 1 });
        loop {
            if let Ok(id) = fleet.wait(ids.next()) {
                return id;
            }
        }
    };
    assert_eq!(draw(&mut fleet, "/old"), 1);
    draw(&mut fleet, "/high");
    fleet.run_for(PROMPT);
    let backup = fleet.backup();
    let paths = ["/old", "/high", "/later"];
    let mut last = paths.map(|at| draw(&mut fleet, at));
    assert_eq!(last[2], 1);
    for _ in 0..2 {
        fleet.restore(&backup);
        for (at, last) in paths.iter().zip(&mut last) {
            let id = draw(&mut fleet, at);
            assert!(id >= *last + 1_000, "{id} follows {last} at {at}");
            // Only the first reservation jumps.
            *last = draw(&mut fleet, at);
            assert_eq!(*last, id + 1_000);
        }
    }
}

#[test]
fn nothing_is_created_at_a_path_that_is_too_deep() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    let deepest = "/a".repeat(Path::DEPTH_MAX);
    let refusal = Error::from(SubmitError::from(PathError::TooDeep { depth: Path::DEPTH_MAX + 1 }));
    assert_eq!(fleet.wait(service.put(format!("{deepest}/a"), "")), Err(refusal.clone()));
    assert_eq!(fleet.wait(service.with_lock(&deepest, async |_| {})), Err(refusal));
    assert_eq!(stat(&fleet, "/a"), None);
    fleet.wait(service.put(&deepest, "")).unwrap();
}
