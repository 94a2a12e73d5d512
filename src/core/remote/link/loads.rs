//! The transfer of a follower's znodes (docs/design/remote.md, "Loading a follower").
//!
//! A response reaches the host only after the follower has the events that precede it, or after the
//! host was told that the follower is behind.
//!
//! A reload holds back no request. The member replaces the watch when it takes the view, so a
//! response follows either the old watch's events or the first chunk. If that is the only chunk,
//! the follower is never behind. Otherwise the link tells the host that it is, until a progress
//! notification has followed the last chunk.
//!
//! A load fails with `ChangesTooFast` if its events exceed its content by 64 MiB, if more than 1
//! MiB of them keep the next chunk away for a quarter of the request timeout, or if three
//! connections end during its transfers. The link reconnects, so that no response waits behind the
//! queued events. A follower that has a value tries again after 5 s.

use std::mem;

use super::{Link, LinkEvent, chunks::ChunkWindow};
use crate::{
    base::{id::Zxid, mutant::Mutant},
    core::{
        remote::{ClientMessage, ClientPayload, ServerPayload, ZnodeEntry, edits::Base},
        request::WatchId,
    },
};

/// The state of a watch that keeps a follower up to date.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) stage: LoadStage,
    /// The newest zxid that the client had seen when it requested the content. Older content would
    /// move the follower back in time.
    pub(super) floor: Zxid,
    /// Whether the host waits for a progress notification before it relies on the follower.
    pub(super) is_behind: bool,
    /// The number of connections that have ended during a transfer since the last complete one.
    broken_transfers: u32,
    /// The size of the changes that have arrived since the last chunk.
    bytes_since_chunk: usize,
}

/// The progress of loading a follower's znodes.
#[derive(Debug)]
pub(super) enum LoadStage {
    /// No chunk has arrived. Until the first, an earlier watch may go on delivering events.
    Wanted,
    Transferring(Box<Transfer>),
    /// All znodes have arrived, and the member has yet to confirm that it holds back no events.
    CatchingUp,
    /// The follower has caught up once.
    Done,
}

/// Content that takes several chunks.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    znodes: Vec<ZnodeEntry>,
    znode_bytes: usize,
    /// The events and access reports that follow the content, in their order.
    later: Vec<ServerPayload>,
    later_bytes: usize,
    window: ChunkWindow,
}

impl Follower {
    pub(super) fn new() -> Self {
        Self {
            stage: LoadStage::Wanted,
            floor: Zxid::ZERO,
            is_behind: true,
            broken_transfers: 0,
            bytes_since_chunk: 0,
        }
    }

    pub(super) fn needs_content(&self) -> bool {
        matches!(self.stage, LoadStage::Wanted | LoadStage::Transferring(_))
    }

    /// Discards incomplete content.
    pub(super) fn abandon_transfer(&mut self) {
        if matches!(self.stage, LoadStage::Transferring(_)) {
            self.stage = LoadStage::Wanted;
            self.broken_transfers += 1;
        }
    }

    /// Returns whether the transfer in progress has had more bytes of changes than of znodes.
    pub(super) fn has_mostly_changes(&self) -> bool {
        matches!(&self.stage, LoadStage::Transferring(transfer)
            if transfer.later_bytes > transfer.znode_bytes)
    }
}

impl Link {
    /// Requests a follower's znodes again. The member replaces the watch when it takes the new
    /// snapshot, so no response overtakes the events of both.
    pub(super) fn reload_watch(&mut self, number: u64) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        let Some(follower) = &mut watch.follower else { return };
        if follower.needs_content() {
            return;
        }
        follower.stage = LoadStage::Wanted;
        // A watch that is not requested gets the content with its next request.
        if watch.is_requested {
            let what = watch.start_request(self.seen_zxid);
            self.outbox.push_back(ClientMessage { number, what });
        }
    }

    /// Handles a chunk of a follower's content.
    pub(super) fn handle_content(
        &mut self,
        number: u64,
        zxid: Zxid,
        nodes: Vec<ZnodeEntry>,
        is_last: bool,
    ) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        if watch.takes_edits() && !nodes.is_empty() {
            watch.base = Base::of_content(zxid, &nodes);
        }
        let Some(follower) = &mut watch.follower else { return };
        follower.bytes_since_chunk = 0;
        let stage = mem::replace(&mut follower.stage, LoadStage::CatchingUp);
        let mut transfer = match stage {
            LoadStage::Transferring(transfer) => transfer,
            _ if is_last => return self.report_content(number, zxid, nodes),
            _ => Box::default(),
        };
        let sizes = nodes.iter().map(|node| node.path.as_str().len() + node.content.data.len());
        transfer.znode_bytes += sizes.sum::<usize>() + nodes.len() * ENTRY_BYTES;
        transfer.znodes.extend(nodes);
        if is_last {
            return self.finish_transfer(number, zxid, *transfer);
        }

        let count = transfer.window.advance(self.now, &mut self.fastest_chunk, CHUNKS_MAX);
        follower.stage = LoadStage::Transferring(transfer);
        self.arming_watches.insert(number, self.now);
        self.fall_behind(number);
        for _ in 0..count {
            self.outbox.push_back(ClientMessage { number, what: ClientPayload::More });
        }
    }

    /// Returns the message, unless it belongs after the content that is being transferred.
    pub(super) fn defer_during_transfer(
        &mut self,
        number: u64,
        what: ServerPayload,
    ) -> Option<ServerPayload> {
        let bytes = match &what {
            ServerPayload::Events { events, .. } | ServerPayload::FirstEvents { events, .. } => {
                events.data_bytes() + events.other_bytes()
            }
            ServerPayload::EditedEvent { event, .. } => event.data_bytes(),
            ServerPayload::Access(_) => 0,
            _ => return Some(what),
        };
        let follower = self.watches.get_mut(&number).and_then(|watch| watch.follower.as_mut());
        let (Some(follower), Some(&progress_at)) = (follower, self.arming_watches.get(&number))
        else {
            return Some(what);
        };
        // Responses queue behind the same changes, so the load ends before their calls time out.
        follower.bytes_since_chunk += bytes;
        let is_late = self.now.saturating_sub(progress_at) > self.options.request_timeout / 4;
        if is_late && follower.bytes_since_chunk > BYTES_BETWEEN_CHUNKS_MAX {
            self.give_up_load(number);
            return None;
        }
        let LoadStage::Transferring(transfer) = &mut follower.stage else { return Some(what) };
        transfer.later.push(what);
        transfer.later_bytes += bytes + ENTRY_BYTES;
        if transfer.later_bytes > transfer.znode_bytes + LATER_BYTES_MAX {
            self.give_up_load(number);
        }
        self.restart_probe_timeout();
        None
    }

    /// Tells the host that responses may overtake the events of a follower, and lets them.
    pub(super) fn fall_behind(&mut self, number: u64) {
        let Some(watch) = self.watches.get_mut(&number) else { return };
        let Some(follower) = &mut watch.follower else { return };
        if !mem::replace(&mut follower.is_behind, true) && !Mutant::BehindUnreported.active() {
            self.link_events.push_back(LinkEvent::Behind(WatchId(number)));
        }
        self.caught_up(number);
    }

    /// Ends the loads whose transfers keep breaking. A member closes a connection on which too many
    /// events are queued, possibly before any of them has arrived.
    pub(super) fn give_up_broken_loads(&mut self) {
        let is_broken = |follower: &Follower| follower.broken_transfers >= BROKEN_TRANSFERS_MAX;
        let watches = self.watches.iter();
        let broken = watches.filter(|(_, watch)| watch.follower.as_ref().is_some_and(is_broken));
        for number in Vec::from_iter(broken.map(|(&number, _)| number)) {
            self.give_up_load(number);
        }
    }

    /// Ends the watch of a follower whose changes leave no room for its content.
    pub(super) fn give_up_load(&mut self, number: u64) {
        self.end_watch(WatchId(number));
        self.link_events.push_back(LinkEvent::ChangesTooFast(WatchId(number)));
        // Only a new connection is free of the changes that the member has already queued.
        self.leave("the changes of a followed path have filled the connection");
    }

    /// Reports the content of a transfer, and then the changes since.
    fn finish_transfer(&mut self, number: u64, zxid: Zxid, transfer: Transfer) {
        self.report_content(number, zxid, transfer.znodes);
        for what in transfer.later {
            self.handle_payload(number, what);
        }
        // A notification from the time of the transfer was ignored.
        self.outbox.push_back(ClientMessage { number, what: ClientPayload::Progress });
    }

    fn report_content(&mut self, number: u64, zxid: Zxid, nodes: Vec<ZnodeEntry>) {
        let watch = self.watches.get_mut(&number).expect("the caller has found it");
        watch.cursor = Some((zxid, self.affinity.lineage()));
        if let Some(follower) = &mut watch.follower {
            follower.broken_transfers = 0;
        }
        if let Some(progress_at) = self.arming_watches.get_mut(&number) {
            *progress_at = self.now;
        }
        self.note_zxid(zxid);
        self.link_events.push_back(LinkEvent::Content { watch: WatchId(number), zxid, nodes });
    }
}

/// The most chunks in flight, which have about 16 MiB.
const CHUNKS_MAX: usize = 64;
/// The approximate size of a znode or a message without its path and data.
const ENTRY_BYTES: usize = 128;
/// The most by which the changes during a transfer may exceed its znodes.
const LATER_BYTES_MAX: usize = 64 << 20;
/// The changes that may come before a late chunk. They are four chunks' worth, so a subtree's
/// changes may take four fifths of a slow link.
const BYTES_BETWEEN_CHUNKS_MAX: usize = 1 << 20;
/// The number of connections that may end during the transfers of one load.
const BROKEN_TRANSFERS_MAX: u32 = 3;
