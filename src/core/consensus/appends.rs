//! Merges the appends that raft has queued for one peer, which saves frames and responses.

use raft::eraftpb::{Message, MessageType};

/// Adds each append to the previous one for the same peer, if it continues where that one ends.
/// `convert::outgoing` splits those that become too large.
pub(super) fn merge_appends(messages: Vec<Message>) -> Vec<Message> {
    let is_append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
    let mut merged: Vec<Message> = Vec::with_capacity(messages.len());
    for mut message in messages {
        let mut earlier = merged.iter_mut().rev();
        let previous = is_append(&message)
            .then(|| earlier.find(|other| other.to == message.to && is_append(other)));
        match previous.flatten() {
            Some(previous) if continues(previous, &message) => {
                previous.commit = message.commit;
                previous.mut_entries().extend(message.take_entries());
            }
            _ => merged.push(message),
        }
    }
    merged
}

fn continues(previous: &Message, next: &Message) -> bool {
    previous.term == next.term && previous.index + previous.entries.len() as u64 == next.index
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn append(to: u64, term: u64, index: u64, count: u64) -> Message {
        let mut message = Message { to, term, index, commit: index, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        for index in (index + 1..).take(count as usize) {
            message.mut_entries().push(Entry { index, term, ..Entry::default() });
        }
        message
    }

    #[test]
    fn only_appends_that_continue_each_other_are_merged() {
        let merged =
            merge_appends(vec![append(2, 1, 5, 0), append(3, 1, 5, 1), append(2, 1, 5, 2)]);
        assert_eq!(merged, [append(2, 1, 5, 2), append(3, 1, 5, 1)]);
        let merged =
            merge_appends(vec![append(2, 1, 5, 1), append(2, 1, 6, 1), append(2, 1, 7, 0)]);
        assert_eq!(merged, [Message { commit: 7, ..append(2, 1, 5, 2) }]);

        // A rejection has moved the peer's position back, or the leader has a new term.
        for next in [append(2, 1, 3, 2), append(2, 2, 5, 1)] {
            let apart = vec![append(2, 1, 5, 0), next];
            assert_eq!(merge_appends(apart.clone()), apart);
        }
    }
}
