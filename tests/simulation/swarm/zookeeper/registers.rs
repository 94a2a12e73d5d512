//! A ZooKeeper client's reads, writes and watches of the registers, which it shares with the
//! workers.
//!
//! The reads and writes go into the same history as those of the other workers, which must be
//! linearizable. Each read also sets a watch. Until its event arrives, a later read on that
//! connection must show the same state.

use std::collections::BTreeMap;

use super::{PERSISTENT, Purpose, create, link::Link};
use crate::{
    sim::{
        Instance,
        check::{Operation, Seen},
        swarm::{journal::Journal, worker::REGISTERS},
    },
    zookeeper::{
        ErrorCode, PathRecord, Request, Response, SetDataRequest, VersionRequest, WatchedRequest,
    },
};

/// The watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Registers {
    /// The zxid of the last change of each watched path, when its watch was set.
    watched: BTreeMap<String, i64>,
}

impl Registers {
    /// Handles an event, which uses up its watch.
    pub(super) fn notice(&mut self, path: &str) {
        self.watched.remove(path);
    }

    /// Records the response to a read. It must not show a change before the event of that change.
    pub(super) fn read(
        &mut self,
        entry: usize,
        register: u64,
        code: ErrorCode,
        response: &Response<'_>,
        journal: &mut Journal,
    ) -> Result<(), String> {
        let (seen, changed) = match response {
            Response::Node(node) => {
                let text = String::from_utf8_lossy(node.data.unwrap_or_default());
                // Data that is not a number becomes a value that no write has, so the check fails.
                let value = text.parse().unwrap_or(u64::MAX);
                (Seen::Found(value, node.stat.version as u64), Some(node.stat.mzxid))
            }
            _ if code == ErrorCode::NoNode => (Seen::NoNode, None),
            _ => {
                journal.linear.refused(entry);
                return Ok(());
            }
        };
        journal.linear.end(entry, seen);
        let path = path_of(register);
        if self.watched.get(&path).is_some_and(|watched| Some(*watched) != changed) {
            return Err(format!("a read of {path} shows a change before its event"));
        }
        // A read of a missing znode sets no watch.
        self.watched.extend(changed.map(|changed| (path, changed)));
        Ok(())
    }
}

/// Sends a read with a watch. The `sync` before it makes it linearizable.
pub(super) fn read(link: &mut Link, journal: &mut Journal, at: &mut Instance<'_>) {
    // `fresh` is the register whose write was answered last, which a stale read most likely misses.
    let register = if at.rng.chance(500_000) { journal.fresh } else { at.rng.below(REGISTERS) };
    let path = &path_of(register);
    let entry = journal.linear.begin(register, Operation::Read);
    link.send(&Request::Sync(PathRecord { path }), Purpose::Other, at.now);
    let request = Request::GetData(WatchedRequest { path, watch: true });
    link.send(&request, Purpose::Read(entry, register), at.now);
}

/// Sends a creation, a deletion or a write of a random register, in the same mix as a worker.
pub(super) fn write(link: &mut Link, journal: &mut Journal, at: &mut Instance<'_>) {
    let register = at.rng.below(REGISTERS);
    let path = &path_of(register);
    journal.next_value += 1;
    let value = journal.next_value;
    let text = value.to_string();
    // A version below 4 is often right, because deletions keep the versions low.
    let expected = at.rng.chance(400_000).then(|| at.rng.below(4));
    // In ZooKeeper's protocol, -1 matches any version.
    let version = expected.map_or(-1, |expected| expected as i32);
    let (operation, request) = match at.rng.below(100) {
        0..15 => (Operation::Create { value }, create(path, text.as_bytes(), PERSISTENT)),
        15..20 => {
            (Operation::Delete { expected }, Request::Delete(VersionRequest { path, version }))
        }
        _ => {
            let set = SetDataRequest { path, data: Some(text.as_bytes()), version };
            (Operation::Set { value, expected }, Request::SetData(set))
        }
    };
    link.send(&request, Purpose::Write(journal.linear.begin(register, operation)), at.now);
}

/// Records the response to a write. Any error code means that the write had no effect.
pub(super) fn written(
    entry: usize,
    code: ErrorCode,
    response: &Response<'_>,
    journal: &mut Journal,
) {
    let seen = match (code, response) {
        (ErrorCode::Ok, Response::Stat(stat)) => Seen::Set(stat.version as u64),
        (ErrorCode::Ok, _) => Seen::Done,
        (ErrorCode::NoNode, _) => Seen::NoNode,
        (ErrorCode::NodeExists, _) => Seen::NodeExists,
        (ErrorCode::BadVersion, _) => Seen::BadVersion,
        _ => return journal.linear.refused(entry),
    };
    journal.linear.end(entry, seen);
}

fn path_of(register: u64) -> String {
    format!("/register-{register}")
}
