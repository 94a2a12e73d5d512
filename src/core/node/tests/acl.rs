//! ACL checks in a node, for every kind of read, watch and principal. Also tests per-session
//! limits.
//!
//! The superuser sets up the znodes. Most tests run on a single member.

use super::*;
use crate::{
    Path,
    base::{
        id::Zxid,
        op::{
            Acl, Detail, DigestId, EventKind, Filter, Grant, Guard, Identity, List, OpError,
            Principal, Quota, Rights, Subject,
        },
    },
};

const TTL: Duration = Duration::from_secs(10);

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

fn who(identities: &[Identity]) -> Identities {
    Identities::new(identities.iter().cloned()).expect("few")
}

/// Returns the permissions of which a read needs one. The match is exhaustive, so a new read must
/// be added here.
fn needed(op: &ReadOp) -> &'static [Rights] {
    match op {
        ReadOp::Get(_)
        | ReadOp::Exists(_)
        | ReadOp::List(_)
        | ReadOp::Scan { .. }
        | ReadOp::Quota(_)
        | ReadOp::Descendants { .. } => &[Rights::READ],
        ReadOp::GetAcl(_) => &[Rights::READ, Rights::ADMIN],
        // This read is never refused, but its result omits the unreadable znodes.
        ReadOp::Owned { .. } => &[],
        // Only the owning session can read a lease, which `additional_leases.rs` tests.
        ReadOp::Lease(_) => &[],
        // A view checks the permissions at each of its own reads, and a barrier returns no data.
        ReadOp::View | ReadOp::Barrier => &[],
    }
}

/// Returns each kind of read of the znode `at`, and the read of the znodes that `session` owns.
fn reads(at: &Path, session: SessionId) -> Vec<ReadOp> {
    vec![
        ReadOp::Get(at.clone()),
        ReadOp::Exists(at.clone()),
        ReadOp::List(List::of(at.clone())),
        ReadOp::Scan { list: Box::new(List::of(at.clone())), snapshot: None },
        ReadOp::GetAcl(at.clone()),
        ReadOp::Quota(at.clone()),
        ReadOp::Owned { lease: session.lease(), after: None },
        ReadOp::Descendants { path: at.clone(), max: 10 },
        ReadOp::View,
        ReadOp::Barrier,
    ]
}

/// Returns the events of a watch when the child `c`, which has its parent's ACL, is created, set
/// and deleted. The match is exhaustive, so a new kind of watch must be added here.
fn expected_events(filter: &Filter) -> &'static [EventKind] {
    match filter {
        Filter::Node(_) | Filter::Subtree(_) => {
            &[EventKind::Created, EventKind::DataChanged, EventKind::Deleted]
        }
        Filter::Children(_) => &[EventKind::Created, EventKind::Deleted],
    }
}

/// Returns each kind of filter that selects the child `c` of `at`.
fn filters(at: &Path) -> Vec<Filter> {
    let child = at.join("c").expect("valid");
    vec![Filter::Node(child), Filter::Children(at.clone()), Filter::Subtree(at.clone())]
}

/// Returns each kind of principal, with identities that match it and identities that do not.
/// `Principal::Auth` stands for the identities of the client that sets the ACL.
fn principals() -> Vec<(Principal, Vec<Identity>, Vec<Identity>)> {
    let digest = |hash| Identity::Digest(DigestId::new("ann", hash).expect("short"));
    let subject = |text| Subject::new(text).expect("short");
    let ip = |last| Identity::Ip([10, 0, last, 7].into());
    let ann = Principal::Digest(DigestId::new("ann", "right").expect("short"));
    let x509 = |text| Identity::X509(subject(text));
    vec![
        (Principal::World, vec![], vec![]),
        (Principal::Auth, vec![x509("CN=ann"), ip(1)], vec![x509("CN=bob"), ip(1)]),
        (ann, vec![ip(9), digest("right")], vec![digest("wrong"), ip(1)]),
        (Principal::Ip { addr: [10, 0, 1, 0].into(), bits: 24 }, vec![ip(1)], vec![ip(2)]),
        (Principal::X509(subject("CN=ann")), vec![x509("CN=ann")], vec![digest("right")]),
    ]
}

/// Returns the test cases: an ACL, the reader's identities, and the resulting permissions.
fn cases() -> Vec<(Acl, Vec<Identity>, Rights)> {
    let mut cases = Vec::new();
    for (principal, own, other) in principals() {
        let acl = |rights| Acl::new([Grant { principal: principal.clone(), rights }]);
        let others = [Rights::WRITE, Rights::CREATE, Rights::DELETE, Rights::ADMIN];
        for rights in [Rights::READ, Rights::ALL, Rights::NONE].into_iter().chain(others) {
            let acl = acl(rights).expect("one grant");
            // The rights that a caller without a matching identity still has.
            let world = if principal == Principal::World { rights } else { Rights::NONE };
            cases.push((acl.clone(), own.clone(), rights));
            cases.push((acl.clone(), other.clone(), world));
            cases.push((acl.clone(), vec![], world));
            cases.push((acl, vec![Identity::Super], Rights::ALL));
        }
    }
    cases
}

struct Fixture {
    cluster: Cluster,
    /// The session that owns an ephemeral znode with each ACL.
    owner: SessionId,
    /// The last sequence number that `owner` has used.
    seq: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = Cluster::elected(1);
        let request = Request::OpenSession {
            secret: Secret::from_bytes([200; 16]),
            ttl: TTL,
            identities: Identities::superuser(),
        };
        let owner = opened(&mut cluster, request);
        Self { cluster, owner, seq: 0 }
    }

    fn write(&mut self, identities: Identities, txn: Txn) {
        let ticket = self.cluster.submit(id(1), Request::Txn { identities, txn });
        self.cluster.settle();
        self.cluster.reply(id(1), ticket).expect("written");
    }

    /// Creates a znode with this ACL and an ephemeral child. [`Principal::Auth`] resolves to `own`.
    fn guarded(&mut self, name: &str, acl: &Acl, own: &[Identity]) -> Path {
        let at = path(name);
        // `Principal::Auth` becomes the identities of the writer. The superuser is added so that
        // the write itself is allowed.
        let mut setter = own.to_vec();
        setter.push(Identity::Super);
        self.write(who(&setter), create_with(name, acl));
        self.seq += 1;
        let child = create_as(&format!("{at}/e"), CreateMode::Ephemeral);
        let ticket = self.cluster.submit_seq(id(1), self.owner, self.seq, child);
        self.cluster.settle();
        self.cluster.reply(id(1), ticket.expect("taken")).expect("made");
        at
    }

    fn read(&mut self, caller: Caller, op: ReadOp) -> Result<ReadOutcome, RequestError> {
        let read = Read { caller, op, consistency: Consistency::Local };
        let ticket = self.cluster.node(id(1)).read(read).expect("taken");
        self.cluster.settle();
        match self.cluster.answer(id(1), ticket) {
            Some(Output::Read { result, .. }) => result.clone(),
            other => panic!("{other:?}"),
        }
    }
}

fn create_with(name: &str, acl: &Acl) -> Txn {
    let (path, data, mode) = (path(name).into(), Bytes::new(), CreateMode::Persistent);
    Op::Create { path, data, mode, acl: Some(acl.clone()) }.into()
}

fn opened(cluster: &mut Cluster, request: Request) -> SessionId {
    let ticket = cluster.submit(id(1), request);
    cluster.settle();
    match cluster.answer(id(1), ticket) {
        Some(Output::Session { result: Ok(attachment), .. }) => attachment.session,
        other => panic!("no session: {other:?}"),
    }
}

/// Returns three callers with these identities: one without a session, one that opened a session,
/// and one that attached a session. `number` makes the secrets of each call unique.
fn callers(cluster: &mut Cluster, number: u64, identities: &Identities) -> [Caller; 3] {
    let secret = |kind: u64| Secret::from_bytes(u128::from(number * 2 + kind).to_le_bytes());
    let open = |secret, identities| Request::OpenSession { secret, ttl: TTL, identities };
    let opened_with = opened(cluster, open(secret(0), identities.clone()));
    // Attaching must replace the identities, or this session would remain a superuser.
    let session = opened(cluster, open(secret(1), Identities::superuser()));
    let secret = secret(1);
    let attach = Request::Attach { session, secret, epoch: 2, identities: identities.clone() };
    let attached = opened(cluster, attach);
    [Caller::Plain(identities.clone()), Caller::Session(opened_with), Caller::Session(attached)]
}

#[test]
fn every_read_needs_its_permission_for_every_principal() {
    let mut fixture = Fixture::new();
    let (mut refused, mut allowed) = (0, 0);
    for (number, (acl, identities, held)) in (0..).zip(cases()) {
        // `own.1` has the identities that match the ACL's principal. `held` has the rights that the
        // reader must get.
        let own = principals().into_iter().find(|own| own.0 == acl.grants()[0].principal);
        let at = fixture.guarded(&format!("/n{number}"), &acl, &own.expect("one of them").1);
        let child = at.join("e").expect("valid");
        let no = OpError::NoAuth { path: at.clone(), right: Rights::READ };
        for caller in callers(&mut fixture.cluster, number, &who(&identities)) {
            let view = fixture.cluster.nodes[&id(1)].view_of(&caller).expect("attached");
            for op in reads(&at, fixture.owner) {
                let any = needed(&op);
                let may = any.is_empty() || any.iter().any(|right| held.contains(*right));
                let result = fixture.read(caller.clone(), op.clone());
                let error = result.as_ref().err().cloned();
                let expected = (!may).then(|| RequestError::Op(no.clone()));
                assert_eq!(error, expected, "{op:?} as {caller:?}, list {acl:?}");
                refused += usize::from(!may);
                allowed += usize::from(may);
                // A view gives the same result.
                let seen = match &op {
                    ReadOp::Get(path) => view.read(path).map(drop),
                    ReadOp::Exists(path) => view.stat(path).map(drop),
                    ReadOp::List(list) => view.list(list).map(drop),
                    ReadOp::Scan { list, .. } => view.list(list).map(drop),
                    ReadOp::GetAcl(path) => view.acl(path).map(drop),
                    ReadOp::Quota(path) => view.quota(path).map(drop),
                    ReadOp::Owned { lease, .. } => view.owned(*lease, None).map(drop),
                    ReadOp::Descendants { path, max } => view.descendants(path, *max).map(drop),
                    ReadOp::Lease(_) | ReadOp::View | ReadOp::Barrier => Ok(()),
                };
                assert_eq!(seen.err().map(RequestError::Op), expected, "{op:?} as {caller:?}");
                if let Ok(ReadOutcome::Owned(owned)) = result {
                    let shown = owned.paths.contains(&child);
                    assert_eq!(shown, held.contains(Rights::READ), "{acl:?} as {caller:?}");
                }
            }
        }
    }
    // Both outcomes were exercised many times.
    assert!(refused > 500 && allowed > 500, "{refused} {allowed}");
    // Any caller can learn that a znode does not exist.
    let nothing = fixture.read(Caller::world(), ReadOp::Exists(path("/none")));
    assert_eq!(nothing, Ok(ReadOutcome::Exists(None)));
}

#[test]
fn every_watch_delivers_only_readable_events_for_every_principal() {
    let mut fixture = Fixture::new();
    for (number, (acl, identities, held)) in (0..).zip(cases()) {
        let own = principals().into_iter().find(|own| own.0 == acl.grants()[0].principal);
        let own = own.expect("one of them").1;
        let at = path(&format!("/n{number}"));
        fixture.write(Identities::superuser(), create_with(at.as_str(), &Acl::open()));
        let mut watches = Vec::new();
        for caller in callers(&mut fixture.cluster, number, &who(&identities)) {
            for filter in filters(&at) {
                // A watch without credit gets its events later from the history, on another code
                // path.
                for credit in [0, 100] {
                    let (caller, from) = (caller.clone(), None);
                    let watch = Watch { caller, from, ..Watch::of(filter.clone(), credit) };
                    let armed = fixture.cluster.node(id(1)).watch(watch).expect("needs no right");
                    watches.push((filter.clone(), armed.id));
                }
            }
        }
        // `Principal::Auth` becomes the identities of the writer. The superuser is added so that
        // the write itself is allowed.
        let mut setter = own.clone();
        setter.push(Identity::Super);
        let child = at.join("c").expect("valid");
        fixture.write(who(&setter), create_with(child.as_str(), &acl));
        let set = Op::Set { path: child.clone(), data: "1".into(), version: None };
        fixture.write(Identities::superuser(), set.into());
        fixture.write(Identities::superuser(), Op::Delete { path: child, version: None }.into());
        for (filter, watch) in watches {
            fixture.cluster.node(id(1)).credit(watch, 100);
            fixture.cluster.settle();
            let may = held.contains(Rights::READ);
            let expected = if may { expected_events(&filter) } else { &[] };
            let delivered = delivered(&fixture.cluster, watch);
            let kinds: Vec<EventKind> = delivered.iter().map(|event| event.0).collect();
            assert_eq!(kinds, expected, "{filter:?} as {identities:?}, list {acl:?}");
            fixture.cluster.node(id(1)).unwatch(watch);
        }
        fixture.cluster.outputs.values_mut().for_each(Vec::clear);
    }
}

/// Returns the kind and the path of each event that a watch has delivered.
fn delivered(cluster: &Cluster, id: WatchId) -> Vec<(EventKind, String)> {
    let outputs = cluster.outputs.values().flatten();
    let events = outputs.filter_map(|output| match output {
        Output::Events { watch, events, .. } if *watch == id => Some(events),
        _ => None,
    });
    events.flatten().map(|event| (event.kind, event.path.to_string())).collect()
}

/// Returns an ACL that grants nothing except to the address 10.0.0.1.
fn shut() -> Acl {
    let ip = Principal::Ip { addr: [10, 0, 0, 1].into(), bits: 32 };
    Acl::new([Grant { principal: ip, rights: Rights::ALL }]).expect("one grant")
}

/// Both the ACL at the time of the event and, if the znode still exists, its current ACL apply.
#[test]
fn a_replaced_acl_hides_undelivered_events() {
    let mut fixture = Fixture::new();
    let arm = |fixture: &mut Fixture, credit| {
        let (caller, filter) = (Caller::world(), Filter::Subtree(Path::root()));
        let watch = Watch { caller, ..Watch::of(filter, credit) };
        fixture.cluster.node(id(1)).watch(watch).expect("armed").id
    };
    let (keeps_up, lags) = (arm(&mut fixture, 100), arm(&mut fixture, 0));
    let set = |at: &str| Op::Set { path: path(at), data: "1".into(), version: None };
    let set_acl = |at: &str, acl| Op::SetAcl { path: path(at), acl, version: None };
    let all = Identities::superuser;
    for at in ["/a", "/b", "/c"] {
        fixture.write(all(), create_with(at, &Acl::open()));
    }
    // The znode is readable when it is set, but not when the event is delivered.
    fixture.write(all(), Txn::all([set("/a"), set_acl("/a", shut())]));
    fixture.write(all(), set_acl("/b", shut()).into());
    fixture.write(all(), set("/b").into());
    // Once the znode is deleted it has no current ACL, so the lagging watch may see its creation.
    fixture.write(all(), set_acl("/c", shut()).into());
    fixture.write(all(), set("/c").into());
    fixture.write(all(), Op::Delete { path: path("/c"), version: None }.into());
    let made = |names: &[&str]| -> Vec<(EventKind, String)> {
        names.iter().map(|name| (EventKind::Created, name.to_string())).collect()
    };
    assert_eq!(delivered(&fixture.cluster, keeps_up), made(&["/a", "/b", "/c"]));
    fixture.cluster.node(id(1)).credit(lags, 1);
    fixture.cluster.settle();
    assert_eq!(delivered(&fixture.cluster, lags), made(&["/c"]));
    // Skipped events have used no credit, so two more let the lagging watch deliver both of these
    // changes.
    fixture.write(all(), set_acl("/b", Acl::open()).into());
    fixture.cluster.node(id(1)).credit(lags, 2);
    fixture.write(all(), set("/b").into());
    // Each watch adds the new ACL and the new data of `/b` to its three creations, or to its one.
    let changed = (EventKind::DataChanged, "/b".to_string());
    for watch in [keeps_up, lags] {
        assert_eq!(delivered(&fixture.cluster, watch).last(), Some(&changed));
    }
    assert_eq!(
        (delivered(&fixture.cluster, keeps_up).len(), delivered(&fixture.cluster, lags).len()),
        (5, 3)
    );
    // The same rules apply to a watch that replays the history after a restart.
    fixture.cluster.restart(id(1));
    fixture.cluster.elect();
    fixture.cluster.outputs.values_mut().for_each(Vec::clear);
    let (caller, filter) = (Caller::world(), Filter::Subtree(Path::root()));
    let watch = Watch { caller, from: Some(Zxid::ZERO), ..Watch::of(filter, 100) };
    let again = fixture.cluster.node(id(1)).watch(watch).expect("armed").id;
    fixture.cluster.settle();
    // The creation of `/b` is visible in this replay, because its current ACL is open again.
    let opened = (EventKind::AclChanged, "/b".to_string());
    let expected = [made(&["/b", "/c"]), vec![opened, changed]].concat();
    assert_eq!(delivered(&fixture.cluster, again), expected);
}

/// An ACL that exists only between two operations of a transaction never grants access.
#[test]
fn an_acl_inside_a_transaction_grants_nothing() {
    let mut fixture = Fixture::new();
    let arm = |fixture: &mut Fixture, from| {
        let (caller, filter) = (Caller::world(), Filter::Subtree(Path::root()));
        let detail = Detail::BeforeAndAfter;
        let watch = Watch { caller, from, detail, ..Watch::of(filter, 100) };
        fixture.cluster.node(id(1)).watch(watch).expect("armed").id
    };
    let first = arm(&mut fixture, None);
    let set = |at: &str| Op::Set { path: path(at), data: "public".into(), version: None };
    let set_acl = |at: &str, acl| Op::SetAcl { path: path(at), acl, version: None };
    let delete = |at: &str| Txn::new(Op::Delete { path: path(at), version: None });
    let all = Identities::superuser;
    let make = Op::Create {
        path: path("/made").into(),
        data: "secret".into(),
        mode: CreateMode::Persistent,
        acl: None,
    };
    // The znode is readable for one operation, then unreadable, and deleted before the second watch
    // starts.
    fixture.write(all(), Txn::all([make, set_acl("/made", shut())]));
    fixture.write(all(), delete("/made"));
    // The znode was unreadable until now. Its earlier state stays hidden, although the transaction
    // changes the ACL first.
    fixture.write(all(), create_with("/opened", &shut()));
    fixture.write(all(), Txn::all([set_acl("/opened", Acl::open()), set("/opened")]));
    let again = arm(&mut fixture, Some(Zxid::ZERO));
    fixture.cluster.settle();
    for watch in [first, again] {
        let outputs = fixture.cluster.outputs.values().flatten();
        let events: Vec<_> = outputs
            .filter_map(|output| match output {
                Output::Events { watch: of, events, .. } if *of == watch => Some(events),
                _ => None,
            })
            .flatten()
            .collect();
        let kinds: Vec<_> = events.iter().map(|it| (it.kind, it.path.as_str())).collect();
        let opened = [EventKind::AclChanged, EventKind::DataChanged].map(|it| (it, "/opened"));
        assert_eq!(kinds, opened);
        // Neither event has the earlier data, and only the change of data has the new value.
        let data: Vec<_> = events.iter().map(|it| (&it.before, it.after.is_some())).collect();
        assert_eq!(data, [(&None, false), (&None, true)], "{events:?}");
    }
}

#[test]
fn the_initial_view_of_a_watch_has_the_same_permissions() {
    let mut fixture = Fixture::new();
    fixture.write(Identities::superuser(), create_with("/shut", &shut()));
    let reader = who(&[Identity::Ip([10, 0, 0, 1].into())]);
    let (no, at) = (OpError::NoAuth { path: path("/shut"), right: Rights::READ }, path("/shut"));
    for (identities, expected) in [(Identities::none(), Err(no)), (reader, Ok(()))] {
        // The number only has to differ between the two cases.
        for caller in callers(&mut fixture.cluster, u64::from(expected.is_ok()), &identities) {
            let (filter, from, credit) = (Filter::Node(at.clone()), None, 1);
            let armed = fixture.cluster.node(id(1)).watch(Watch {
                caller,
                from,
                ..Watch::of(filter, credit)
            });
            assert_eq!(armed.expect("armed").view.read(&at).map(drop), expected);
        }
    }
    assert!(
        fixture.cluster.nodes[&id(1)].view().read(&at).is_ok(),
        "the application sees everything"
    );
    // No session has this id.
    let none = SessionId::new(77).expect("valid");
    let refused = fixture.cluster.nodes[&id(1)].view_of(&Caller::Session(none)).map(drop);
    assert_eq!(refused, Err(SubmitError::NotAttached { session: none, epoch: 0 }));
}

/// The session is attached with more permissions while a read of the old attachment is pending.
#[test]
fn a_read_has_the_permissions_of_the_attachment_that_submitted_it() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let txn = create_with("/shut", &shut());
    let ticket = cluster.submit(at, Request::Txn { identities: Identities::superuser(), txn });
    cluster.settle();
    cluster.reply(at, ticket).expect("made");
    let session = cluster.open_session(at, 1, TTL).session;
    // The read stays pending while the leader's confirmation is lost.
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::ReadIndexReply { .. }));
    let (caller, op) = (Caller::Session(session), ReadOp::Get(path("/shut")));
    let read = Read { caller, op, consistency: Consistency::Linearizable };
    let ticket = cluster.node(at).read(read).expect("taken");
    cluster.settle();
    let (secret, identities) = (Secret::from_bytes([1; 16]), Identities::superuser());
    // Attach on the same node, so that the session is still attached there when the read completes.
    cluster.submit(at, Request::Attach { session, secret, epoch: 2, identities });
    cluster.settle();
    assert!(cluster.answer(at, ticket).is_none(), "its round is out");
    cluster.lose = Box::new(|_| false);
    // This is ample time for the follower to repeat its read round, which it does after 6 ticks.
    cluster.run(12);
    let moved = OpError::Moved { session, epoch: 2 };
    match cluster.answer(at, ticket) {
        Some(Output::Read { result, .. }) => assert_eq!(*result, Err(RequestError::Op(moved))),
        other => panic!("{other:?}"),
    }
}

/// Covers the reads of a quota, of the number of descendants, of a page with stats, and of the
/// znodes of a session.
#[test]
fn the_new_reads_return_the_current_state() {
    let mut fixture = Fixture::new();
    let all = Identities::superuser;
    let at = fixture.guarded("/q", &Acl::open(), &[]);
    for n in 0..3 {
        fixture.write(all(), create_with(&format!("/q/{n}"), &Acl::open()));
    }
    let quota = Quota { nodes_soft: Some(3), ..Quota::default() };
    fixture.write(all(), Op::SetQuota { path: at.clone(), quota: Some(quota) }.into());
    let world = Caller::world;
    let found = fixture.read(world(), ReadOp::Quota(at.clone()));
    let Ok(ReadOutcome::Quota(Some((set, usage)))) = found else { panic!("{found:?}") };
    // The quota counts `/q` itself, its ephemeral child and the three others.
    assert!(set == quota && usage.nodes == 5 && usage.warns(&quota));
    assert_eq!(fixture.read(world(), ReadOp::Quota(Path::root())), Ok(ReadOutcome::Quota(None)));
    // Each case has the most descendants to count, the count, and whether there are more.
    for (max, nodes, more) in [(2, 2, true), (4, 4, false), (u64::MAX, 4, false)] {
        let found = fixture.read(world(), ReadOp::Descendants { path: at.clone(), max });
        assert_eq!(found, Ok(ReadOutcome::Descendants { nodes, more }));
    }
    let found = fixture.read(world(), ReadOp::List(List::of(at.clone()).limit(2).with_stat()));
    let Ok(ReadOutcome::Listed(page)) = found else { panic!("{found:?}") };
    let names: Vec<_> = page.children.iter().map(|it| (&it.name[..], it.stat.is_some())).collect();
    assert_eq!((names, page.resume.as_deref()), (vec![("0", true), ("1", true)], Some("1")));
    // The continuation of a session's znodes must not name an unreadable one. `OWNED_MAX` of those
    // would fill the first page, and `/q/e` sorts after them.
    let closed = create_with("/closed", &shut());
    fixture.write(all(), closed);
    let below = |n| format!("/closed/e{n:04}");
    for n in 0..crate::core::namespace::View::OWNED_MAX {
        fixture.seq += 1;
        let txn = create_as(&below(n), CreateMode::Ephemeral);
        fixture.cluster.submit_seq(id(1), fixture.owner, fixture.seq, txn).expect("taken");
        fixture.cluster.settle();
    }
    let lease = fixture.owner.lease();
    let found = fixture.read(world(), ReadOp::Owned { lease, after: None });
    let Ok(ReadOutcome::Owned(first)) = found else { panic!("{found:?}") };
    assert_eq!((first.paths, first.resume), (vec![path("/q/e")], None));
    // The turn's budget is charged for those that were passed over.
    let anonymous = fixture.cluster.node(id(1)).view().seen_by(crate::base::op::Identities::none());
    let (_, hidden) = anonymous.owned_and_hidden(lease, None).expect("the session lives");
    assert_eq!(hidden, crate::core::namespace::View::OWNED_MAX);
    // A caller that may read them gets two pages.
    let superuser = crate::base::op::Identities::superuser();
    let view = fixture.cluster.node(id(1)).view().seen_by(superuser);
    let first = view.owned(lease, None).expect("the session lives");
    let last = path(&below(crate::core::namespace::View::OWNED_MAX - 1));
    assert_eq!(
        (first.paths.len(), first.resume),
        (crate::core::namespace::View::OWNED_MAX, Some(last.clone()))
    );
    let second = view.owned(lease, Some(&last)).expect("the session lives");
    assert_eq!((second.paths, second.resume), (vec![path("/q/e")], None));
    // No lease has this id.
    let lease = crate::base::id::LeaseId::new(77).expect("valid");
    let ended = RequestError::Op(OpError::NoLease { lease });
    assert_eq!(fixture.read(world(), ReadOp::Owned { lease, after: None }), Err(ended));
}

/// Returns a single node with these limits, and a session. `rate` has the operations per second and
/// the burst that each session is allowed.
fn limited(limits: Limits, rate: Option<(u32, u32)>) -> (Cluster, SessionId) {
    let mut cluster = Cluster::with_limits(1, limits);
    cluster.session_rate = rate;
    // The restart makes the rate part of the node's configuration.
    cluster.restart(id(1));
    cluster.elect();
    let session = cluster.open_session(id(1), 1, TTL).session;
    (cluster, session)
}

fn barrier(session: SessionId) -> Read {
    let (caller, op) = (Caller::Session(session), ReadOp::Barrier);
    Read { caller, op, consistency: Consistency::Linearizable }
}

#[test]
fn requests_in_flight_are_limited_and_a_refused_number_is_reused() {
    let limits = Limits {
        session_pending_count_max: 3,
        session_pending_bytes_max: 1 << 10,
        ..Limits::default()
    };
    let (mut cluster, session) = limited(limits, None);
    let at = id(1);
    let second = cluster.open_session(at, 2, TTL).session;
    let make = |n: u64| create(&format!("/n{n}"));
    for n in 1..=3 {
        cluster.submit_seq(at, session, n, make(n)).expect("taken");
        cluster.node(at).read(barrier(session)).expect("taken");
    }
    let full = SubmitError::Overloaded { what: "session_pending_count_max", max: 3 };
    assert!(full.is_retryable());
    assert_eq!(cluster.submit_seq(at, session, 4, make(4)), Err(full.clone()));
    assert_eq!(cluster.node(at).read(barrier(session)), Err(full));
    let hole = SubmitError::OutOfSequence { expected: 4, actual: 5 };
    assert_eq!(cluster.submit_seq(at, session, 5, make(5)), Err(hole), "nothing behind a hole");
    cluster.submit_seq(at, second, 1, make(7)).expect("another session has its own");
    cluster.settle();
    cluster.submit_seq(at, session, 4, make(4)).expect("there is room");
    cluster.submit_seq(at, session, 5, make(5)).expect("in order");
    cluster.node(at).read(barrier(session)).expect("there is room");
    cluster.settle();
    // The byte limit admits one request of any size, and no further ones.
    let set = |bytes: usize| -> Txn {
        Op::Set { path: path("/n1"), data: vec![1; bytes].into(), version: None }.into()
    };
    cluster.submit_seq(at, session, 6, set(4 << 10)).expect("alone");
    let full = SubmitError::Overloaded { what: "session_pending_bytes_max", max: 1 << 10 };
    assert_eq!(cluster.submit_seq(at, session, 7, set(1)), Err(full));
    // Closing frees resources, so it is accepted although the session is at its limit.
    let seq = Seq { session, epoch: 1, seq: 7, acked: 6 };
    cluster.submit(at, Request::CloseSession { seq });
    cluster.settle();
    let closed =
        |it: &Output| matches!(it, Output::Detached { session: its, .. } if *its == session);
    assert!(cluster.outputs[&at].iter().any(closed), "what gives back is not refused");
}

#[test]
fn a_rate_limited_session_gets_a_retry_delay() {
    // The rate is 10 per second, with a burst of 2. A tick of 50 ms refills half an operation.
    let (mut cluster, session) = limited(Limits::default(), Some((10, 2)));
    let at = id(1);
    let second = cluster.open_session(at, 2, TTL).session;
    cluster.submit_seq(at, session, 1, create("/1")).expect("taken");
    cluster.node(at).read(barrier(session)).expect("taken");
    let retry_after = 2 * TICK;
    let (what, max) = ("operations a second", 10);
    let early = SubmitError::RateLimited { session, what, max, retry_after };
    let watch = || {
        let (caller, filter) = (Caller::Session(session), Filter::Node(Path::root()));
        Watch { caller, ..Watch::of(filter, 1) }
    };
    assert_eq!(cluster.submit_seq(at, session, 2, create("/2")), Err(early.clone()));
    assert_eq!(cluster.node(at).read(barrier(session)), Err(early.clone()));
    assert_eq!(cluster.node(at).watch(watch()).map(drop), Err(early.clone()));
    assert!(early.is_retryable() && early.retry_after() == Some(retry_after));
    let hole = SubmitError::OutOfSequence { expected: 2, actual: 3 };
    assert_eq!(cluster.submit_seq(at, session, 3, create("/3")), Err(hole));
    cluster.submit_seq(at, second, 1, create("/s")).expect("each session has its own");
    // A read without a session has no rate limit.
    cluster.node(at).read(Read { caller: Caller::world(), ..barrier(session) }).expect("nobody's");
    // A keep-alive is not subject to the rate.
    let keep_alive = Request::KeepAlive { session, epoch: 1, acked: 0 };
    cluster.submit(at, keep_alive);
    cluster.run(1);
    let retry_after = TICK;
    let early = SubmitError::RateLimited { session, what, max, retry_after };
    assert_eq!(cluster.submit_seq(at, session, 2, create("/2")), Err(early));
    cluster.run(1);
    cluster.submit_seq(at, session, 2, create("/2")).expect("as was said");
    cluster.settle();
    assert!(cluster.submit_seq(at, session, 3, create("/3")).is_err(), "one, not two");
    // An idle period refills the bucket only up to the burst size.
    cluster.run(100);
    for n in 3..5 {
        cluster.submit_seq(at, session, n, create(&format!("/{n}"))).expect("a burst");
    }
    assert!(cluster.submit_seq(at, session, 5, create("/5")).is_err());
    // Two ticks refill one operation.
    cluster.run(2);
    // A transaction whose guard fails is charged too.
    let guard = Guard { path: path("/none"), check: crate::base::op::Check::Exists(true) };
    let refused = cluster.submit_seq(at, session, 5, create("/5").guard(guard)).expect("taken");
    cluster.settle();
    assert!(cluster.reply(at, refused).is_err(), "what the cluster refuses counts, too");
    assert!(cluster.submit_seq(at, session, 6, create("/6")).is_err());
}
