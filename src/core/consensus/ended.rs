//! Fatal consensus errors, and their remedies for the operator.

use std::fmt;

use crate::base::id::NodeId;

/// A fatal fault in the local state. The node stops voting, acknowledging, proposing and reading.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub(crate) enum ConsensusFault {
    /// The node has lost entries that it had acknowledged to the leader.
    LogLost {
        /// The leader.
        leader: NodeId,
        /// The index that the leader knows this node to have reached.
        commit: u64,
        /// The last index in the local log.
        last_index: u64,
    },
    /// This node and a peer disagree about the leader of a term or a committed entry.
    Divergence(SafetyViolation),
    /// Durable or committed data is invalid.
    Corrupt {
        /// A description of the problem and its location.
        what: String,
    },
    /// raft panicked. This is a bug, caught as a last resort.
    Panicked {
        /// The operation that panicked.
        during: &'static str,
        /// The panic message.
        message: String,
    },
}

/// A violation of Raft's safety properties.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub(crate) enum SafetyViolation {
    /// Two nodes claim leadership in the same term.
    TwoLeaders {
        /// The term.
        term: u64,
        /// The previously known leader of the term.
        known: NodeId,
        /// The other node that claims to be its leader.
        other: NodeId,
    },
    /// The leader's log conflicts with an entry that is committed on this node.
    Committed {
        /// The index of the entry.
        index: u64,
        /// The term of the entry in the local log.
        local_term: u64,
        /// The term of the entry in the leader's log.
        leader_term: u64,
        /// The leader.
        leader: NodeId,
    },
}

impl fmt::Display for ConsensusFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogLost { leader, commit, last_index } => write!(
                f,
                "durable entries were lost: this member acknowledged index {commit} to leader \
                 {leader}, but its log ends at {last_index}; {REJOIN}"
            ),
            Self::Divergence(divergence) => write!(f, "{divergence}; {REJOIN}"),
            Self::Corrupt { what } => write!(f, "{what}; {REJOIN}"),
            Self::Panicked { during, message } => write!(
                f,
                "raft panicked during {during}: {message}; restart the member, and please report \
                 this as a bug"
            ),
        }
    }
}

impl fmt::Display for SafetyViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TwoLeaders { term, known, other } => {
                write!(
                    f,
                    "members {known} and {other} both claim to be the leader of term {term}: a \
                     vote was lost or forged"
                )
            }
            Self::Committed { index, local_term, leader_term, leader } => write!(
                f,
                "entry {index} is committed on this member with term {local_term}, but has term \
                 {leader_term} on leader {leader}"
            ),
        }
    }
}

/// The remedy for every fault that leaves the local log untrustworthy.
const REJOIN: &str =
    "this member must rejoin empty under a new id (see \"Damaged stores\" in docs/operating.md)";
