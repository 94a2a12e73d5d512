//! Decides whether a client may use the attachment that its request to open a session has returned
//! (docs/design/sessions.md, "A repeated secret").

use super::PendingCommands;
use crate::{
    namespace::FIRST_EPOCH,
    request::{
        Attachment, OpenerKind,
        epoch::{first_epoch_of, holder},
    },
};

impl PendingCommands {
    /// Implements [`Endpoint::assign_opened`](crate::request::Endpoint::assign_opened).
    pub(crate) fn assign_opened(
        &mut self,
        attachment: &Attachment,
        opener: OpenerKind,
    ) -> Option<u64> {
        // If the attachment has already ended, a later output tells the client.
        let queue = self.sessions.get_mut(&attachment.session)?;
        if queue.epoch != attachment.epoch {
            return None;
        }

        // The new client would use the sequence numbers of these writes, and get their replies.
        let has_later_writes = queue.position().after_seq > attachment.last_seq;
        // After a failover, a remote client takes back any attachment that has its own holder.
        let may_be_taken_back = match queue.opener {
            Some(earlier) => earlier == OpenerKind::Remote || opener == OpenerKind::Remote,
            // A later epoch shows that another member has opened the session, for any client.
            None => attachment.epoch > FIRST_EPOCH,
        };
        if has_later_writes || may_be_taken_back {
            return Some(first_epoch_of(holder(attachment.epoch) + 1));
        }
        queue.opener = Some(opener);
        None
    }
}
