//! Tests of ACLs and quotas for every operation and principal, alone and in a transaction.
//!
//! In the table-driven tests, an operation concerns `/p/n`, whose parent is `/p`.

use super::*;
use crate::base::op::{
    Acl, Check, Children, DigestId, Grant, Guard, Identity, List, Principal, Quota, Rights, Subject,
};

/// Returns the permission that an operation needs, and on which znode. The match is exhaustive, so
/// a new operation must be added here.
fn needed(op: &Op) -> Option<(&'static str, Rights)> {
    match op {
        Op::Create { .. } => Some(("/p", Rights::CREATE)),
        Op::Set { .. } => Some(("/p/n", Rights::WRITE)),
        Op::Put { path, .. } if path.as_str() == "/p/n" => Some(("/p/n", Rights::WRITE)),
        Op::PutLeased { path, .. } if path.as_str() == "/p/n" => Some(("/p/n", Rights::WRITE)),
        Op::Put { .. } | Op::PutLeased { .. } => Some(("/p", Rights::CREATE)),
        // These need two permissions, and are tested in the module `ranges`.
        Op::DeleteRange(_) | Op::PutWithTtl { .. } => None,
        Op::Delete { .. } | Op::DeleteIfPresent { .. } | Op::DeleteTree { .. } => {
            Some(("/p", Rights::DELETE))
        }
        Op::Check(_) | Op::Get { .. } | Op::Exists { .. } => Some(("/p/n", Rights::READ)),
        Op::List(_) | Op::GetIfPresent { .. } => Some(("/p/n", Rights::READ)),
        Op::SetAcl { .. } => Some(("/p/n", Rights::ADMIN)),
        // The permission to read or to administer suffices. Other tests of this file cover both.
        Op::GetAcl { .. } => None,
        // Any session may manage its own leases.
        Op::Grant { .. } | Op::Revoke { .. } => None,
        Op::SetQuota { .. } => Some(("/p", Rights::ADMIN)),
    }
}

/// Returns the operations for which `needed` names exactly one permission.
fn operations() -> Vec<Op> {
    let at = || path("/p/n");
    vec![
        create("/p/new", "", CreateMode::Persistent),
        create("/p/new-", "", CreateMode::PersistentSequential),
        set("/p/n", "x", None),
        put("/p/n", "x"),
        put("/p/new", "x"),
        put("/p/new/a/b", "x"),
        delete("/p/n", None),
        delete_if_present("/p/n"),
        delete_if_present("/p/none"),
        Op::DeleteTree { path: at() },
        Op::Check(Guard { path: at(), check: Check::Exists(true) }),
        Op::Get { path: at() },
        Op::GetIfPresent { path: at() },
        Op::PutLeased { path: at(), data: "x".into(), lease: None },
        Op::PutLeased { path: path("/p/new/a"), data: "x".into(), lease: None },
        Op::Exists { path: at() },
        Op::List(List::of(at())),
        Op::SetAcl { path: at(), acl: Acl::open(), version: None },
        Op::SetQuota { path: at(), quota: Some(Quota::default()) },
    ]
}

/// Returns each kind of principal, with identities that match it and identities that do not.
fn principals() -> Vec<(Principal, Vec<Identity>, Vec<Identity>)> {
    let digest = |hash| DigestId::new("ann", hash).unwrap();
    let subject = |text| Subject::new(text).unwrap();
    let ip = |last| Identity::Ip([10, 0, last, 7].into());
    vec![
        (Principal::World, vec![], vec![]),
        (
            Principal::Digest(digest("right")),
            vec![ip(9), Identity::Digest(digest("right"))],
            vec![Identity::Digest(digest("wrong")), ip(1)],
        ),
        (Principal::Ip { addr: [10, 0, 1, 0].into(), bits: 24 }, vec![ip(1)], vec![ip(2)]),
        (
            Principal::X509(subject("CN=ann")),
            vec![Identity::X509(subject("CN=ann"))],
            vec![Identity::X509(subject("CN=bob")), Identity::Digest(digest("right"))],
        ),
    ]
}

#[test]
fn every_operation_needs_its_permission_alone_and_in_a_transaction() {
    let everything = [Rights::READ, Rights::WRITE, Rights::CREATE, Rights::DELETE, Rights::ADMIN];
    let mut refused = 0;
    for (principal, own, other) in principals() {
        let is_world = principal == Principal::World;
        for op in operations() {
            let (at, right) = needed(&op).unwrap();
            let others = everything.into_iter().filter(|it| *it != right);
            let others = others.fold(Rights::NONE, |all, it| all | it);
            let grant = |rights| Grant { principal: principal.clone(), rights };
            let mut expect = |acl: &Acl, who: &[Identity], allowed: bool| {
                for txn in ways(&op) {
                    let mut fixture = guarded(at, acl);
                    let before = snapshot(&fixture.ns);
                    let reply = run(&mut fixture, who, &txn);
                    if allowed {
                        assert!(reply.result.is_ok(), "{txn:?} as {who:?}: {reply:?}");
                        continue;
                    }
                    refused += 1;
                    let no = OpError::NoAuth { path: path(at), right };
                    // In the longer transactions of `ways`, the operation is the second.
                    let (index, cause) = (1, Box::new(no.clone()));
                    let expected = match txn.ops().count() {
                        1 => no,
                        _ => OpError::InTxn { index, cause },
                    };
                    assert_eq!(reply.result, Err(expected), "{txn:?} as {who:?}");
                    assert!(snapshot(&fixture.ns) == before, "what is refused changes nothing");
                }
            };
            // The last argument is whether the operation is allowed. A superuser needs no
            // permission.
            expect(&Acl::new([grant(right)]).unwrap(), &own, true);
            expect(&Acl::new([grant(others)]).unwrap(), &own, false);
            expect(&Acl::new([grant(right)]).unwrap(), &other, is_world);
            expect(&Acl::new([grant(right)]).unwrap(), &[], is_world);
            expect(&Acl::new([grant(Rights::NONE)]).unwrap(), &[Identity::Super], true);
        }
    }
    // This guards against a table that has lost its cases.
    assert!(refused > 200, "{refused}");
}

#[test]
fn only_its_own_session_deletes_an_ephemeral_znode_without_the_permission() {
    for release in [Release::V0_9, Release::V0_10] {
        let mut fixture = Fixture::new();
        fixture.ns.apply(Command::RaiseRelease { origin: None, release });
        let [owner, other] = [1, 2].map(|number| fixture.open(secret(number), 10_000_000));
        let grant = Op::Grant { ttl: std::time::Duration::from_secs(10) };
        let Ok(Outcome::Granted { lease, .. }) = fixture.txn(owner, Seq::new(1), grant).result
        else {
            panic!("no lease");
        };
        let rights = Rights::CREATE;
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        let setup = Txn::all([
            Op::SetAcl { path: Path::root(), acl, version: None },
            create("/own", "", CreateMode::Ephemeral),
            create("/leased", "", CreateMode::Leased(lease)),
            create("/persistent", "", CreateMode::Persistent),
        ]);
        fixture.txn(owner, Seq::new(2), setup).result.unwrap();
        let denied = Err(OpError::NoAuth { path: Path::root(), right: Rights::DELETE });
        for (at, name) in (1..).zip(["/own", "/leased", "/persistent", "/missing"]) {
            let txn = Txn::new(delete(name, None));
            assert_eq!(fixture.plain(txn.clone()).result, denied);
            assert_eq!(fixture.txn(other, Seq::new(at), txn.clone()).result, denied);
            let seq = Seq::new(2 * at + 1).acked(2 * at);
            assert_eq!(fixture.txn(owner, seq, txn.clone().for_zookeeper()).result, denied);
            let result = fixture.txn(owner, Seq::new(2 * at + 2).acked(2 * at), txn).result;
            let is_allowed = at <= 2 && release == Release::V0_10;
            let expected = if is_allowed { Ok(Outcome::Deleted) } else { denied.clone() };
            assert_eq!(result, expected, "{name} under {release}");
        }
    }
}

#[test]
fn only_its_own_session_checks_the_identity_of_an_unreadable_ephemeral_znode() {
    for release in [Release::V0_9, Release::V0_10] {
        let mut fixture = Fixture::new();
        fixture.ns.apply(Command::RaiseRelease { origin: None, release });
        let [owner, other] = [1, 2].map(|number| fixture.open(secret(number), 10_000_000));
        let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
        let setup = Txn::all([
            create("/own", "", CreateMode::Ephemeral),
            Op::SetAcl { path: path("/own"), acl, version: None },
        ]);
        fixture.txn(owner, Seq::new(1), setup).result.unwrap();
        let czxid = fixture.ns.zxid();
        let denied = Err(OpError::NoAuth { path: path("/own"), right: Rights::READ });
        let cases = [
            (Check::Version(0), denied.clone()),
            (
                Check::Czxid(Zxid::new(0)),
                Err(OpError::GuardFailed { index: 0, path: path("/own") }),
            ),
            (Check::Czxid(czxid), Ok(Outcome::Deleted)),
        ];
        for (at, (check, expected)) in (1..).zip(cases) {
            let txn = Txn::new(delete("/own", None)).guard(Guard { path: path("/own"), check });
            assert_eq!(fixture.txn(other, Seq::new(at), txn.clone()).result, denied);
            let expected = if release == Release::V0_10 { expected } else { denied.clone() };
            assert_eq!(fixture.txn(owner, Seq::new(at + 1), txn).result, expected, "{release}");
        }
    }
}

/// Checks each error that contains numbers or names, for callers with and without permission to
/// read them.
#[test]
fn an_error_reveals_no_more_of_a_znode_than_its_caller_may_read() {
    let at = |text: &str| path(text);
    let quota = Quota { bytes_hard: Some(9), ..Quota::default() };
    let bytes = LimitName::QuotaBytes;
    // `/p/n` has the version 1 and the ACL version (`aversion`) 1, so expecting 7 or 9 fails.
    let version = |actual| OpError::BadVersion { path: at("/p/n"), expected: 7, actual };
    let aversion = |actual| OpError::BadVersion { path: at("/p/n"), expected: 9, actual };
    let full = |limit, value, max| OpError::Quota { path: at("/p/n"), limit, value, max };
    let no = |path, right| OpError::NoAuth { path, right };
    let unread = || no(at("/p/n"), Rights::READ);
    let check = |check| Op::Check(Guard { path: at("/p/n"), check });
    let guard = OpError::GuardFailed { index: 0, path: at("/p/n") };
    let children = |children| OpError::NotEmpty { path: at("/p/n"), children };
    let set_acl = Op::SetAcl { path: at("/p/n"), acl: Acl::open(), version: Some(9) };
    // Each row has an operation, the error for a caller that may read `/p/n`, and the error for one
    // that may not. `/p/n` holds 5 bytes and its child 3, of a quota of 9. A caller that may not
    // read is told the limit plus one instead of the usage.
    let rows = [
        (delete("/p/n", None), children(Some(1)), children(None)),
        (delete("/p/n", Some(7)), version(Some(1)), version(None)),
        (set("/p/n", "", Some(7)), version(Some(1)), version(None)),
        (set_acl, aversion(Some(1)), aversion(None)),
        (create("/p/n/new", "123", CreateMode::Persistent), full(bytes, 11, 9), full(bytes, 10, 9)),
        (set("/p/n", "123456789", None), full(bytes, 12, 9), full(bytes, 10, 9)),
        (check(Check::Version(7)), guard.clone(), unread()),
        (check(Check::Exists(false)), guard, unread()),
        // No caller may delete below `/p/n/child`, whose name only a reader of `/p/n` may learn.
        (
            Op::DeleteTree { path: at("/p/n") },
            no(at("/p/n/child"), Rights::DELETE),
            no(at("/p/n"), Rights::DELETE),
        ),
    ];
    let grant = |rights| Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    let blind = Rights::from_bits(Rights::ALL.bits() ^ Rights::READ.bits()).unwrap();
    let undeletable = Rights::from_bits(Rights::ALL.bits() ^ Rights::DELETE.bits()).unwrap();
    for (op, told, hidden) in rows {
        for (rights, expected) in [(Rights::ALL, told), (blind, hidden)] {
            let mut fixture = guarded("/p/n", &grant(rights));
            for op in [
                set("/p/n", "12345", None),
                create("/p/n/child", "123", CreateMode::Persistent),
                Op::SetQuota { path: at("/p/n"), quota: Some(quota) },
                Op::SetAcl { path: at("/p/n/child"), acl: grant(undeletable), version: None },
                create("/p/n/child/x", "", CreateMode::Persistent),
            ] {
                fixture.plain_as(Identities::superuser(), op).result.unwrap();
            }
            let before = snapshot(&fixture.ns);
            assert_eq!(fixture.plain(op.clone()).result, Err(expected), "{op:?} with {rights:?}");
            assert!(snapshot(&fixture.ns) == before, "what is refused changes nothing");
        }
    }
}

/// Runs the transaction with these identities, outside any session.
fn run(fixture: &mut Fixture, who: &[Identity], txn: &Txn) -> Reply {
    let who = Identities::new(who.iter().cloned()).unwrap();
    fixture.plain_as(who, txn.clone())
}

/// Returns the operation alone, among others, and in the branch that is taken when a guard fails.
fn ways(op: &Op) -> [Txn; 3] {
    let first = || set("/other", "", None);
    let no = Guard { path: path("/other"), check: Check::Exists(false) };
    [
        Txn::new(op.clone()),
        Txn::all([first(), op.clone()]),
        Txn::all([]).guard(no).or_else([first(), op.clone()]),
    ]
}

/// Creates `/p/n`, with `acl` on `at` and the open ACL elsewhere.
fn guarded(at: &str, acl: &Acl) -> Fixture {
    let mut fixture = Fixture::new();
    for made in ["/p", "/p/n", "/other"] {
        let Op::Create { path, data, mode, .. } = create(made, "", CreateMode::Persistent) else {
            panic!("a creation");
        };
        fixture.plain(Op::Create { path, data, mode, acl: Some(Acl::open()) });
    }
    let (path, acl) = (path(at), acl.clone());
    fixture.plain(Op::SetAcl { path, acl, version: Some(0) }).result.unwrap();
    fixture
}

/// The usage of a subtree is subtracted from the quotas above it in one step, at any depth.
#[test]
#[ignore = "slow"]
fn a_deep_subtree_leaves_its_quotas_in_one_step() {
    let mut fixture = Fixture::new();
    let mut at = String::new();
    for _ in 0..1_000 {
        at += "/d";
        fixture.plain(create(&at, "12", CreateMode::Persistent)).result.unwrap();
    }
    let quota = Some(Quota::default());
    // The third quota is 100 levels deep, inside the subtree that is deleted.
    for at in ["/d", "/d/d", &at[..200]] {
        fixture.plain(Op::SetQuota { path: path(at), quota }).result.unwrap();
    }
    // `LOOKS` counts the lookups of quotas. There must be only a few, and not one for each znode.
    let looks = crate::core::namespace::quota::tests::LOOKS.get();
    let nodes = fixture.plain(Op::DeleteTree { path: path("/d/d/d") }).result;
    assert_eq!(nodes, Ok(Outcome::DeletedTree { nodes: 998 }));
    let looks = crate::core::namespace::quota::tests::LOOKS.get() - looks;
    assert!(looks < 10, "{looks} looks for 998 nodes");
    let usage = fixture.ns.view().quota(&path("/d")).unwrap().unwrap().1;
    assert_eq!(usage, Usage { nodes: 2, bytes: 4 });
    check_indexes(&restored(&fixture.ns, 1000));
    // A view of the state before the deletion has the old usages, also that of the deleted quota.
    // Each znode has 2 bytes, and the subtree at depth `d` has the 1,001 - `d` znodes from there
    // on.
    let then = fixture.ns.past().at(Zxid::new(fixture.ns.zxid().as_u64() - 1)).unwrap();
    let usage = |at: &str| then.quota(&path(at)).unwrap().unwrap().1;
    assert_eq!(usage("/d/d"), Usage { nodes: 999, bytes: 1998 });
    assert_eq!(usage(&at[..200]), Usage { nodes: 901, bytes: 1802 });
}

/// A long ACL is stored once for all descendants, whether they inherit or specify it.
#[test]
fn an_acl_equal_to_the_parents_is_stored_once() {
    let grants = (0..64).map(|n| Grant {
        principal: Principal::X509(Subject::new(&format!("CN={n}")).unwrap()),
        rights: Rights::ALL,
    });
    let acl = Acl::new(grants).unwrap();
    let mut fixture = Fixture::new();
    let made = |at: &str, acl| match create(at, "", CreateMode::Container) {
        Op::Create { path, data, mode, .. } => Op::Create { path, data, mode, acl },
        other => other,
    };
    let again = Acl::new(acl.grants().to_vec()).unwrap();
    for (at, acl) in [("/a", Some(acl)), ("/a/b", None), ("/a/c", Some(again))] {
        fixture.plain_as(Identities::superuser(), made(at, acl)).result.unwrap();
    }
    for ns in [&fixture.ns, &restored(&fixture.ns, 1000)] {
        let grants = |at: &str| ns.state.tree.get(at).unwrap().acl().unwrap().grants().as_ptr();
        assert_eq!([grants("/a/b"), grants("/a/c")], [grants("/a"); 2]);
    }
}

#[test]
fn a_session_has_the_identities_of_its_newest_attachment() {
    let ann = || Identities::new([Identity::Digest(DigestId::new("ann", "h").unwrap())]).unwrap();
    let mut fixture = Fixture::new();
    let id = fixture.open_as(secret(1), SHORTEST_TTL, ann());
    let path_and_acl = |at: &str, acl| match create(at, "", CreateMode::Persistent) {
        Op::Create { path, data, mode, .. } => Op::Create { path, data, mode, acl: Some(acl) },
        other => other,
    };
    // The creator is the caller that sets the ACL, and must be authenticated.
    fixture.txn(id, Seq::new(1), path_and_acl("/mine", Acl::creator())).result.unwrap();
    let invalid = OpError::InvalidAcl { path: path("/x") };
    assert_eq!(fixture.plain(path_and_acl("/x", Acl::creator())).result, Err(invalid));
    let no = |right| Err(OpError::NoAuth { path: path("/mine"), right });
    assert_eq!(fixture.plain(set("/mine", "", None)).result, no(Rights::WRITE));
    // A child inherits its parent's ACL, unless it is given its own.
    fixture.txn(id, Seq::new(2), create("/mine/child", "", CreateMode::Persistent)).result.unwrap();
    let child = Err(OpError::NoAuth { path: path("/mine/child"), right: Rights::READ });
    assert_eq!(fixture.plain(Op::Get { path: path("/mine/child") }).result, child);
    let kept = fixture.ns.state.tree.get("/mine/child").unwrap();
    let above = fixture.ns.state.tree.get("/mine").unwrap();
    // `special` has the rare attributes of a znode, such as its ACL.
    let [kept, above] = [kept, above].map(|it| it.special.as_ref().unwrap());
    assert!(Arc::ptr_eq(kept, above), "it is kept once");
    // The session keeps its identities through a snapshot. The fixture sends its commands with
    // `epoch`, and `counter` numbers its requests outside a session.
    let fixture = &mut Fixture { ns: restored(&fixture.ns, 100), counter: 0, epoch: 1 };
    assert!(
        fixture.txn(id, Seq::new(3), set("/mine", "", None)).result.is_ok(),
        "they are in the snapshot"
    );
    let attach = |epoch, identities| Command::AttachSession {
        origin: origin(0),
        session: id,
        secret: secret(1),
        epoch,
        identities,
    };
    fixture.ns.apply(attach(2, Identities::none()));
    fixture.epoch = 2;
    assert_eq!(fixture.txn(id, Seq::new(4), set("/mine", "", None)).result, no(Rights::WRITE));
    fixture.ns.apply(attach(3, ann()));
    fixture.epoch = 3;
    assert!(fixture.txn(id, Seq::new(5), set("/mine", "", None)).result.is_ok());
    // The result of a guard reveals information about its znode, so it needs read permission.
    let guard = Guard { path: path("/mine"), check: Check::Version(0) };
    let asked = Txn::new(set("/", "", None)).guard(guard).or_else([]);
    assert_eq!(fixture.plain(asked).result, no(Rights::READ));
}

#[test]
fn an_acl_is_replaced_by_version_and_read_without_its_secrets() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "", CreateMode::Persistent));
    // "secret" stands for the hash of the password. A caller without the admin permission gets the
    // ACL with that hash masked.
    let ann = Identity::Digest(DigestId::new("ann", "secret").unwrap());
    let who = || Identities::new([ann.clone()]).unwrap();
    let all = Principal::Digest(DigestId::new("ann", "secret").unwrap());
    let acl = Acl::new([
        Grant { principal: all, rights: Rights::ALL },
        Grant { principal: Principal::World, rights: Rights::READ },
    ])
    .unwrap();
    let set_acl = |version| Op::SetAcl { path: path("/a"), acl: acl.clone(), version };
    let reply = fixture.plain(set_acl(Some(0)));
    let Ok(Outcome::AclSet { stat }) = reply.result else {
        panic!("{reply:?}");
    };
    assert_eq!(
        (stat.aversion, stat.version, stat.mzxid, reply.zxid.as_u64()),
        (1, 0, stat.czxid, 2)
    );
    let stale = OpError::BadVersion { path: path("/a"), expected: 0, actual: Some(1) };
    assert_eq!(fixture.plain_as(who(), set_acl(Some(0))).result, Err(stale));
    let get = || Op::GetAcl { path: path("/a") };
    let shown = fixture.plain_as(who(), get()).result.unwrap();
    assert_eq!(shown, Outcome::Acl { acl: acl.clone(), stat });
    let reply = fixture.plain(get());
    assert_eq!(reply.result, Ok(Outcome::Acl { acl: acl.masked(), stat }));
    let texts = [format!("{reply:?}"), format!("{shown:?}"), format!("{:?}", set_acl(None))];
    assert!(texts.iter().all(|text| text.contains("ann") && !text.contains("secret")));
    // Without read or admin permission, the znode's ACL is hidden too.
    let hidden = Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();
    fixture
        .plain_as(who(), Op::SetAcl { path: path("/a"), acl: hidden, version: None })
        .result
        .unwrap();
    let no = OpError::NoAuth { path: path("/a"), right: Rights::READ };
    assert_eq!(fixture.plain(get()).result, Err(no));
}

#[test]
fn a_page_shows_of_unreadable_children_only_their_names() {
    let mut fixture = Fixture::new();
    for at in ["/open", "/shut"] {
        fixture.plain(create(at, "data", CreateMode::Persistent));
    }
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();
    fixture.plain(Op::SetAcl { path: path("/shut"), acl, version: None }).result.unwrap();
    let view = fixture.ns.view().seen_by(Identities::none());
    let list = || List::of(Path::root()).with_data().with_stat();
    let page = view.list(&list()).unwrap();
    let seen: Vec<_> = page
        .children
        .iter()
        .map(|it| (it.name.as_str(), it.stat.is_some(), it.data.is_some()))
        .collect();
    assert_eq!(seen, [("open", true, true), ("shut", false, false)]);
    // A filter by kind leaves out `/shut`, because it would reveal whether that is ephemeral.
    let page = view.list(&list().only(Children::Persistent)).unwrap();
    assert_eq!(page.children.len(), 1);
    assert!(fixture.ns.view().list(&list()).unwrap().children.iter().all(|it| it.data.is_some()));
}

/// An event is delivered to callers that could read the znode at the time and, if it still exists,
/// can read it now.
#[test]
fn an_event_is_delivered_to_callers_that_could_read_the_znode() {
    let mut fixture = Fixture::new();
    let reader = || Identities::new([Identity::Ip([10, 0, 0, 1].into())]).unwrap();
    let principal = Principal::Ip { addr: [10, 0, 0, 1].into(), bits: 32 };
    let closed = |rights| Acl::new([Grant { principal: principal.clone(), rights }]).unwrap();
    let (all, none) = (closed(Rights::ALL), closed(Rights::ADMIN | Rights::WRITE));
    let set_acl = |acl: &Acl| Op::SetAcl { path: path("/a"), acl: acl.clone(), version: None };
    fixture.plain(create("/a", "", CreateMode::Persistent));
    fixture.plain(set_acl(&all));
    fixture.plain_as(reader(), set("/a", "1", None));
    fixture.plain_as(reader(), set_acl(&none));
    fixture.plain_as(reader(), set("/a", "2", None));
    let restored = restored(&fixture.ns, 50);
    // Returns the zxids of the events that `who` receives. So far they are the creation (1), an ACL
    // that lets only `reader` read (2), a write (3), an ACL that lets nobody read (4), and another
    // write (5).
    let told = |ns: &Namespace, who: &Identities| {
        let changes: Vec<_> = ns.history_after(Zxid::ZERO).unwrap().cloned().collect();
        let learns = |change: &&Change| {
            let same = |it: &&Change| it.zxid == change.zxid;
            ns.visible_detail(&TxnAcls::new(changes.iter().filter(same)), change, who).is_some()
        };
        let told = changes.iter().filter(learns);
        told.map(|event| event.zxid.as_u64()).collect::<Vec<_>>()
    };
    for ns in [&fixture.ns, &restored] {
        assert!(told(ns, &Identities::none()).is_empty() && told(ns, &reader()).is_empty());
    }
    // After the deletion, events from the time when it was readable are delivered again. Later
    // events, including the deletion, are not.
    fixture.plain(delete("/a", None));
    assert_eq!(told(&fixture.ns, &Identities::none()), [1]);
    assert_eq!(told(&fixture.ns, &reader()), [1, 2, 3]);
    // A new znode with the same name makes no difference. The deletion has taken the zxid 6, and
    // these two writes take 7 and 8.
    fixture.plain(create("/a", "", CreateMode::Persistent));
    fixture.plain(set_acl(&none));
    assert_eq!(told(&fixture.ns, &reader()), [1, 2, 3]);
    let all = Identities::new([Identity::Super]).unwrap();
    assert_eq!(told(&fixture.ns, &all), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_quota_bounds_a_subtree_and_warns_before() {
    let mut fixture = Fixture::with(Parameters { subtree_nodes_max: 4, ..parameters() });
    let id = fixture.open(secret(1), SHORTEST_TTL);
    for at in ["/q", "/q/a", "/q-not"] {
        fixture.plain(create(at, "12", CreateMode::Persistent));
    }
    let hard = Quota { nodes_hard: Some(4), bytes_hard: Some(8), ..Quota::default() };
    let quota = Quota { nodes_soft: Some(2), bytes_soft: Some(5), ..hard };
    let set_quota = |at: &str, quota| Op::SetQuota { path: path(at), quota };
    assert_eq!(fixture.plain(set_quota("/q", Some(quota))).result, Ok(Outcome::QuotaSet));
    let usage = |it: &Fixture| it.ns.view().quota(&path("/q")).unwrap().unwrap().1;
    assert_eq!(usage(&fixture), Usage { nodes: 2, bytes: 4 });
    assert!(!usage(&fixture).warns(&quota));
    fixture.txn(id, Seq::new(1), create("/q/a/e", "12", CreateMode::Ephemeral)).result.unwrap();
    assert_eq!(usage(&fixture), Usage { nodes: 3, bytes: 6 });
    assert!(usage(&fixture).warns(&quota) && !usage(&fixture).warns(&hard));
    let refused = |limit, value, max| Err(OpError::Quota { path: path("/q"), limit, value, max });
    let bytes = |value| refused(LimitName::QuotaBytes, value, 8);
    assert_eq!(fixture.plain(set("/q/a", "12345", None)).result, bytes(9));
    assert_eq!(fixture.plain(create("/q/b", "123", CreateMode::Persistent)).result, bytes(9));
    fixture.plain(create("/q/b", "12", CreateMode::Persistent)).result.unwrap();
    let nodes = refused(LimitName::QuotaNodes, 5, 4);
    assert_eq!(fixture.plain(create("/q/c", "", CreateMode::Persistent)).result, nodes);
    // Deletions and writes that do not add to the usage are allowed.
    fixture.plain(set("/q/a", "1", None)).result.unwrap();
    fixture.plain(set("/q/b", "34", None)).result.unwrap();
    check_indexes(&restored(&fixture.ns, 64));
    fixture.ns.apply(Command::CloseSession { session: id, epoch: 1, seq: 2 });
    assert_eq!(usage(&fixture), Usage { nodes: 3, bytes: 5 });
    // Each operation of a transaction counts the usage of the earlier ones.
    let both = [("/q/x", ""), ("/q/y", "")].map(|it| create(it.0, it.1, CreateMode::Persistent));
    let cause = Box::new(nodes.unwrap_err());
    assert_eq!(fixture.plain(Txn::all(both)).result, Err(OpError::InTxn { index: 1, cause }));
    assert_eq!(usage(&fixture), Usage { nodes: 3, bytes: 5 });
    // Nested quotas both apply, and each counts its own subtree.
    let one = Quota { nodes_hard: Some(1), ..Quota::default() };
    fixture.plain(set_quota("/q/a", Some(one))).result.unwrap();
    let (path_a, limit) = (path("/q/a"), LimitName::QuotaNodes);
    let below = OpError::Quota { path: path_a, limit, value: 2, max: 1 };
    assert_eq!(fixture.plain(create("/q/a/x", "", CreateMode::Persistent)).result, Err(below));
    fixture.plain(set_quota("/q/a", None)).result.unwrap();
    fixture.plain(create("/q/a/x", "", CreateMode::Persistent)).result.unwrap();
    // A new quota has to count its subtree, and the whole tree exceeds `subtree_nodes_max`. The
    // count stops at the limit plus one.
    let too_many = OpError::Limit { limit: LimitName::SubtreeNodes, value: 5, max: 4 };
    assert_eq!(fixture.plain(set_quota("/", Some(one))).result, Err(too_many));
    fixture.plain(Op::DeleteTree { path: path("/q") }).result.unwrap();
    // `metered` returns the quota of a znode.
    assert!(fixture.ns.state.tree.metered("/q").is_none(), "it goes with its node");
    check_indexes(&fixture.ns);
}

/// As in ZooKeeper without `enforceQuota`, an exceeded quota is reported but not enforced.
#[test]
fn quotas_of_a_cluster_that_only_warns_refuse_nothing() {
    let mut fixture = Fixture::with(Parameters { quotas_only_warn: 1, ..parameters() });
    fixture.plain(create("/q", "12", CreateMode::Persistent));
    let quota = Quota { nodes_hard: Some(1), bytes_hard: Some(3), ..Quota::default() };
    let set_quota = Op::SetQuota { path: path("/q"), quota: Some(quota) };
    fixture.plain(set_quota).result.unwrap();
    fixture.plain(create("/q/a", "12", CreateMode::Persistent)).result.unwrap();
    let (_, usage) = fixture.ns.view().quota(&path("/q")).unwrap().unwrap();
    assert_eq!(usage, Usage { nodes: 2, bytes: 4 });
    let enforced = Parameters { quotas_only_warn: 0, ..fixture.ns.state.parameters };
    // The origin only identifies the request, so its numbers are arbitrary.
    let origin = Origin { node: NodeId::new(1).unwrap(), boot_nonce: 1, counter: 99 };
    fixture.ns.apply(Command::SetLimits { origin, limits: enforced });
    fixture.plain(create("/q/b", "", CreateMode::Persistent)).result.unwrap_err();
    fixture.plain(set("/q", "123", None)).result.unwrap_err();
}

fn for_everyone(rights: Rights) -> Acl {
    Acl::new([Grant { principal: Principal::World, rights }]).unwrap()
}

#[test]
fn an_administrator_reads_an_acl_without_the_permission_to_read() {
    for (rights, is_allowed) in [(Rights::ADMIN, true), (Rights::WRITE, false)] {
        let mut fixture = guarded("/p", &for_everyone(rights));
        assert_eq!(fixture.plain(Op::GetAcl { path: path("/p") }).result.is_ok(), is_allowed);
    }
}

/// A reply that is cached for retries has room for a path of 4,096 bytes. If the path of the
/// protected znode is longer, the error names the top of the tree to delete instead.
#[test]
fn a_refused_deletion_of_a_tree_names_no_path_that_exceeds_the_room_for_its_reply() {
    for (bytes, is_named) in [(4_096, true), (4_097, false)] {
        let mut fixture = Fixture::new();
        let long = format!("/p/{}", "x".repeat(bytes - 3));
        let protect =
            Op::SetAcl { path: path(&long), acl: for_everyone(Rights::READ), version: None };
        fixture.plain(Txn::all([put(&format!("{long}/leaf"), ""), protect])).result.unwrap();
        let named = path(if is_named { &long } else { "/p" });
        let result = fixture.plain(Op::DeleteTree { path: path("/p") }).result;
        assert!(result == Err(OpError::NoAuth { path: named, right: Rights::DELETE }), "{bytes}");
    }
}

/// The events of a transaction are shared among watchers with the same `visibility_key`. That key
/// has one bit for each distinct ACL in the transaction. With more than 64, or once a later
/// transaction has replaced an ACL, it has the watcher's identities instead.
#[test]
fn watchers_share_the_events_of_a_transaction_only_if_they_may_see_the_same() {
    let address = |last: u8| std::net::IpAddr::from([10, 0, 0, last]);
    let only = |last| {
        let principal = Principal::Ip { addr: address(last), bits: 32 };
        Acl::new([Grant { principal, rights: Rights::ALL }]).unwrap()
    };
    // Each znode is readable only from the address that ends with its number.
    let create_for = |last: u8| Op::Create {
        path: path(&format!("/{last:03}")).into(),
        data: Bytes::new(),
        mode: CreateMode::Persistent,
        acl: Some(only(last)),
    };
    // The addresses 200 and 201 match none of the ACLs.
    for acl_count in [2, 64, 65] {
        let mut fixture = Fixture::new();
        let zxid = fixture.plain(Txn::all((0..acl_count).map(create_for))).zxid;
        let changes = fixture.ns.drain_changes();
        let key = |ns: &Namespace, last| {
            let who = Identities::new([Identity::Ip(address(last))]).unwrap();
            ns.visibility_key(&TxnAcls::new(&changes), zxid, &who)
        };
        assert_ne!(key(&fixture.ns, 0), key(&fixture.ns, 200), "{acl_count} ACLs");
        if acl_count <= 64 {
            assert_eq!(key(&fixture.ns, 200), key(&fixture.ns, 201), "{acl_count} ACLs");
        }

        // A later ACL can hide an event from just one of them.
        let replace = Op::SetAcl { path: path("/000"), acl: only(200), version: None };
        fixture.plain_as(Identities::superuser(), replace).result.unwrap();
        assert_ne!(key(&fixture.ns, 200), key(&fixture.ns, 201), "{acl_count} ACLs");
    }
}
