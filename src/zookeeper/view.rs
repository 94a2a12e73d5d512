//! Reads that are served from a view: children, ACLs, `multiRead` and the restoration of watches.
//!
//! The member takes the view when it serves the request, so the view has the state between the
//! responses before and after that request.

use bytes::Bytes;

use crate::{
    base::{
        cost::{self, Unit},
        id::{SessionId, Zxid},
        op::{Identities, OpError, Stat},
        path::Path,
    },
    core::namespace::View,
    zookeeper::{
        acl::{code_of_op, scheme_of, stat_of},
        code::{ErrorCode, EventType, OpCode},
        jute::Jute,
        quota,
        record::{
            AclEntry, GetAclResponse, GetDataResponse, Id, MultiHeader, NamesResponse,
            NumberResponse, SetWatches2Request,
        },
        request::Request,
        response::{PartResponse, Response, end_parts},
        servers::Numbering,
        watches::Kind,
    },
};

/// Serves a read from `view`: sets the requested watches and writes the response body to `out`.
///
/// After an error, the caller must discard `out`. An oversized response is a `MarshallingError`.
pub(super) fn read(
    request: &Request<'_>,
    view: &View,
    session: SessionId,
    numbering: Numbering,
    mut watch: impl FnMut(Kind, Path) -> Result<(), ErrorCode>,
    out: &mut Vec<u8>,
) -> Result<(), ErrorCode> {
    match request {
        Request::GetAcl(request) => {
            let (acl, stat) = view.acl(&parse_path(request.path)?).map_err(code)?;
            // The entries borrow their ids, so those are formatted first.
            let texts: Vec<_> =
                acl.grants().iter().map(|grant| scheme_of(&grant.principal)).collect();
            let acl = acl.grants().iter().zip(&texts).map(|(grant, (scheme, id))| AclEntry {
                perms: i32::from(grant.rights.bits()),
                id: Id { scheme, id },
            });
            GetAclResponse { acl: acl.collect(), stat: stat_of(&stat) }.write(out);
        }
        Request::GetChildren(asked) | Request::GetChildren2(asked) => {
            let path = parse_path(asked.path)?;
            let stat = write_children(view, &path, out)?;
            if matches!(request, Request::GetChildren2(_)) {
                stat_of(&stat).write(out);
            }
            if asked.watch {
                watch(Kind::Children, path)?;
            }
        }
        // The member usually reads a single znode itself. A view is used only if the znode holds
        // the statistics of a quota, which are computed, or if it is below `/quorate` while the
        // option `skips_acls` is set. ACLs still apply there, but with that option the member would
        // read as a superuser.
        Request::Exists(request) => {
            let path = parse_path(request.path)?;
            let found = content(view, &path, numbering);
            // An `exists` on a missing znode sets a watch too, which reports its creation.
            if request.watch && matches!(found, Ok(_) | Err(ErrorCode::NoNode)) {
                watch(Kind::Data, path)?;
            }
            stat_of(&found?.1).write(out);
        }
        Request::GetData(request) => {
            let path = parse_path(request.path)?;
            let (data, stat) = content(view, &path, numbering)?;
            GetDataResponse { data: data.as_deref(), stat: stat_of(&stat) }.write(out);
            if request.watch {
                watch(Kind::Data, path)?;
            }
        }
        Request::GetEphemerals(request) => write_ephemerals(view, session, request.path, out),
        Request::GetAllChildrenNumber(request) => {
            let path = parse_path(request.path)?;
            // Fail if the znode is missing, or if the client may not read it.
            view.stat(&path).map_err(code)?.ok_or(ErrorCode::NoNode)?;
            let (count, _) = view.descendants(&path, i32::MAX as u64).map_err(code)?;
            NumberResponse { number: i32::try_from(count).unwrap_or(i32::MAX) }.write(out);
        }
        Request::MultiRead(parts) => {
            for part in parts {
                read_part(part, view, numbering, out)?;
            }
            end_parts(out);
        }
        _ => return Err(ErrorCode::Unimplemented),
    }
    Ok(())
}

/// Restores the watches of a reconnected client (like ZooKeeper's `DataTree.setWatches`). Watches
/// on znodes that have changed fire immediately, and the others are set.
pub(super) fn set_watches(
    request: &SetWatches2Request<'_>,
    view: &View,
    mut watch: impl FnMut(Kind, Path) -> Result<(), ErrorCode>,
    mut notify: impl FnMut(EventType, &Path),
) -> Result<(), ErrorCode> {
    // `relative_zxid` is the last zxid that the client has seen.
    let is_missed =
        |zxid: Zxid| i64::try_from(zxid.as_u64()).unwrap_or(i64::MAX) > request.relative_zxid;
    // If the client may not read a znode, its watch is set. Events are checked against the ACL when
    // they are sent.
    for path in paths(&request.data) {
        match view.stat(&path) {
            Ok(None) => notify(EventType::NodeDeleted, &path),
            Ok(Some(stat)) if is_missed(stat.mzxid) => notify(EventType::NodeDataChanged, &path),
            _ => watch(Kind::Data, path)?,
        }
    }
    // These znodes were missing when the client set its watches.
    for path in paths(&request.exist) {
        match view.stat(&path) {
            Ok(Some(_)) => notify(EventType::NodeCreated, &path),
            _ => watch(Kind::Data, path)?,
        }
    }
    for path in paths(&request.child) {
        match view.stat(&path) {
            Ok(None) => notify(EventType::NodeDeleted, &path),
            // `pzxid` is the zxid of the last change to the znode's children.
            Ok(Some(stat)) if is_missed(stat.pzxid) => {
                notify(EventType::NodeChildrenChanged, &path)
            }
            _ => watch(Kind::Children, path)?,
        }
    }
    for path in paths(&request.persistent) {
        watch(Kind::Persistent, path)?;
    }
    for path in paths(&request.recursive) {
        watch(Kind::Recursive, path)?;
    }
    Ok(())
}

/// Returns a `setWatches` or `setWatches2` request in the form of the latter.
pub(super) fn all_watches<'a>(request: &Request<'a>) -> Option<SetWatches2Request<'a>> {
    match request {
        Request::SetWatches(request) => Some(SetWatches2Request {
            relative_zxid: request.relative_zxid,
            data: request.data.clone(),
            exist: request.exist.clone(),
            child: request.child.clone(),
            persistent: Vec::new(),
            recursive: Vec::new(),
        }),
        Request::SetWatches2(watches) => Some(watches.clone()),
        _ => None,
    }
}

/// Writes the result or error of one part of a `multiRead`. An `Err` fails the whole request.
/// As in ZooKeeper, a part sets no watch even if it asks for one.
fn read_part(
    part: &Request<'_>,
    view: &View,
    numbering: Numbering,
    out: &mut Vec<u8>,
) -> Result<(), ErrorCode> {
    let start = out.len();
    let read = match part {
        Request::GetData(request) => parse_path(request.path).and_then(|path| {
            let (data, stat) = content(view, &path, numbering)?;
            MultiHeader { op: OpCode::GetData.number(), done: false, err: 0 }.write(out);
            GetDataResponse { data: data.as_deref(), stat: stat_of(&stat) }.write(out);
            Ok(())
        }),
        Request::GetChildren(request) => parse_path(request.path).and_then(|path| {
            MultiHeader { op: OpCode::GetChildren.number(), done: false, err: 0 }.write(out);
            write_children(view, &path, out).map(drop)
        }),
        _ => Err(ErrorCode::Unimplemented),
    };
    check_length(out)?;
    if let Err(code) = read {
        // Replace what the failed part has written with its error.
        out.truncate(start);
        PartResponse::Failed(code.number()).write(out);
    }
    Ok(())
}

fn check_length(out: &[u8]) -> Result<(), ErrorCode> {
    if out.len() > ANSWER_BYTES_MAX { Err(ErrorCode::MarshallingError) } else { Ok(()) }
}

/// Returns a znode's data, or `None` if it is null, and its stat. The data of a quota's statistics
/// znode and of `/zookeeper/config` is computed for the client.
fn content(
    view: &View,
    path: &Path,
    numbering: Numbering,
) -> Result<(Option<Bytes>, Stat), ErrorCode> {
    let (data, mut stat) = view.read(path).map_err(code)?;
    // If `path` is a statistics znode, `counted` is the znode whose usage it reports.
    let usage = quota::subject_of_stats(path.as_str()).and_then(|counted| {
        // Permission to read the statistics znode is sufficient to see the usage.
        let unrestricted = view.clone().seen_by(Identities::superuser());
        let (_, usage) = unrestricted.quota(&counted).ok()??;
        Some(usage)
    });
    let Some(usage) = usage else {
        let (data, stat) = numbering.znode(path, data, stat);
        return Ok(((!stat.null).then_some(data), stat));
    };
    let data = Bytes::from(quota::stats(usage));
    stat.data_length = data.len() as u64;
    Ok((Some(data), stat))
}

/// Writes the list of a znode's children, and returns the znode's stat.
fn write_children(view: &View, path: &Path, out: &mut Vec<u8>) -> Result<Stat, ErrorCode> {
    let (names, stat) = view.names(path).map_err(code)?;
    i32::try_from(stat.children).unwrap_or(i32::MAX).write(out);
    for name in names {
        cost::count(Unit::Visit, 1);
        name.write(out);
        check_length(out)?;
    }
    Ok(stat)
}

/// Writes the paths of the session's ephemeral znodes that start with `prefix`.
fn write_ephemerals(view: &View, session: SessionId, prefix: &str, out: &mut Vec<u8>) {
    let mut names: Vec<Path> = Vec::new();
    let mut after: Option<Path> = None;
    // A session may list its own znodes regardless of their ACLs.
    let view = view.clone().seen_by(Identities::superuser());
    // The znodes belong to the session's own lease. If that has ended, the list is empty.
    while let Ok(page) = view.owned(session.lease(), after.as_ref()) {
        names.extend(page.paths.into_iter().filter(|path| path.as_str().starts_with(prefix)));
        after = page.resume;
        if after.is_none() {
            break;
        }
    }
    let names = names.iter().map(Path::as_str).collect();
    Response::Names(NamesResponse { names }).write(out);
}

/// Parses the paths, skipping invalid ones.
fn paths(list: &[&str]) -> Vec<Path> {
    list.iter().filter_map(|path| Path::new(path).ok()).collect()
}

/// Parses the path of a read. An invalid path is reported as a missing znode.
fn parse_path(path: &str) -> Result<Path, ErrorCode> {
    Path::new(path).map_err(|_| ErrorCode::NoNode)
}

/// Returns the code for a failed read.
fn code(error: OpError) -> ErrorCode {
    code_of_op(&error).unwrap_or(ErrorCode::SystemError)
}

/// The maximum response size. It bounds the memory of a `multiRead` that requests the same large
/// znode many times.
const ANSWER_BYTES_MAX: usize = 64 << 20;
