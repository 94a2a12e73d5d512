//! ACL enforcement for single operations and within a multi.
//!
//! In a failed multi, the parts before the failure have the code 0, and those after it -2.

use super::world::{World, create, delete, get, open};
use crate::zookeeper::{record::*, *};

/// Returns each kind of write, and a check, on znodes that only their owner may access.
fn denied() -> Vec<Request<'static>> {
    let (path, data) = ("/own/new", Some(&b"x"[..]));
    let make = |flags| CreateRequest { path, data, acl: open(), flags };
    let ttl = CreateTtlRequest { path, data, acl: open(), flags: 5, ttl: 60_000 };
    let kid = VersionRequest { path: "/own/kid", version: -1 };
    let (path, version) = ("/own", -1);
    vec![
        Request::Create(OpCode::Create, make(0)),
        Request::Create(OpCode::Create2, make(2)),
        Request::Create(OpCode::CreateContainer, make(4)),
        Request::CreateTtl(ttl),
        Request::Delete(kid),
        Request::SetData(SetDataRequest { path, data, version }),
        Request::SetAcl(SetAclRequest { path, acl: open(), version }),
        Request::Check(VersionRequest { path, version }),
    ]
}

#[test]
fn what_is_not_allowed_alone_is_not_allowed_inside_a_multi() {
    let mut world = World::new();
    let ((owner, _), (other, _)) = (world.connect(), world.connect());
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    assert_eq!(world.ask(owner, &Request::Auth(auth)), 0);
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "auth", id: "" } }];
    for path in ["/own", "/own/kid"] {
        let own = CreateRequest { path, data: None, acl: acl.clone(), flags: 0 };
        assert_eq!(world.ask(owner, &Request::Create(OpCode::Create, own)), 0);
    }
    let stat = |world: &mut World| {
        world.send(owner, &get("/own", false));
        world.run(6);
        let (_, packet) = world.clients[owner].answer();
        let (_, response) = Response::decode(Some(OpCode::GetData), &packet.0).expect("valid");
        let Response::Node(node) = response else { panic!("{response:?}") };
        node.stat
    };
    let before = stat(&mut world);
    for request in denied() {
        let op = request.op();
        assert_eq!(world.ask(other, &request), -102, "{op:?}");
        assert_eq!(stat(&mut world), before, "{op:?}");
        if op == OpCode::SetAcl {
            // A multi cannot contain this operation.
            continue;
        }
        let parts = vec![create("/before", 0), request, create("/after", 0)];
        world.send(other, &Request::Multi(parts));
        world.run(6);
        let (header, packet) = world.clients[other].answer();
        assert_eq!(header.err, 0, "{op:?}: the parts say it");
        let (_, response) = Response::decode(Some(OpCode::Multi), &packet.0).expect("valid");
        let failed = [0, -102, -2].map(PartResponse::Failed).to_vec();
        assert_eq!(response, Response::Multi(failed), "{op:?}");
        for path in ["/before", "/after"] {
            assert_eq!(world.ask(other, &get(path, false)), -101, "{op:?}");
        }
        assert_eq!(stat(&mut world), before, "{op:?} in a multi");
    }
}

/// An invalid part fails with its own error. No permission is checked first, not even on the root.
#[test]
fn a_part_that_cannot_be_says_why_to_those_who_may_do_nothing() {
    let mut world = World::new();
    let ((owner, _), (other, _)) = (world.connect(), world.connect());
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    assert_eq!(world.ask(owner, &Request::Auth(auth)), 0);
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "auth", id: "" } }];
    let closed = SetAclRequest { path: "/", acl, version: -1 };
    assert_eq!(world.ask(owner, &Request::SetAcl(closed)), 0);
    assert_eq!(world.ask(other, &get("/", false)), -102);
    // An invalid path, unknown flags, and the root, which can be neither created nor deleted.
    for (part, code) in [
        (create("relative", 0), -8),
        (create("/a", 99), -8),
        (create("/", 0), -110),
        (Request::Delete(VersionRequest { path: "/", version: -1 }), -8),
    ] {
        world.send(other, &Request::Multi(vec![part, create("/after", 0)]));
        world.run(6);
        let (_, packet) = world.clients[other].answer();
        let (_, response) = Response::decode(Some(OpCode::Multi), &packet.0).expect("valid");
        let failed = [code, -2].map(PartResponse::Failed).to_vec();
        assert_eq!(response, Response::Multi(failed));
    }
}

#[test]
fn an_id_of_an_acl_is_validated_and_returned_in_its_shortest_form() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let set_acl = |scheme, id| {
        let acl = [open(), vec![AclEntry { perms: 1, id: Id { scheme, id } }]].concat();
        Request::SetAcl(SetAclRequest { path: "/", acl, version: -1 })
    };
    for (scheme, invalid) in [("world", "ann"), ("ip", "10.0.0.0/33"), ("ip", "::1/129")] {
        assert_eq!(world.ask(id, &set_acl(scheme, invalid)), -114, "{invalid}");
    }
    for (given, returned) in [
        ("10.0.0.1", "10.0.0.1"),
        ("10.0.0.1/32", "10.0.0.1"),
        ("::1", "::1"),
        ("fd00::/64", "fd00::/64"),
    ] {
        assert_eq!(world.ask(id, &set_acl("ip", given)), 0, "{given}");
        world.response(id, &Request::GetAcl(PathRecord { path: "/" }), |response| {
            let Response::Acl(listed) = response else { panic!("{response:?}") };
            assert_eq!(listed.acl[1].id.id, returned);
        });
    }
}

/// An `auth` entry from a client that has not authenticated is refused before any znode is checked.
#[test]
fn a_list_that_cannot_be_is_refused_whatever_else_is_wrong() {
    let mut world = World::new();
    let (id, _) = world.connect();
    assert_eq!(world.ask(id, &create("/there", 0)), 0);
    let acl = || vec![AclEntry { perms: 31, id: Id { scheme: "auth", id: "" } }];
    // The znode exists, lacks its parent, or could be created. The version 7 is wrong.
    for path in ["/there", "/none/below", "/new"] {
        let made = CreateRequest { path, data: None, acl: acl(), flags: 0 };
        assert_eq!(world.ask(id, &Request::Create(OpCode::Create, made)), -114, "{path}");
        let listed = SetAclRequest { path, acl: acl(), version: 7 };
        assert_eq!(world.ask(id, &Request::SetAcl(listed)), -114, "{path}");
    }
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    assert_eq!(world.ask(id, &Request::Auth(auth)), 0);
    // Now that the ACL is valid, the other errors show.
    let made = CreateRequest { path: "/there", data: None, acl: acl(), flags: 0 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, made)), -110);
    let listed = SetAclRequest { path: "/there", acl: acl(), version: 7 };
    assert_eq!(world.ask(id, &Request::SetAcl(listed)), -103);
}

#[test]
fn a_client_is_told_of_all_nodes_that_end_with_it() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "digest", id: "ann:hash" } }];
    // The client owns this ephemeral znode, but its ACL lets only ann read it.
    let hidden = CreateRequest { path: "/hidden", data: None, acl, flags: 1 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, hidden)), 0);
    assert_eq!(world.ask(id, &create("/shown", 1)), 0);
    assert_eq!(world.ask(id, &get("/hidden", false)), -102);
    for (client, expected) in [(id, vec!["/hidden", "/shown"]), (other, vec![])] {
        world.send(client, &Request::GetEphemerals(PathRecord { path: "/" }));
        world.run(6);
        let (_, packet) = world.clients[client].answer();
        let (_, response) =
            Response::decode(Some(OpCode::GetEphemerals), &packet.0).expect("valid");
        assert_eq!(response, Response::Names(NamesResponse { names: expected }));
    }
}

#[test]
fn who_may_not_delete_children_is_not_told_which_there_are() {
    let mut world = World::new();
    let ((owner, _), (other, _)) = (world.connect(), world.connect());
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    assert_eq!(world.ask(owner, &Request::Auth(auth)), 0);
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "auth", id: "" } }];
    let own = CreateRequest { path: "/own", data: None, acl, flags: 0 };
    assert_eq!(world.ask(owner, &Request::Create(OpCode::Create, own)), 0);
    assert_eq!(world.ask(owner, &create("/own/kid", 0)), 0);
    for path in ["/own/kid", "/own/none"] {
        assert_eq!(world.ask(other, &delete(path)), -102, "{path}");
    }
    assert_eq!(world.ask(owner, &delete("/own/none")), -101);
    // Without a parent, there is no ACL that could deny the delete.
    assert_eq!(world.ask(other, &delete("/none/below")), -101);
}
