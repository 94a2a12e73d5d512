//! Compares the results of the `Service` calls with the `History`. The parent module lists the
//! checks.
//!
//! Every `put` writes unique data, so the history shows where it was applied. Deletes and reads are
//! given the earliest position that fits their result, which leaves the most room for later calls.
//!
//! A version of the history *admits* the fencing token of a term while that term's claim exists.

use std::ops::RangeInclusive;

use super::{
    Failure, REGISTRY,
    history::{History, Version},
    log::{Call, CallId, Expect, Log, ProcessId, Request, ServiceLog, is_not_empty},
};
use crate::base::{id::Zxid, op::EventKind, path::Path};

/// The earliest position at which each write can have been applied, by call.
pub(super) struct Positions(Vec<Option<usize>>);

/// A delete that may have removed a znode, and the positions at which it can have done so.
struct Deletion<'a> {
    path: &'a Path,
    token: Option<Zxid>,
    range: RangeInclusive<usize>,
}

/// Checks all calls. The processes in `settled` have no write in flight.
pub(super) fn check(log: &Log, settled: &[ProcessId]) -> Result<Positions, Failure> {
    let mut positions = locate_puts(log)?;
    let mut deletions = Vec::new();
    for service in &log.services {
        let is_settled = settled.contains(&service.process);
        check_order(log, service, is_settled, &mut positions)?;
        deletions.extend(possible_deletions(log, service, &positions));
        check_registrations(log, service)?;
    }
    check_durability(log, deletions)?;
    Ok(positions)
}

impl Positions {
    pub(super) fn of(&self, call: CallId) -> Option<usize> {
        self.0[call.0]
    }
}

/// Finds the `put` behind each value, and checks that it was allowed to take effect.
fn locate_puts(log: &Log) -> Result<Positions, Failure> {
    let mut positions = vec![None; log.calls.len()];
    for (position, version) in log.history.versions().iter().enumerate() {
        for event in &version.events {
            // Registrations and the claims of locks are ephemeral, and no `put` writes them.
            let Some(after) = event.after.as_ref().filter(|content| content.stat.owner.is_none())
            else {
                continue;
            };
            if event.kind == EventKind::Created && after.data.is_empty() {
                // An implicit parent.
                continue;
            }
            let fail = |problem: String| {
                let message = format!("{} was set at {} {problem}", event.path, version.applied);
                Err(Failure::new("service writes", message))
            };
            let Some(call) = CallId::of(&after.data).and_then(|id| log.calls.get(id.0)) else {
                return fail("to data that no call wrote".into());
            };
            let token = match &call.request {
                Request::Put { path, token } if *path == event.path => *token,
                _ => return fail(format!("to the data of {call}")),
            };
            if positions[call.id.0].replace(position).is_some() {
                return fail(format!("by {call}, for the second time"));
            }
            if call.is_refused() {
                return fail(format!("by {call}, which was refused: {:?}", call.result()));
            }
            if !version.admits(token) {
                return fail(format!("by {call}, after its lock was released"));
            }
        }
    }
    Ok(Positions(positions))
}

/// Checks that the writes of one service took effect in call order, and that its reads saw them.
fn check_order(
    log: &Log,
    service: &ServiceLog,
    is_settled: bool,
    positions: &mut Positions,
) -> Result<(), Failure> {
    let history = &log.history;
    let last_acknowledged = service.calls.iter().rposition(|id| {
        let call = &log.calls[id.0];
        call.has_succeeded() && matches!(call.request, Request::Put { .. } | Request::Delete { .. })
    });
    // `written` is the position of the previous write. `completed` is that of the last write that
    // has certainly taken effect, and which a later read must therefore see.
    let mut written = 0;
    let mut completed = 0;
    for (index, id) in service.calls.iter().enumerate() {
        let call = &log.calls[id.0];
        // Without faults, a write that is expected to succeed is carried out even if its result is
        // dropped. It has been applied once its process has settled, or once a later write is
        // acknowledged.
        let is_certain = log.options.is_reliable
            && call.expect == Expect::Success
            && (is_settled || last_acknowledged.is_some_and(|last| index < last));
        let range = possible_versions(history, call, written);
        // `None` if no position in the range fits the result.
        let position = match (&call.request, call.result()) {
            (Request::Get(path), Some(Ok(value))) => {
                let range = possible_versions(history, call, completed);
                let newest = history.versions()[*range.start()].value(path);
                if history.find(range, |version| version.value(path) == value.as_ref()).is_none() {
                    let message = format!("{call} returned {value:?} instead of {newest:?}");
                    return Err(Failure::new("service reads", message));
                }
                continue;
            }
            (Request::Put { .. }, _) => match positions.of(*id) {
                None if call.has_succeeded() || is_certain => {
                    let message = format!("{call} was never applied: {:?}", call.result());
                    return Err(Failure::new("service writes", message));
                }
                None => continue,
                Some(position) if call.has_succeeded() => {
                    range.contains(&position).then_some(position)
                }
                // Without a known result, it may be applied late, but not before an earlier write.
                Some(position) => (position >= written).then_some(position),
            },
            (Request::Delete { path, .. }, result) => {
                // A delete succeeds where its znode is gone, and is refused where the znode has
                // children. Without a result, it can have done either.
                let is_absent = |version: &Version| version.value(path).is_none();
                let is_parent =
                    |version: &Version| version.children(path.as_str()).next().is_some();
                match result {
                    Some(Ok(_)) => history.find(range, is_absent),
                    Some(Err(error)) if is_not_empty(error) => history.find(range, is_parent),
                    None if is_certain => {
                        history.find(range, |version| is_absent(version) || is_parent(version))
                    }
                    _ => continue,
                }
            }
            _ => continue,
        };
        let Some(position) = position else {
            let previous = history.versions()[written].applied;
            let message = format!(
                "{call} did not take effect between the previous write (at {previous}) and its \
                 result {:?}",
                call.result()
            );
            return Err(Failure::new("service order", message));
        };
        positions.0[id.0] = Some(position);
        written = position;
        if call.has_succeeded() || is_certain {
            completed = position;
        }
    }
    Ok(())
}

/// Returns the positions from the call until its caller read the result, or until now if there is
/// none. Positions before `earliest` are left out.
fn possible_versions(history: &History, call: &Call, earliest: usize) -> RangeInclusive<usize> {
    let end = call.answer.as_ref().map_or(history.now(), |answer| answer.read);
    earliest.max(history.before(call.called))..=history.after(end)
}

/// Returns the deletes of a service, each confined by the writes before and after it.
fn possible_deletions<'a>(
    log: &'a Log,
    service: &ServiceLog,
    positions: &Positions,
) -> Vec<Deletion<'a>> {
    let mut deletions = Vec::new();
    // The calls are visited backwards, so this is the position of the next applied `put`.
    let mut next_put = usize::MAX;
    for (index, id) in service.calls.iter().enumerate().rev() {
        let call = &log.calls[id.0];
        match &call.request {
            Request::Put { .. } => next_put = positions.of(*id).unwrap_or(next_put),
            Request::Delete { path, token } if !call.is_refused() => {
                let previous = service.calls[..index].iter().rev().find_map(|id| positions.of(*id));
                let range = possible_versions(&log.history, call, previous.unwrap_or(0));
                // A delete without a known result may be applied late, but not after a later write.
                let end = if call.has_succeeded() { next_put.min(*range.end()) } else { next_put };
                deletions.push(Deletion { path, token: *token, range: *range.start()..=end });
            }
            _ => {}
        }
    }
    deletions
}

/// Checks that each value that disappeared was removed by a delete of its own.
fn check_durability(log: &Log, mut deletions: Vec<Deletion<'_>>) -> Result<(), Failure> {
    // Using the delete that ends first leaves the others for later removals. A fenced one ends with
    // its term, even if its result is read much later.
    deletions.sort_by_cached_key(|deletion| {
        log.history.last_admitting(deletion.token).min(*deletion.range.end())
    });
    for (position, version) in log.history.versions().iter().enumerate() {
        for event in version.events.iter().filter(|event| event.kind == EventKind::Deleted) {
            let Some(before) = event.before.as_ref().filter(|content| content.stat.owner.is_none())
            else {
                continue;
            };
            let Some(put) = CallId::of(&before.data) else { continue };
            let fits = |deletion: &Deletion<'_>| {
                *deletion.path == event.path
                    && deletion.range.contains(&position)
                    && version.admits(deletion.token)
            };
            let Some(found) = deletions.iter().position(fits) else {
                let message = format!(
                    "the value of {} disappeared at {} without a delete that follows it \
                     (lifetime: {:?})",
                    log.calls[put.0], version.applied, before.stat.lifetime
                );
                return Err(Failure::new("service values", message));
            };
            deletions.remove(found);
        }
    }
    Ok(())
}

/// Checks that a registration exists when it is returned, never exists twice, and is gone when its
/// service has been closed without a job.
fn check_registrations(log: &Log, service: &ServiceLog) -> Result<(), Failure> {
    let history = &log.history;
    let calls = || service.calls.iter().map(|id| &log.calls[id.0]);
    let close = calls().find(|call| matches!(call.request, Request::Close { had_jobs: false }));
    // A service with a running job, or one that a fault disturbs, may leave its session to expire,
    // and its registrations then stay for a TTL.
    let closed = close.filter(|call| call.has_succeeded() && log.options.is_reliable);
    for call in calls().filter(|call| matches!(call.request, Request::Register)) {
        let count = |version: &Version| registered(version, call.id);
        let creates = |version: &Version| {
            let mut contents = version.events.iter().filter_map(|event| event.after.as_ref());
            contents.any(|content| CallId::of(&content.data) == Some(call.id))
        };
        let fail = |problem| Err(Failure::new("service registry", format!("{call} {problem}")));
        if call.has_succeeded()
            && history.find(possible_versions(history, call, 0), creates).is_none()
        {
            return fail("succeeded before its znode existed");
        }
        if history.versions().iter().any(|version| creates(version) && count(version) > 1) {
            return fail("has two znodes");
        }
        let after_close = closed.map(|close| *possible_versions(history, close, 0).end());
        if after_close.is_some_and(|position| count(&history.versions()[position]) > 0) {
            return fail("still has a znode after its service was closed");
        }
    }
    Ok(())
}

/// Returns the number of znodes that the registration `call` has.
pub(super) fn registered(version: &Version, call: CallId) -> usize {
    version.children(REGISTRY).filter(|znode| CallId::of(&znode.data) == Some(call)).count()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        super::{Options, Recipes},
        *,
    };
    use crate::base::{
        id::{LeaseId, NodeId},
        op::{Content, Event, Stat},
    };

    #[test]
    fn a_fenced_delete_accounts_for_a_removal_within_its_term() {
        let mut log = Log::new(Options {
            pace: Duration::ZERO,
            short_ttl: Duration::ZERO,
            fast_takeover: None,
            is_reliable: true,
            is_remote: false,
            oversized_bytes: 0,
            recipes: Recipes::ALL,
        });
        let [claim, path]: [Path; 2] = ["/claim", "/value"].map(|text| text.parse().unwrap());
        let process = log.add_process(NodeId::new(1).unwrap());
        let service = log.add_service(process);
        let put = Request::Put { path: path.clone(), token: None };
        let data = log.add_call(service, put, Expect::Success).data();

        // The value is removed twice: once within the term, and once after it.
        let (created, deleted) = (EventKind::Created, EventKind::Deleted);
        let changes = [
            (created, &claim),
            (created, &path),
            (deleted, &path),
            (deleted, &claim),
            (created, &path),
            (deleted, &path),
        ];
        for (zxid, (kind, path)) in (1..).map(Zxid::new).zip(changes) {
            let owner = if *path == claim { LeaseId::new(1) } else { None };
            let stat = Stat { owner, ..Stat::default() };
            let content = Some(Box::new(Content { data: data.clone(), stat }));
            let (before, after) = if kind == created { (None, content) } else { (content, None) };
            let path = path.clone();
            let (czxid, acl, acl_above) = (zxid, None, None);
            log.history.push(Event { zxid, kind, path, czxid, before, after, acl, acl_above });
        }

        let fenced = || Deletion { path: &path, token: Some(Zxid::new(1)), range: 0..=usize::MAX };
        let unfenced = Deletion { path: &path, token: None, range: 0..=changes.len() };
        assert!(check_durability(&log, vec![unfenced, fenced()]).is_ok());
        assert!(check_durability(&log, vec![fenced(), fenced()]).is_err());
    }
}
