//! Tells a lost race from a server that refuses every write with the same response
//! (docs/design/anchor.md, "An object store").
//!
//! Waiting for a second refusal needs no further request, for which a call has no time.
//!
//! Azure refuses every write as a conflict under a legal hold. So can an admission webhook of
//! Kubernetes, and a policy or a trigger that makes PostgreSQL skip the row. If a read after a
//! refusal finds the same version, and a write of that version is refused again, the anchor returns
//! an error with the server's response. One refusal would not do, because the winner of a race may
//! still be writing.

/// The latest refused write of an anchor, whose conditions have the type `C`.
#[derive(Clone, Debug)]
pub(crate) enum Refusals<C> {
    /// No write has been refused since the record has last changed.
    None,
    /// A write with this condition has been refused.
    Refused(C),
    /// A later read has shown that the condition of the refused write still held.
    Unjustified(C),
}

impl<C: PartialEq> Refusals<C> {
    /// Notes a read, after which a write would have the condition `current`.
    pub(crate) fn note_read(&mut self, current: C) {
        *self = match self {
            Self::Refused(refused) | Self::Unjustified(refused) if *refused == current => {
                Self::Unjustified(current)
            }
            _ => Self::None,
        };
    }

    /// Notes a successful write.
    pub(crate) fn note_write(&mut self) {
        *self = Self::None;
    }

    /// Notes the refusal of a write with `condition`, and returns whether it may be a lost race.
    pub(crate) fn may_be_race(&mut self, condition: C) -> bool {
        let is_repeated = matches!(self, Self::Unjustified(earlier) if *earlier == condition);
        *self = Self::Refused(condition);
        !is_repeated
    }
}

/// The start of the cause that an anchor reports for a refusal that is no lost race.
pub(crate) const UNCHANGED: &str = "writes are refused although the record has not changed";
