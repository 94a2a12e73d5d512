//! Decides whether a client may use the attachment that its request to open a session has returned
//! (docs/design/sessions.md, "A repeated secret").

use super::PendingCommands;
use crate::core::{
    namespace::FIRST_EPOCH,
    request::{
        Attachment, OpenerKind,
        epoch::{first_epoch_of, holder},
    },
};

impl PendingCommands {
    /// Gives `attachment` to the client that has opened the session, and returns `None`. If an
    /// earlier client may still use it, returns instead the epoch of a new holder, with which the
    /// client must attach the session first.
    pub(crate) fn assign_opened(
        &mut self,
        attachment: &Attachment,
        opener: OpenerKind,
    ) -> Option<u64> {
        // An attachment that has already ended is given to the client as it is, and a later output
        // reports the end. A new attachment would take the session from its current user.
        let queue = self.sessions.get_mut(&attachment.session)?;
        if queue.epoch != attachment.epoch {
            return None;
        }

        // `after_seq` is the last submitted write. The new client would continue after `last_seq`,
        // and so reuse the numbers of later writes, and get their replies.
        let has_later_writes = queue.position().after_seq > attachment.last_seq;
        // After a failover, a remote client attaches its session again if the latest epoch has that
        // client's holder number, because it takes that attachment for its own. A remote client
        // must therefore never share that number with another client.
        let may_be_taken_back = match queue.opener {
            Some(earlier) => earlier == OpenerKind::Remote || opener == OpenerKind::Remote,
            // No client has got this attachment here. An epoch after the first shows that the
            // session was opened on another member before, possibly for a remote client.
            None => attachment.epoch > FIRST_EPOCH,
        };
        if has_later_writes || may_be_taken_back {
            return Some(first_epoch_of(holder(attachment.epoch) + 1));
        }
        queue.opener = Some(opener);
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{OpenerKind::*, *};
    use crate::base::id::{Lineage, SessionId};

    /// Returns a member with a session that is attached under `epoch`, and that attachment. The
    /// session has a TTL of 1 s, and its last write has the sequence number 5.
    fn attached(epoch: u64) -> (PendingCommands, Attachment) {
        let session = SessionId::new(7).unwrap();
        let mut pending = PendingCommands::default();
        pending.attach(session, epoch, 1_000_000, 5);
        let ttl = Duration::from_secs(1);
        let lineage = Lineage::NONE;
        (pending, Attachment { session, epoch, ttl, until: ttl, last_seq: 5, lineage })
    }

    #[test]
    fn only_an_idle_handle_passes_its_attachment_on_and_only_to_a_handle() {
        // `first` and `second` are the clients that open the same session: a handle in the member's
        // process, or a remote client. A `last_seq` of 4 means that the first one has written
        // since.
        for first in [Handle, Remote] {
            for second in [Handle, Remote] {
                for last_seq in [4, 5] {
                    let (mut pending, attachment) = attached(1);
                    assert_eq!(pending.assign_opened(&attachment, first), None);
                    let case = (first, second, last_seq);
                    // `1 << 20` is the first epoch of the next holder.
                    let expected = if case == (Handle, Handle, 5) { None } else { Some(1 << 20) };
                    let repeated = Attachment { last_seq, ..attachment };
                    assert_eq!(pending.assign_opened(&repeated, second), expected, "{case:?}");
                }
            }
        }
    }

    #[test]
    fn an_open_whose_attachment_has_ended_does_not_take_the_session_from_a_later_one() {
        let (mut pending, current) = attached(3);
        assert_eq!(pending.assign_opened(&Attachment { epoch: 2, ..current }, Handle), None);
    }
}
