//! The refusal of data outside the subtrees that the application can rebuild, here `/cache`.

use super::*;
use crate::{
    Path,
    base::op::{Acl, Check, Grant, Guard, OpError, Principal, Quota, Rights},
};

fn cluster(release: Release) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    cluster.releases.insert(id(1), release);
    cluster.configure = |_, builder| builder.rebuildable([path("/cache")].into());
    cluster.join(1);
    cluster.elect();
    cluster.run(3);
    cluster
}

fn path(text: &str) -> Path {
    Path::new(text).unwrap()
}

fn set(at: &str) -> Op {
    Op::Set { path: path(at), data: "value".into(), version: None }
}

fn for_everyone(rights: Rights) -> Acl {
    Acl::new([Grant { principal: Principal::World, rights }]).unwrap()
}

fn creation(at: &str, data: &'static str, mode: CreateMode, acl: Option<Acl>) -> Op {
    Op::Create { path: Path::sequential_prefix(at).unwrap(), data: data.into(), mode, acl }
}

/// Returns each kind of operation that stores something at `at`.
fn lasting(at: &str) -> Vec<Op> {
    let (data, ttl) = (Bytes::from("value"), Duration::from_secs(60));
    let acl = for_everyone(Rights::WRITE);
    vec![
        creation(at, "value", CreateMode::Persistent, None),
        creation(at, "value", CreateMode::Container, None),
        creation(at, "value", CreateMode::Ttl(ttl), None),
        creation(&format!("{at}/"), "value", CreateMode::PersistentSequential, None),
        creation(at, "", CreateMode::Persistent, Some(acl.clone())),
        creation(at, "", CreateMode::Container, Some(acl.clone())),
        set(at),
        Op::Put { path: path(at), data: data.clone() },
        Op::PutLeased { path: path(at), data: data.clone(), lease: None },
        Op::PutWithTtl { path: path(at), data, ttl },
        Op::SetAcl { path: path(at), acl, version: None },
        Op::SetQuota { path: path(at), quota: Some(Quota::default()) },
    ]
}

fn is_refused(cluster: &mut Cluster, txn: Txn) -> bool {
    let submitted = cluster.node(id(1)).submit(plain(txn));
    cluster.drain(id(1));
    matches!(submitted, Err(SubmitError::NotRebuildable { .. }))
}

#[test]
fn values_acls_and_quotas_are_accepted_only_in_a_listed_subtree_or_from_a_recipe() {
    for release in [Release::FLOOR, Release::OWN] {
        let mut cluster = cluster(release);
        cluster.write(id(1), creation("/cached", "", CreateMode::Persistent, None).into()).unwrap();
        for op in lasting("/cached") {
            assert!(is_refused(&mut cluster, op.clone().into()), "{op:?}");
            assert!(is_refused(&mut cluster, Txn::all([]).or_else([op.clone()])), "{op:?}");
            assert!(!is_refused(&mut cluster, Txn::new(op.clone()).for_recipe()), "{op:?}");
        }
        for op in [lasting("/cache"), lasting("/cache/below")].concat() {
            assert!(!is_refused(&mut cluster, op.clone().into()), "{op:?}");
        }
        // Its name starts like the subtree's, but it is a child of the root.
        let sibling = creation("/cache", "value", CreateMode::PersistentSequential, None);
        assert!(is_refused(&mut cluster, sibling.into()));
    }
}

#[test]
fn what_leaves_nothing_to_lose_is_accepted_anywhere() {
    let mut cluster = cluster(Release::OWN);
    let lock = creation("/lock", "", CreateMode::Persistent, Some(for_everyone(Rights::WRITE)));
    cluster.write(id(1), Txn::new(lock).for_zookeeper()).unwrap();
    for op in [
        creation("/empty", "", CreateMode::Persistent, Some(Acl::open())),
        creation("/marker", "", CreateMode::Persistent, Some(for_everyone(Rights::READ))),
        Op::Put { path: path("/a/b"), data: Bytes::new() },
        Op::Set { path: path("/empty"), data: Bytes::new(), version: None },
        Op::SetAcl { path: path("/empty"), acl: Acl::open(), version: None },
        Op::SetQuota { path: path("/empty"), quota: None },
    ] {
        assert!(cluster.write(id(1), op.clone().into()).is_ok(), "{op:?}");
    }
}

#[test]
fn a_set_is_judged_by_the_znode_that_it_finds_when_it_is_applied() {
    let mut cluster = cluster(Release::OWN);
    let session = cluster.open_session(id(1), 1, Duration::from_secs(60)).session;
    let ops = [
        creation("/ephemeral", "", CreateMode::Ephemeral, None),
        set("/ephemeral"),
        creation("/persistent", "", CreateMode::Persistent, None),
        set("/persistent"),
        set("/absent"),
    ];
    // None is applied before the last one has been submitted.
    let submit = |(seq, op): (u64, Op)| cluster.submit_seq(id(1), session, seq, op.into()).unwrap();
    let tickets: Vec<_> = (1..).zip(ops).map(submit).collect();
    cluster.drain(id(1));
    cluster.settle();
    let errors: Vec<_> = tickets.iter().map(|&it| cluster.reply(id(1), it).err()).collect();
    let refusal = OpError::NotRebuildable { path: path("/persistent") };
    let absence = OpError::NoNode { path: path("/absent") };
    assert_eq!(
        errors,
        [None, None, None, Some(refusal), Some(absence)].map(|it| it.map(RequestError::Op))
    );

    // Each set of a transaction is judged by itself, also in the second branch.
    cluster.write(id(1), create("/cache")).unwrap();
    cluster.write(id(1), Txn::all([set("/cache"), set("/ephemeral")])).unwrap();
    let disown = Op::PutLeased { path: path("/ephemeral"), data: Bytes::new(), lease: None };
    let fails = Guard { path: path("/absent"), check: Check::Exists(true) };
    let txn = Txn::all([set("/cache")]).guard(fails);
    let txn = txn.or_else([set("/cache"), disown, set("/ephemeral")]);
    let cause = Box::new(OpError::NotRebuildable { path: path("/ephemeral") });
    assert_eq!(
        cluster.write(id(1), txn),
        Err(RequestError::Op(OpError::InTxn { index: 2, cause }))
    );
}
