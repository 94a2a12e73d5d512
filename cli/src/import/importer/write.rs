//! Writes znodes in transactions, repeating writes until their counters match the source.

use quorate::zookeeper::{
    AclEntry, CreateRequest, CreateTtlRequest, ErrorCode, Id, OpCode, PartResponse, Request,
    Response, SetAclRequest, SetDataRequest, VersionRequest,
};

use super::{
    answer::Error,
    client::Client,
    node::{Kind, Node},
    rights::AclItem,
};

/// Creates a copy of `source`, and sets its data `sets` times to raise its version. The same
/// transaction first creates the `ancestors`, so that none of them can expire in between.
pub(crate) fn make(
    client: &Client,
    ancestors: &[(&str, Node)],
    (path, source): (&str, &Node),
    sets: usize,
) -> Result<(), Error> {
    let paths: Vec<_> = ancestors.iter().map(|(path, _)| client.at(path)).collect();
    let above = paths.iter().zip(ancestors);
    let above = above.map(|(path, (_, node))| create(path, node, node.znode.data.as_deref()));
    let path = &*client.at(path);
    let data = source.znode.data.as_deref();
    let own = create(path, source, if sets == 0 { data } else { Some(&[]) });
    commit(client, above.chain([own]).chain(data_sets(path, data, sets)))
}

fn create<'a>(path: &'a str, source: &'a Node, data: Option<&'a [u8]>) -> Request<'a> {
    let acl = source.znode.acl.iter().map(AclItem::entry).collect();
    match source.kind {
        Kind::Persistent | Kind::Ephemeral => {
            Request::Create(OpCode::Create, CreateRequest { path, data, acl, flags: 0 })
        }
        Kind::Container => {
            Request::Create(OpCode::CreateContainer, CreateRequest { path, data, acl, flags: 4 })
        }
        Kind::Ttl { ms } => {
            Request::CreateTtl(CreateTtlRequest { path, data, acl, flags: 5, ttl: ms })
        }
    }
}

/// Sets a znode's data `times` times.
pub(crate) fn set(
    client: &Client,
    path: &str,
    data: Option<&[u8]>,
    times: usize,
) -> Result<(), Error> {
    commit(client, data_sets(&client.at(path), data, times))
}

/// Returns `times` requests, of which only the last carries the data.
fn data_sets<'a>(
    path: &'a str,
    data: Option<&'a [u8]>,
    times: usize,
) -> impl Iterator<Item = Request<'a>> {
    (0..times).rev().map(move |left| {
        let data = if left == 0 { data } else { Some(&[][..]) };
        Request::SetData(SetDataRequest { path, data, version: -1 })
    })
}

pub(crate) fn set_acl(client: &Client, path: &str, acl: &[AclItem]) -> Result<(), Error> {
    let path = &*client.at(path);
    let acl = acl.iter().map(AclItem::entry).collect();
    client
        .send_request(&Request::SetAcl(SetAclRequest { path, acl, version: -1 }))?
        .take(|_| Some(()))
}

/// Creates and deletes a child `times` times, to raise its parent's sequence counter.
pub(crate) fn make_and_remove(client: &Client, path: &str, times: usize) -> Result<(), Error> {
    let path = &*client.at(path);
    let pair = |_| [open(path), Request::Delete(VersionRequest { path, version: -1 })];
    commit(client, (0..times).flat_map(pair))
}

/// Creates a znode and its ancestors if they do not exist.
pub(crate) fn make_all(client: &Client, path: &str) -> Result<(), Error> {
    let ends = path.match_indices('/').map(|(at, _)| at).skip(1).chain([path.len()]);
    for end in ends {
        match client.send_request(&open(&client.at(&path[..end])))?.take(|_| Some(())) {
            Err(error) if error.is(ErrorCode::NodeExists) => {}
            made => made?,
        }
    }
    Ok(())
}

/// Returns a request that creates an empty znode with an open ACL.
fn open(path: &str) -> Request<'_> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(&[]), acl, flags: 0 })
}

/// Commits `ops` in transactions that are small enough for any cluster (`Limits::txn_ops_max`).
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
    let with_another = [ErrorCode::Ok.number(), ErrorCode::RuntimeInconsistency.number()];
    match part {
        PartResponse::Failed(code) if !with_another.contains(code) => Some(*code),
        _ => None,
    }
}

const OPS_MAX: usize = 100;
