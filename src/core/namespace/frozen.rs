//! The whole state of a replica as a persistent value.
//!
//! A clone shares its memory with the original and does not see later changes, so it is *frozen*.
//! Snapshots are encoded from such a clone while further commands are applied.

use std::{fmt, sync::Arc};

use super::{
    digest::{self, Digest, Sum},
    history::History,
    restore::Ancestry,
    rules::Rules,
    sessions::Sessions,
    tree::Tree,
};
use crate::base::{
    config::Parameters,
    id::{Lineage, Zxid},
    op::VoterList,
    release::Release,
};

/// The whole state at one point in time. Cloning is O(1); dropping the last clone can be slow.
#[derive(Clone)]
pub(crate) struct Frozen {
    /// The cluster's limits and intervals.
    pub(super) parameters: Parameters,
    /// The most permissive value that each limit has had. Existing state may exceed the current
    /// limits, so the decoder of a snapshot checks it against these.
    pub(super) widest: Parameters,
    /// The release whose rules are active.
    pub(super) release: Release,
    /// Tells this cluster's zxids from those of any other. It is the random id of the first store
    /// that the log pins, and `Lineage::NONE` until then.
    pub(super) lineage: Lineage,
    /// The clusters that this one was restored from, or has replaced.
    pub(super) ancestry: Ancestry,
    /// `None` until a leader has recorded it.
    pub(super) voter_list: Option<Arc<VoterList>>,
    /// Whether a keep-alive can lower the TTL of its session below the minimum
    /// (docs/design/sessions.md, "Short sessions").
    pub(super) allows_short_sessions: bool,
    /// The zxid of the latest transaction.
    pub(super) zxid: Zxid,
    /// The replicated clock: the sum of the advances of all entries. Deadlines are times on it.
    pub(super) clock_us: u64,
    /// The leader's wall clock in the latest entry, which is the source of the times in stats.
    pub(super) wall_ms: u64,
    pub(super) tree: Tree,
    pub(super) sessions: Sessions,
    pub(super) history: History,
}

impl Frozen {
    #[inline]
    pub(super) fn rules(&self) -> Rules {
        Rules::of(self.release)
    }

    /// Returns the digest of the whole state, in O(1).
    pub(crate) fn digest(&self) -> Digest {
        let head = digest::Head {
            parameters: &self.parameters,
            widest: &self.widest,
            release: self.release,
            lineage: self.lineage,
            ancestry: &self.ancestry,
            voter_list: self.voter_list.as_deref(),
            allows_short_sessions: self.allows_short_sessions,
            zxid: self.zxid,
            clock_us: self.clock_us,
            wall_ms: self.wall_ms,
            next_session: self.sessions.next_id(),
            floor: self.history.floor(),
        };
        digest::digest(&head, self.sums())
    }

    /// Returns the *mark* (unrelated to that in an anchor): a digest that omits the parameters, and
    /// is cheap enough for every transaction. After a divergence, members compare their marks to
    /// find the first bad transaction.
    pub(super) fn mark(&self) -> u64 {
        let numbers = [self.zxid.as_u64(), self.clock_us, self.wall_ms, self.sessions.next_id()];
        digest::mark(numbers, self.sums())
    }

    /// Returns the parts of the digest that are updated with each change.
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
