//! The whole state of a replica as a persistent value.

use std::fmt;

use super::{
    digest::{self, Digest, Sum},
    history::History,
    restore::Ancestry,
    sessions::Sessions,
    tree::Tree,
};
use crate::{
    config::Parameters,
    id::{Lineage, Zxid},
    release::Release,
};

/// The whole state at one point in time. Cloning is O(1); dropping the last clone can be slow.
#[derive(Clone)]
pub(crate) struct Frozen {
    pub(super) parameters: Parameters,
    /// The most permissive value that each limit has had. Existing state may exceed current limits.
    pub(super) widest: Parameters,
    /// The release whose rules are active.
    pub(super) release: Release,
    /// Set by the first entry that names a store, which is the first one with commands.
    pub(super) lineage: Lineage,
    pub(super) ancestry: Ancestry,
    /// Whether a keep-alive can lower the TTL of its session below the minimum.
    pub(super) allows_short_sessions: bool,
    pub(super) zxid: Zxid,
    pub(super) clock_us: u64,
    pub(super) wall_ms: u64,
    pub(super) tree: Tree,
    pub(super) sessions: Sessions,
    pub(super) history: History,
}

impl Frozen {
    /// Returns the digest of the whole state, in O(1).
    pub(crate) fn digest(&self) -> Digest {
        let head = digest::Head {
            parameters: &self.parameters,
            widest: &self.widest,
            release: self.release,
            lineage: self.lineage,
            ancestry: &self.ancestry,
            allows_short_sessions: self.allows_short_sessions,
            zxid: self.zxid,
            clock_us: self.clock_us,
            wall_ms: self.wall_ms,
            next_session: self.sessions.next_id(),
            floor: self.history.floor(),
        };
        digest::digest(&head, self.sums())
    }

    /// Returns a digest that omits the parameters.
    pub(super) fn mark(&self) -> u64 {
        let numbers = [self.zxid.as_u64(), self.clock_us, self.wall_ms, self.sessions.next_id()];
        digest::mark(numbers, self.sums())
    }

    fn sums(&self) -> [Sum; 3] {
        [self.tree.sum, self.sessions.sum(), self.history.sum()]
    }

    /// Returns the zxid of the latest transaction.
    pub(crate) fn zxid(&self) -> Zxid {
        self.zxid
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.lineage
    }
}

impl fmt::Debug for Frozen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Namespace({:?}, clock {} us, {} znodes, {} sessions, {} changes after {:?})",
            self.zxid,
            self.clock_us,
            self.tree.len(),
            self.sessions.len(),
            self.history.len(),
            self.history.floor(),
        )
    }
}
