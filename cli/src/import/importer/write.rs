//! Writes znodes in transactions, repeating writes until their counters match the source.
//!
//! No request can set a version or a sequence number, but each write raises such a counter by 1. To
//! save space, only the last repetition carries the data.

use quorate::internal::zookeeper::{
    AclEntry, CreateRequest, CreateTtlRequest, ErrorCode, Id, OpCode, PartResponse, Request,
    Response, SetAclRequest, SetDataRequest, VersionRequest,
};

use super::{
    answer::Error,
    client::Client,
    node::{Kind, Node},
    rights::{ALL_PERMISSIONS, AclItem},
};

/// Creates a copy of `source`, and sets its data `data_writes` times to raise its version. The same
/// transaction first creates the `ancestors`, so that the target cannot delete one of them, as an
/// empty container or TTL znode, before it has this child.
pub(crate) fn make(
    client: &Client,
    ancestors: &[(&str, Node)],
    (path, source): (&str, &Node),
    data_writes: usize,
) -> Result<(), Error> {
    let paths: Vec<_> = ancestors.iter().map(|(path, _)| client.with_chroot(path)).collect();
    let above = paths.iter().zip(ancestors);
    let above = above.map(|(path, (_, node))| create(path, node, node.znode.data.as_deref()));
    let path = &*client.with_chroot(path);
    let data = source.znode.data.as_deref();
    let own = create(path, source, if data_writes == 0 { data } else { Some(&[]) });
    commit(client, above.chain([own]).chain(data_sets(path, data, data_writes)))
}

fn create<'a>(path: &'a str, source: &'a Node, data: Option<&'a [u8]>) -> Request<'a> {
    debug_assert_ne!(source.kind, Kind::Ephemeral, "an ephemeral znode is never copied");
    let acl = source.znode.acl.iter().map(AclItem::entry).collect();
    match source.kind {
        Kind::Persistent | Kind::Ephemeral => {
            Request::Create(OpCode::Create, CreateRequest { path, data, acl, flags: PERSISTENT })
        }
        Kind::Container => Request::Create(
            OpCode::CreateContainer,
            CreateRequest { path, data, acl, flags: CONTAINER },
        ),
        Kind::Ttl { ms } => Request::CreateTtl(CreateTtlRequest {
            path,
            data,
            acl,
            flags: PERSISTENT_WITH_TTL,
            ttl: ms,
        }),
    }
}

/// Sets a znode's data `times` times.
pub(crate) fn set(
    client: &Client,
    path: &str,
    data: Option<&[u8]>,
    times: usize,
) -> Result<(), Error> {
    commit(client, data_sets(&client.with_chroot(path), data, times))
}

/// Returns `times` requests, of which only the last carries the data.
fn data_sets<'a>(
    path: &'a str,
    data: Option<&'a [u8]>,
    times: usize,
) -> impl Iterator<Item = Request<'a>> {
    (0..times).rev().map(move |left| {
        let data = if left == 0 { data } else { Some(&[][..]) };
        Request::SetData(SetDataRequest { path, data, version: ANY_VERSION })
    })
}

pub(crate) fn set_acl(client: &Client, path: &str, acl: &[AclItem]) -> Result<(), Error> {
    let path = &*client.with_chroot(path);
    let acl = acl.iter().map(AclItem::entry).collect();
    client
        .send_request(&Request::SetAcl(SetAclRequest { path, acl, version: ANY_VERSION }))?
        .take(|_| Some(()))
}

/// Creates and deletes a child `times` times, to raise its parent's sequence counter.
pub(crate) fn make_and_remove(client: &Client, path: &str, times: usize) -> Result<(), Error> {
    let path = &*client.with_chroot(path);
    let pair = |_| [open(path), Request::Delete(VersionRequest { path, version: ANY_VERSION })];
    commit(client, (0..times).flat_map(pair))
}

/// Creates a znode and its ancestors if they do not exist.
pub(crate) fn make_all(client: &Client, path: &str) -> Result<(), Error> {
    // Each slash but the leading one ends the path of an ancestor.
    let ends = path.match_indices('/').map(|(index, _)| index).skip(1).chain([path.len()]);
    for end in ends {
        match client.send_request(&open(&client.with_chroot(&path[..end])))?.take(|_| Some(())) {
            Err(error) if error.is(ErrorCode::NodeExists) => {}
            made => made?,
        }
    }
    Ok(())
}

/// Returns a request that creates an empty znode with an open ACL.
fn open(path: &str) -> Request<'_> {
    let acl = vec![AclEntry { perms: ALL_PERMISSIONS, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(&[]), acl, flags: PERSISTENT })
}

/// Commits `ops` in order, in transactions of at most [`OPS_MAX`] operations.
fn commit<'a>(client: &Client, ops: impl Iterator<Item = Request<'a>>) -> Result<(), Error> {
    let mut ops = ops.peekable();
    while ops.peek().is_some() {
        let answer = client.send_request(&Request::Multi(ops.by_ref().take(OPS_MAX).collect()))?;
        let refused = answer.take(|response| match response {
            Response::Multi(parts) => Some(parts.iter().find_map(reason)),
            _ => None,
        })?;
        if let Some(code) = refused {
            return Err(Error::Refused(code));
        }
    }
    Ok(())
}

/// Returns the error code of the operation that caused a transaction to fail.
fn reason(part: &PartResponse<'_>) -> Option<i32> {
    // A server reports `Ok` for the operations before the one that failed, and
    // `RuntimeInconsistency` for those after it.
    let not_the_cause = [ErrorCode::Ok.number(), ErrorCode::RuntimeInconsistency.number()];
    match part {
        PartResponse::Failed(code) if !not_the_cause.contains(code) => Some(*code),
        _ => None,
    }
}

/// Far below the default of `Limits::txn_ops_max`, so that a target with lower limits accepts it.
const OPS_MAX: usize = 100;
/// The expected version that makes a write unconditional.
const ANY_VERSION: i32 = -1;

// The flags of a creation, from ZooKeeper's `CreateMode`.
const PERSISTENT: i32 = 0;
const CONTAINER: i32 = 4;
const PERSISTENT_WITH_TTL: i32 = 5;
