//! A ZooKeeper client's contender for the lock that the native clients of the swarm use. It names
//! its znode as the Java library Curator does.
//!
//! Such a client has no lease, so it can learn late that it has lost the lock. It must still never
//! overtake a holder, and its fenced writes must stop when its successor's begin.
//!
//! It follows ZooKeeper's recipe: create an ephemeral sequential znode, and list the contenders
//! until that is the first. The znode's `czxid` is the token. The contender then makes one write,
//! in a transaction that checks that its znode still exists, and releases the lock.

use std::time::Duration;

use super::{EPHEMERAL_SEQUENTIAL, Purpose, create, link::Link};
use crate::{
    base::id::Zxid,
    sim::{Instance, swarm::journal::Journal},
    zookeeper::{
        ErrorCode, PartResponse, Request, Response, SetDataRequest, VersionRequest, WatchedRequest,
    },
};

#[derive(Debug, Default)]
pub(super) struct Lock {
    stage: Stage,
    /// Whether the request of this stage is in flight.
    is_pending: bool,
    /// The beginning of the name of its znode. It is random, so that the contender finds the znode
    /// even if the response to its creation is lost.
    prefix: String,
    /// The path of that znode, once it was seen.
    path: String,
    /// The earliest time at which the next znode is created.
    next_attempt: Duration,
}

/// Each stage but `Waiting` has one request, which can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Creating,
    Listing,
    /// Another contender is first. The watch of the listing reports a change.
    Waiting,
    ReadingToken,
    /// The contender holds the lock with this token.
    Writing(Zxid),
    Releasing,
}

impl Lock {
    /// Sends the request of the current stage, unless that is in flight.
    pub(super) fn advance(&mut self, link: &mut Link, at: &mut Instance<'_>) {
        let is_resting = self.stage == Stage::Creating && at.now < self.next_attempt;
        if self.is_pending || is_resting {
            return;
        }
        let path = self.path.as_str();
        let own = VersionRequest { path, version: -1 };
        let text;
        let request = match self.stage {
            Stage::Waiting => return,
            Stage::Creating => {
                self.prefix = format!("_c_{:016x}-lock-", at.rng.next());
                self.next_attempt = at.now + at.rng.exponential(ATTEMPT_INTERVAL);
                text = format!("{PATH}/{}", self.prefix);
                create(&text, &[], EPHEMERAL_SEQUENTIAL)
            }
            Stage::Listing => Request::GetChildren(WatchedRequest { path: PATH, watch: true }),
            Stage::ReadingToken => Request::Exists(WatchedRequest { path, watch: false }),
            Stage::Writing(token) => {
                text = token.as_u64().to_string();
                let set =
                    SetDataRequest { path: WRITTEN, data: Some(text.as_bytes()), version: -1 };
                Request::Multi(vec![Request::Check(own), Request::SetData(set)])
            }
            Stage::Releasing => Request::Delete(own),
        };
        link.send(&request, Purpose::Lock, at.now);
        self.is_pending = true;
    }

    /// Handles a watch event for `path`. The client also calls this with `PATH` when a connection
    /// ends, because the listing's watch ends with that connection.
    pub(super) fn notice(&mut self, path: &str) {
        if path == PATH && self.stage == Stage::Waiting {
            self.stage = Stage::Listing;
        }
    }

    /// Handles the loss of the connection on which the request was in flight.
    pub(super) fn interrupted(&mut self) {
        self.is_pending = false;
        // The creation may have taken effect, so it is not repeated. The listing shows whether it
        // has.
        if self.stage == Stage::Creating {
            self.stage = Stage::Listing;
        }
    }

    /// Takes the response to the current stage's request, and moves on. Fails if the lock is
    /// granted while an earlier contender still holds it.
    pub(super) fn answered(
        &mut self,
        code: ErrorCode,
        response: &Response<'_>,
        journal: &mut Journal,
    ) -> Result<(), String> {
        self.is_pending = false;
        self.stage = match (self.stage, response) {
            (Stage::Creating, Response::Path(_)) => Stage::Listing,
            (Stage::Listing, Response::Names(children)) => self.find_place(&children.names),
            (Stage::ReadingToken, Response::Stat(stat)) => {
                let token = Zxid::new(stat.czxid as u64);
                journal.check_successor(PATH, token)?;
                Stage::Writing(token)
            }
            (Stage::Writing(token), Response::Multi(parts)) => {
                // If the check has failed, the lock was lost, and the write has had no effect.
                if let Some(PartResponse::Done(_, Response::Stat(stat))) = parts.last() {
                    journal.wrote(PATH, Zxid::new(stat.mzxid as u64), token);
                    journal.zookeeper_locks += 1;
                }
                Stage::Releasing
            }
            // Start over if the lock is released, or if the contender's znode or the lock's is
            // missing. After any other error, repeat the request.
            _ if matches!(code, ErrorCode::Ok | ErrorCode::NoNode) => Stage::Creating,
            (stage, _) => stage,
        };
        Ok(())
    }

    /// Returns the stage that follows from the contenders with these names.
    fn find_place(&mut self, names: &[&str]) -> Stage {
        let Some(own) = names.iter().find(|name| name.starts_with(&self.prefix)) else {
            return Stage::Creating;
        };
        self.path = format!("{PATH}/{own}");
        // The order is that of the sequence numbers, which end the names.
        let first = names.iter().min_by_key(|name| name.rsplit('-').next());
        if first == Some(own) { Stage::ReadingToken } else { Stage::Waiting }
    }
}

/// The lock for which the swarm's native clients contend too.
pub(super) const PATH: &str = "/lock";
/// The znode that its holders write.
const WRITTEN: &str = "/by-holder";
/// The mean time between two attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(3);
