//! Naming of new znodes. Sequential znodes are numbered from a counter in their parent.
//!
//! Invariant: the counter only increases, so no number repeats. The exception is
//! `Numbering::Signed`, which uses only the low 32 bits of the counter, and repeats once those
//! wrap.

use std::fmt::{self, Write as _};

use crate::{
    base::{
        op::{LimitName, OpError},
        path::{Path, PathPrefix},
    },
    core::namespace::{limit, tree::Tree, znode::Znode},
};

/// The numbering scheme of a sequential znode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Numbering {
    /// The parent's counter, or the next number after it whose name is free.
    Free,
    /// As in ZooKeeper: the low 32 bits of the counter as a signed number. If that name is taken,
    /// the create fails.
    Signed,
}

impl Tree {
    /// Returns the path of a new znode, and the parent's next counter value.
    pub(super) fn path_of_new_child(
        &self,
        prefix: &PathPrefix,
        numbering: Option<Numbering>,
        parent: &Znode,
    ) -> Result<(Path, u64), OpError> {
        let sequence = parent.listing().next_sequence;
        match numbering {
            Some(Numbering::Free) => self.next_free(prefix, (sequence, parent.children())),
            // The cast wraps, like ZooKeeper's counter.
            Some(Numbering::Signed) => Ok((numbered(prefix, sequence as i32)?, sequence + 1)),
            // As in ZooKeeper, non-sequential children also advance the counter.
            None => {
                // The codec has validated the prefix of such a znode as a whole path, so this
                // cannot fail. The error only avoids a panic while an entry is applied.
                let path = prefix.to_path().ok_or_else(|| too_long(prefix.as_str()))?;
                Ok((path, sequence + 1))
            }
        }
    }

    /// Returns the next free name and the counter value after it. Explicitly created names are
    /// skipped, because they would otherwise block the sequence forever.
    fn next_free(
        &self,
        prefix: &PathPrefix,
        (mut sequence, children): (u64, u64),
    ) -> Result<(Path, u64), OpError> {
        // Each existing child is skipped at most once, because the counter moves past it.
        for _ in 0..=children {
            let path = numbered(prefix, sequence)?;
            sequence += 1;
            if self.get(path.as_str()).is_none() {
                return Ok((path, sequence));
            }
        }
        // The loop tries one name more than there are children, so this is reached only if that
        // count is wrong.
        Err(OpError::NodeExists { path: numbered(prefix, sequence)? })
    }
}

fn numbered(prefix: &PathPrefix, sequence: impl fmt::Display) -> Result<Path, OpError> {
    // A `u64` has at most 20 digits, so the text is allocated only once. As in ZooKeeper, the
    // number is padded to 10 digits.
    let mut text = String::with_capacity(prefix.as_str().len() + 20);
    write!(text, "{}{sequence:010}", prefix.as_str()).expect("writing to a String cannot fail");
    parse_numbered(&text)
}

/// Validates a path. The codec has checked the prefix, so the only possible error is that the
/// sequence number makes it too long.
fn parse_numbered(text: &str) -> Result<Path, OpError> {
    Path::new(text).map_err(|_| too_long(text))
}

fn too_long(text: &str) -> OpError {
    limit(LimitName::PathBytes, text.len(), Path::BYTES_MAX)
}
