//! Session moves: nothing that an attachment writes or sees follows a write of a later attachment.
//!
//! Attaching a session again, usually on another member, *moves* it. The epoch of its first
//! attachment is 1.

use std::collections::BTreeMap;

use crate::base::id::{SessionId, Zxid};

/// A checker for the writes and watch events of each attachment of a session.
///
/// The check uses transaction order instead of real time, because a member that does not yet know
/// that a session has moved may still deliver earlier events.
#[derive(Debug, Default)]
pub struct Moves {
    /// By the session and the epoch.
    attachments: BTreeMap<(SessionId, u64), Attachment>,
}

#[derive(Debug)]
struct Attachment {
    /// The first transaction that the attachment wrote, or `u64::MAX` if it has written none.
    first: Zxid,
    /// The last transaction that it wrote or was notified of.
    last: Zxid,
}

impl Moves {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that a write, submitted under the attachment `epoch`, took effect at `zxid`.
    pub fn wrote(&mut self, session: SessionId, epoch: u64, zxid: Zxid) {
        let attachment = self.attachment(session, epoch);
        attachment.first = attachment.first.min(zxid);
        attachment.last = attachment.last.max(zxid);
    }

    /// Records that a watch of the attachment `epoch` delivered the transaction `zxid`.
    pub fn told(&mut self, session: SessionId, epoch: u64, zxid: Zxid) {
        let attachment = self.attachment(session, epoch);
        attachment.last = attachment.last.max(zxid);
    }

    fn attachment(&mut self, session: SessionId, epoch: u64) -> &mut Attachment {
        let new = || Attachment { first: Zxid::new(u64::MAX), last: Zxid::ZERO };
        self.attachments.entry((session, epoch)).or_insert_with(new)
    }

    /// Returns the number of attachments, not counting the first of each session.
    pub fn moves(&self) -> u64 {
        self.attachments.keys().filter(|(_, epoch)| *epoch > 1).count() as u64
    }

    /// Checks that no attachment wrote or saw a transaction after a write of a later attachment.
    ///
    /// # Errors
    ///
    /// Describes the two attachments that overlap.
    pub fn check(&self) -> Result<(), String> {
        // The previous attachment's session and epoch, and the last zxid of that session so far.
        let mut before: Option<(SessionId, u64, Zxid)> = None;
        for (&(session, epoch), attachment) in &self.attachments {
            let earlier = before.filter(|(of, ..)| *of == session);
            if let Some((_, old, last)) = earlier.filter(|(.., last)| *last >= attachment.first) {
                return Err(format!(
                    "attachment {old} of session {session} is active until {last}, but attachment \
                     {epoch} writes at {}",
                    attachment.first
                ));
            }
            let last = earlier.map_or(attachment.last, |(.., last)| last.max(attachment.last));
            before = Some((session, epoch, last));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_that_continues_after_the_next_one_is_detected() {
        let session = |id| SessionId::new(id).unwrap();
        let mut moves = Moves::new();
        // The second argument is the epoch.
        moves.wrote(session(1), 1, Zxid::new(3));
        moves.told(session(1), 1, Zxid::new(5));
        moves.wrote(session(1), 2, Zxid::new(6));
        moves.wrote(session(2), 1, Zxid::new(4));
        assert!(moves.check().is_ok());
        assert_eq!(moves.moves(), 1);
        // The third attachment sees zxid 8, although the second has seen 9. That is allowed,
        // because only a write of the later attachment ends the earlier one.
        moves.told(session(1), 2, Zxid::new(9));
        moves.told(session(1), 3, Zxid::new(8));
        assert!(moves.check().is_ok(), "what it was told of may be older");
        moves.wrote(session(1), 3, Zxid::new(10));
        assert!(moves.check().is_ok());
        moves.told(session(1), 1, Zxid::new(7));
        assert!(moves.check().is_err(), "an event too late");
        let mut moves = Moves::new();
        moves.wrote(session(1), 2, Zxid::new(6));
        moves.wrote(session(1), 1, Zxid::new(7));
        assert!(moves.check().is_err(), "a write too late");
    }
}
