//! The option `skips_acls`, and the log record for SASL.
//!
//! Like ZooKeeper's `skipACL`, the option lets clients ignore ACLs. It must not open the znodes on
//! which quorate itself relies: those below `/quorate`, and `/zookeeper/config`. SASL is not
//! supported, and an attempt at it is logged.

use testkit::{log::LogCapture, wait};

use super::{
    listener::{ask, connect, dial, driver, listener, member, patient, receive, settle},
    reconfig::{answer, prove},
};
use crate::{
    ClusterId, Config, NodeId,
    base::op::{Acl, CreateMode, DigestId, Grant, Identities, Op, Principal, Rights, Txn},
    driver::MemoryNetwork,
    zookeeper::{record::*, *},
};

const NO_AUTH: Result<(), i32> = Err(-102);

fn get(path: &str) -> Request<'_> {
    Request::GetData(WatchedRequest { path, watch: false })
}

fn set(path: &str) -> Request<'_> {
    Request::SetData(SetDataRequest { path, data: Some(b"new"), version: -1 })
}

/// Returns a request that grants everyone all permissions on `path`.
fn open(path: &str) -> Request<'_> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::SetAcl(SetAclRequest { path, acl, version: -1 })
}

/// Returns a request that creates an open znode, whose data is also valid as a quota.
fn create(path: &str) -> Request<'_> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(b"count=1"), acl, flags: 0 })
}

#[test]
fn skipped_acls_open_everything_but_the_znodes_of_quorate() {
    let driver = driver();
    let mut options = patient();
    options.connection.skips_acls = true;
    options.allows_reconfig = Some(true);
    // The digest of `super:test`, with which `prove` authenticates.
    options.connection.super_digest = Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into());
    let listener = listener(&driver, options);
    settle(&driver);
    let owner = Principal::Digest(DigestId::new("ann", "hash").unwrap());
    let private = Acl::new([Grant { principal: owner, rights: Rights::ALL }]).unwrap();
    let make = |path: &str, acl: &Acl| {
        let path = crate::Path::new(path).unwrap().into();
        let op = Op::Create {
            path,
            data: "".into(),
            mode: CreateMode::Persistent,
            acl: Some(acl.clone()),
        };
        driver.client().with_identities(Identities::superuser()).txn(Txn::new(op)).wait().unwrap();
    };
    make("/quorate", &Acl::open());
    make("/quorate/private", &private);
    // This name only begins like the protected path.
    make("/quorate-private", &private);

    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    let mut packet = Vec::new();
    // Skipping ACLs does not give the client the identity of the superuser.
    assert!(!format!("{:?}", ask(&mut socket, &Request::WhoAmI, &mut packet)).contains("super"));
    // Adding a learner changes `/zookeeper/config`, but is allowed, unlike a direct write of it.
    let joining = "server.2=b:1:2:observer;3";
    let reconfig = ReconfigRequest { joining, leaving: "", members: "", config_id: -1 };
    let delete = Request::Delete(VersionRequest { path: "/quorate/private", version: -1 });
    for (request, expected) in [
        (get("/quorate-private"), Ok(())),
        (set("/quorate-private"), Ok(())),
        (Request::Reconfig(reconfig), Ok(())),
        (get("/quorate"), Ok(())),
        (get("/quorate/private"), NO_AUTH),
        (Request::GetChildren(WatchedRequest { path: "/quorate/private", watch: false }), NO_AUTH),
        (set("/quorate/private"), NO_AUTH),
        (set("/zookeeper/config"), NO_AUTH),
        (create("/zookeeper/config/child"), NO_AUTH),
        (open("/quorate/private"), NO_AUTH),
        (open("/zookeeper/config"), NO_AUTH),
        (create("/quorate/other"), NO_AUTH),
        // In ZooKeeper, this is the place for a quota on `/quorate`.
        (create("/zookeeper/quota/quorate"), NO_AUTH),
        (delete.clone(), NO_AUTH),
        (Request::Multi(vec![set("/quorate-private"), delete.clone()]), NO_AUTH),
    ] {
        assert_eq!(answer(&mut socket, &request).map(drop), expected, "{request:?}");
    }

    // Mode 1 is a recursive watch. Its first event must be the second creation.
    let watch = Request::AddWatch(WatchRequest { path: "/", kind: 1 });
    answer(&mut socket, &watch).unwrap();
    make("/quorate/private/hidden", &private);
    make("/quorate-private/shown", &private);
    let event = receive(&mut socket);
    assert!(event.ends_with(b"/quorate-private/shown"), "{event:?}");

    let mut superuser = dial(listener.local_addr());
    connect(&mut superuser);
    prove(&mut superuser);
    assert_eq!(answer(&mut superuser, &set("/quorate/private")).map(drop), Ok(()));
}

#[test]
fn skipped_acls_alone_let_only_the_superuser_change_the_membership() {
    const RECONFIG_DISABLED: i32 = -123;
    let driver = driver();
    let mut options = patient();
    options.connection.skips_acls = true;
    options.connection.super_digest = Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into());
    let listener = listener(&driver, options);
    settle(&driver);
    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    let joining = "server.2=b:1:2:observer;3";
    let request = ReconfigRequest { joining, leaving: "", members: "", config_id: -1 };
    let request = Request::Reconfig(request);
    assert_eq!(answer(&mut socket, &request).map(drop), Err(RECONFIG_DISABLED));
    assert_eq!(driver.client().status().wait().unwrap().members.len(), 1);
    prove(&mut socket);
    assert_eq!(answer(&mut socket, &request).map(drop), Ok(()));
}

#[test]
fn an_attempt_at_sasl_is_logged_once() {
    let log = LogCapture::default();
    let id = NodeId::new(1).unwrap();
    let config = Config::founding(ClusterId::named("zk"), id, [id]).found_at_once(true);
    let driver = member(&MemoryNetwork::new(), config.logger(log.logger()).build().unwrap());
    let listener = listener(&driver, patient());
    settle(&driver);
    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    for _ in 0..2 {
        answer(&mut socket, &Request::Sasl(SaslRecord { token: Some(b"") })).unwrap();
    }
    let count = || log.text().matches("SASL, which is not").count();
    wait::until("the record", || count() > 0);
    assert_eq!(count(), 1);
}
