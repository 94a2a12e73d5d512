//! Sends only the changed lines of a followed value (docs/design/remote.md, "Edits").
//!
//! The initial content and the events of each transaction replace the [`Base`] of their
//! watch, on the member when they are sent, and on the client when they arrive. Edits name the
//! zxid of their base, so the client notices if the two differ.
//!
//! The link rebuilds the whole value, so no other layer sees edits. If the link cannot apply the
//! edits to its previous value, it leaves the member, and resumes the watch on the next one. The
//! member sends the whole value if it has no previous one for this connection, or if edits would
//! save little or take too long to compute.

use std::io::BufRead;

use bytes::Bytes;
use prost::Message as _;

use super::{ServerPayload, ZnodeEntry};
use crate::base::{
    collections::SlabMap,
    cost::{self, Unit},
    id::Zxid,
    item::put_delimited,
    op::Event,
    proto::EditRecord,
};

/// The member's state for the watches of one connection that take edits.
#[derive(Debug, Default)]
pub(super) struct EditEncoder {
    /// The base of each watch that takes edits, by number. It is `None` if the last data is
    /// unsuitable, or there was no room for it.
    bases: SlabMap<u64, Option<Base>>,
    /// The size of the data in `bases`.
    base_bytes: usize,
    /// The full size of the values that were sent as edits since the client last moved its receive
    /// window, by allowing more data to be sent.
    restored_bytes: usize,
}

/// The data that a watch has delivered last, to which the next edits apply.
#[derive(Debug)]
pub(super) struct Base {
    zxid: Zxid,
    data: Bytes,
}

impl EditEncoder {
    /// Registers a watch that takes edits.
    pub(super) fn begin(&mut self, watch: u64) {
        self.forget(watch);
        self.bases.insert(watch, None);
    }

    /// Forgets a watch that has ended, and frees the room of its base.
    pub(super) fn forget(&mut self, watch: u64) {
        if let Some(Some(base)) = self.bases.remove(&watch) {
            self.base_bytes -= base.data.len();
        }
    }

    /// Records that the client has moved its receive window, which shows that it has not paused.
    pub(super) fn window_moved(&mut self) {
        self.restored_bytes = 0;
    }

    /// Records the next events of a watch. Returns a shorter message for them, if there is one. The
    /// base is replaced in either case, because the client does the same.
    pub(super) fn encode(&mut self, watch: u64, events: &[Event]) -> Option<ServerPayload> {
        if !self.bases.contains_key(&watch) {
            return None;
        }
        let old = self.replace(watch, Base::of(events))?;
        let new = self.bases.get(&watch)?.as_ref()?;
        let bytes = new.data.len();
        // A receive window full of edits could otherwise expand to gigabytes on a client that has
        // paused.
        if self.restored_bytes + bytes > RESTORED_BYTES_MAX {
            return None;
        }

        let edits = diff(&old.data, &new.data)?;
        self.restored_bytes += bytes;
        let mut event = Box::new(events.first()?.clone());
        event.after.as_mut()?.data = edits;
        Some(ServerPayload::EditedEvent { base: old.zxid, event })
    }

    /// Stores the next base of a watch if there is room, and returns the previous one.
    pub(super) fn replace(&mut self, watch: u64, new: Option<Base>) -> Option<Base> {
        let slot = self.bases.get_mut(&watch)?;
        let old = slot.take();
        if let Some(old) = &old {
            self.base_bytes -= old.data.len();
        }
        let bytes = new.as_ref().map_or(0, |new| new.data.len());
        if self.base_bytes + bytes <= BASE_BYTES_MAX {
            self.base_bytes += bytes;
            *slot = new;
        }
        old
    }
}

impl Base {
    /// Returns the base after the events of one transaction, if edits to it could save much.
    pub(super) fn of(events: &[Event]) -> Option<Self> {
        // A message with edits carries exactly one event, and a deletion leaves no data to edit.
        let [Event { zxid, after: Some(after), .. }] = events else { return None };
        Self::new(*zxid, &after.data)
    }

    /// Like [`of`](Self::of), for a chunk of the initial content. Only the watch of a single znode
    /// takes edits, so the chunk has at most one.
    pub(super) fn of_content(zxid: Zxid, znodes: &[ZnodeEntry]) -> Option<Self> {
        Self::new(zxid, &znodes.first()?.content.data)
    }

    fn new(zxid: Zxid, data: &Bytes) -> Option<Self> {
        if data.len() < VALUE_BYTES_MIN || !data.contains(&b'\n') {
            return None;
        }
        Some(Self { zxid, data: data.clone() })
    }

    /// Replaces the edits in `event` with their result. Returns `None` if they are invalid, or are
    /// meant for the data of another zxid.
    pub(super) fn restore(&self, base_zxid: Zxid, mut event: Event) -> Option<Event> {
        if base_zxid != self.zxid {
            return None;
        }
        let after = event.after.as_mut()?;
        after.data = apply(&self.data, after.data.clone())?;
        Some(event)
    }
}

/// Returns the edits from `old` to `new`, unless they are many or large.
///
/// Each edit keeps some bytes of `old`, skips some, and inserts new ones. The lines are compared in
/// one pass, as in the merge of two sorted lists. A full diff would be too slow, because this runs
/// for each client. The edits are correct for any data, and short if the lines are sorted.
fn diff(mut old: &[u8], mut new: &[u8]) -> Option<Bytes> {
    cost::count(Unit::Byte, old.len() + new.len());
    // Edits that save less than half of the value are not worth restoring.
    let bytes_max = new.len() / 2;
    let mut edits = Vec::new();
    let mut keep = 0;
    let mut old_line = take_line(&mut old);
    let mut new_line = take_line(&mut new);
    for _ in 0..LINES_MAX {
        cost::count(Unit::Visit, 1);
        let mut edit = EditRecord { keep, ..EditRecord::default() };
        // The last edit keeps the matching lines. The rest of `old` is dropped implicitly.
        if new_line.is_empty() {
            put_delimited(&mut edits, &edit);
            return Some(edits.into());
        }
        if old_line == new_line {
            keep += old_line.len() as u64;
            old_line = take_line(&mut old);
            new_line = take_line(&mut new);
            continue;
        }
        // In sorted data, the smaller of two different lines has no counterpart on the other side.
        if !old_line.is_empty() && old_line < new_line {
            edit.skip = old_line.len() as u64;
            old_line = take_line(&mut old);
        } else {
            edit.insert = Bytes::copy_from_slice(new_line);
            new_line = take_line(&mut new);
        }
        keep = 0;
        put_delimited(&mut edits, &edit);
        if edits.len() > bytes_max {
            return None;
        }
    }
    None
}

/// Splits off the first line with its newline. The result is empty only at the end of `data`.
fn take_line<'a>(data: &mut &'a [u8]) -> &'a [u8] {
    let whole = *data;
    let length = data.skip_until(b'\n').expect("reading from a slice cannot fail");
    &whole[..length]
}

/// Returns the edited data, which is no longer than `old` and `edits` together.
fn apply(mut old: &[u8], mut edits: Bytes) -> Option<Bytes> {
    let mut new = Vec::with_capacity(old.len() + edits.len());
    while !edits.is_empty() {
        let edit = EditRecord::decode_length_delimited(&mut edits).ok()?;
        let (kept, rest) = old.split_at_checked(usize::try_from(edit.keep).ok()?)?;
        old = rest.get(usize::try_from(edit.skip).ok()?..)?;
        new.extend_from_slice(kept);
        new.extend_from_slice(&edit.insert);
    }
    Some(new.into())
}

/// The size below which a value is always sent whole.
const VALUE_BYTES_MIN: usize = 512;
/// The most lines that are compared for one event.
const LINES_MAX: usize = 32_768;
/// The most data that a connection keeps in its bases. A base takes memory of its own only once its
/// znode has changed, because it shares its bytes with the tree.
const BASE_BYTES_MAX: usize = 4 << 20;
/// The most data that edits may stand for until the client moves its receive window.
const RESTORED_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{
        op::{Content, EventKind, Stat},
        path::Path,
    };

    #[test]
    fn edits_restore_any_change_to_sorted_and_unsorted_lines() {
        // All 81 (3^4) sequences of four pieces, each of which is a part of a line, the end of a
        // line, or empty. The digits of a number in base 3 choose them. The 20 common lines before
        // them keep the edits below half of the value, as `diff` requires.
        let tails = (0..81_usize)
            .map(|digits| [1, 3, 9, 27].map(|unit| ["a", "b\n", ""][digits / unit % 3]).concat());
        let values: Vec<_> = tails.map(|tail| lines(20) + &tail).collect();
        for old in &values {
            for new in &values {
                let edits = diff(old.as_bytes(), new.as_bytes()).unwrap();
                assert_eq!(apply(old.as_bytes(), edits).unwrap(), new);
            }
        }
    }

    #[test]
    fn the_edits_for_a_line_that_was_removed_or_added_are_short() {
        let all = lines(100);
        let fewer = all.replace("000000003\n", "");
        for (old, new) in [(&all, &fewer), (&fewer, &all)] {
            assert!(diff(old.as_bytes(), new.as_bytes()).is_some_and(|edits| edits.len() < 32));
        }
    }

    #[test]
    fn edits_beyond_the_data_or_for_another_base_are_rejected() {
        // The base has the zxid 1 and 1,000 bytes. Keeping 10 of them and skipping 990 leaves
        // exactly the first line.
        let base = Base::of(&[event(1, lines(100))]).unwrap();
        let restore = |zxid, keep, skip| {
            let edits = EditRecord { keep, skip, insert: Bytes::new() };
            base.restore(Zxid::new(zxid), event(3, edits.encode_length_delimited_to_vec()))
        };
        assert_eq!(restore(1, 10, 990), Some(event(3, lines(1))));
        assert_eq!(restore(2, 10, 990), None);
        assert_eq!(restore(1, 10, 991), None);
        assert_eq!(restore(1, u64::MAX, 0), None);
    }

    #[test]
    fn only_a_watch_that_takes_edits_gets_them_and_only_after_a_single_event() {
        let mut encoder = EditEncoder::default();
        let events = [event(1, lines(100)), event(1, lines(100))];
        encoder.begin(1);
        // Each watch gets five transactions, of which the third has two events. The first and the
        // fourth find no base. Watch 2 was never registered.
        for (watch, expected) in [(1, [false, true, false, false, true]), (2, [false; 5])] {
            let is_edited = |count: usize| encoder.encode(watch, &events[..count]).is_some();
            assert_eq!([1, 1, 2, 1, 1].map(is_edited), expected);
        }
        // Registering the watch again discards its base.
        encoder.begin(1);
        assert_eq!(encoder.encode(1, &events[..1]), None);
    }

    #[test]
    fn the_bases_of_a_connection_and_the_values_in_its_window_are_bounded() {
        let mut encoder = EditEncoder::default();
        // The value has 1 MiB, so `BASE_BYTES_MAX` has room for the bases of watches 0 to 3, and
        // `RESTORED_BYTES_MAX` allows 16 edited events.
        let events = [event(1, "x".repeat((1 << 20) - 1) + "\n")];
        for watch in 0..5 {
            encoder.begin(watch);
            encoder.encode(watch, &events);
        }
        assert_eq!(encoder.encode(4, &events), None);
        assert_eq!((0..20).filter_map(|_| encoder.encode(0, &events)).count(), 16);
        encoder.window_moved();
        assert!(encoder.encode(0, &events).is_some());
        for watch in 0..5 {
            encoder.forget(watch);
        }
        assert_eq!(encoder.base_bytes, 0);
    }

    /// Returns this many sorted lines of 10 bytes each.
    fn lines(count: usize) -> String {
        Vec::from_iter((0..count).map(|number| format!("{number:09}\n"))).concat()
    }

    fn event(zxid: u64, data: impl Into<Bytes>) -> Event {
        Event {
            zxid: Zxid::new(zxid),
            kind: EventKind::DataChanged,
            path: Path::root(),
            czxid: Zxid::ZERO,
            before: None,
            after: Some(Box::new(Content { data: data.into(), stat: Stat::default() })),
            acl: None,
            acl_above: None,
        }
    }
}
