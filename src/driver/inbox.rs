//! The input of a member: the frames from other members, and the mailbox of its handles.
//!
//! *Frames* come from members, *packets* from remote clients on the application's transport
//! (workers), and *calls* from the handles in this process.

use std::{
    collections::VecDeque,
    fmt::{self, Display},
    mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    base::{config::MEMBERS_MAX, id::NodeId, op::Identities},
    client::mailbox::{Calls, Mailbox},
    core::wire::ReportMessage,
    driver::server::{ClientPacket, Route},
    sys::task::{HostSignal, Work},
};
#[cfg(feature = "tcp")]
use crate::{
    client::call::Call,
    core::remote::{ConnectionEvent, RemoteQueue},
};

/// The bounded queue through which a host receives frames from its transport and requests from its
/// clients.
///
/// It is cheap to clone, and is the only source of input that the host waits on. Create one, give a
/// clone to the transport, and pass the original to
/// [`HostBuilder::transport`](crate::driver::HostBuilder::transport).
///
/// ```
/// use std::time::Duration;
/// use quorate::{NodeId, driver::Inbox};
/// let inbox = Inbox::new();
/// let peer = NodeId::new(2).expect("not 0");
/// assert!(inbox.deliver(peer, "frame".into()));
/// // A custom run loop takes the frames itself:
/// assert_eq!(inbox.take_frames(Duration::ZERO), [(peer, "frame".into())]);
/// ```
#[derive(Clone)]
pub struct Inbox {
    pub(crate) mailbox: Arc<Mailbox>,
    queue: Arc<Mutex<FrameQueue>>,
}

/// The input from the network that the host has not taken yet, and its limits.
#[derive(Debug)]
struct FrameQueue {
    arrivals: Arrivals,
    /// The newest responses in which other voters say that they are up, for a host that wants to
    /// stop. They are kept apart from the frames, because the host needs them even while its disk
    /// hangs and it takes no frames.
    reports: VecDeque<ReportMessage>,
    /// The total size of `arrivals.frames`.
    bytes: usize,
    /// The total size of `arrivals.packets`.
    packet_bytes: usize,
    /// The limits of the number and of the total size. They apply to frames and to packets
    /// separately.
    frames_max: usize,
    bytes_max: usize,
}

/// The input from other members, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    pub(super) frames: VecDeque<(NodeId, Bytes)>,
    /// The messages of remote clients. They have limits of their own, and cannot displace frames.
    pub(super) packets: Vec<ClientPacket>,
    /// The peers whose connections have closed after their last frame.
    pub(super) disconnected: Vec<NodeId>,
    /// The peers from which a part of a slow frame has arrived, which shows that they are alive.
    pub(super) mid_frame: Vec<NodeId>,
}

impl Inbox {
    /// Creates an inbox for up to 16,384 frames totaling 256 MiB, and 65,536 requests.
    pub fn new() -> Self {
        Self::bounded(16_384, 256 << 20, 65_536)
    }

    /// Creates an inbox with the given capacity. `frame_bytes_max` limits the total size of the
    /// queued frames, but an empty inbox accepts a frame of any size.
    pub fn bounded(frames_max: usize, frame_bytes_max: usize, requests_max: usize) -> Self {
        let queue = FrameQueue {
            arrivals: Arrivals::default(),
            reports: VecDeque::new(),
            bytes: 0,
            packet_bytes: 0,
            frames_max,
            bytes_max: frame_bytes_max,
        };
        Self { mailbox: Arc::new(Mailbox::new(requests_max)), queue: Arc::new(Mutex::new(queue)) }
    }

    /// Delivers a frame from member `from`.
    ///
    /// Returns `false` and drops the frame if the host is gone or the inbox is full. This is safe,
    /// because Raft retransmits. The host rejects an invalid frame, and counts it in its
    /// [status](crate::status::Status::refused_frames). Never pass the messages of a worker,
    /// because the host would trust the worker like a member.
    pub fn deliver(&self, from: NodeId, bytes: Bytes) -> bool {
        self.deliver_all(from, [bytes]) == 1
    }

    /// Delivers several frames like [`deliver`](Self::deliver), and wakes the host only once.
    ///
    /// Returns the number of leading frames that were accepted.
    pub fn deliver_all(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) -> usize {
        let Some(mut queue) = self.lock_if_open() else { return 0 };
        let mut taken = 0;
        for bytes in frames {
            if !queue.push(from, bytes) {
                break;
            }
            taken += 1;
        }

        if taken > 0 {
            // The peer has connected again, so an earlier close no longer suggests that it is down.
            queue.arrivals.disconnected.retain(|peer| *peer != from);
            self.raise(Work::Frames, queue);
        }
        taken
    }

    /// Delivers a message from a [`ClientHost`](crate::driver::ClientHost), and says how to reach
    /// that worker. It is safe to pass any bytes.
    ///
    /// - `address` tells the worker apart from all others, and is shown by `quorate clients`. Use
    ///   the source of the datagram or of the connection.
    /// - ACLs are checked against the `identities` of a worker's first message. The transport must
    ///   authenticate them. Changing the membership and taking an image need
    ///   [`Identities::superuser`].
    /// - The host calls `reply` with each message for the worker, within its turns. `reply` may
    ///   drop the message, and must not block. The host keeps the `reply` of the latest message
    ///   until the worker has left or fallen silent, so you need no table of routes.
    ///
    /// Returns `false` and drops the message if the host is gone, or if the waiting messages of
    /// workers have reached the inbox's limit on the number or the size of frames. Messages and
    /// frames are counted separately. Dropping a message is safe, because the worker retransmits.
    pub fn deliver_from_worker(
        &self,
        address: impl Display,
        identities: Identities,
        bytes: Bytes,
        reply: impl Fn(Bytes) + Send + Sync + 'static,
    ) -> bool {
        let from = Route { address: address.to_string().into(), reply: Arc::new(reply) };
        let Some(mut queue) = self.lock_if_open() else { return false };
        let waiting = queue.arrivals.packets.len();
        if !queue.has_room(waiting, queue.packet_bytes.saturating_add(bytes.len())) {
            return false;
        }
        queue.packet_bytes += bytes.len();
        queue.arrivals.packets.push(ClientPacket { from, identities, bytes });
        self.raise(Work::Frames, queue);
        true
    }

    /// Reports that the connection on which `peer` sends to this member has closed. Call this after
    /// delivering the last frame of that connection.
    ///
    /// This is optional. If the process of `peer` has died, the report speeds up the election. On
    /// the inbox of a worker, it makes the worker fail over to another member at once. See
    /// [`Node::disconnected`](crate::node::Node::disconnected).
    pub fn disconnected(&self, peer: NodeId) {
        let Some(mut queue) = self.lock_if_open() else { return };
        add_peer(&mut queue.arrivals.disconnected, peer);
        self.raise(Work::Disconnects, queue);
    }

    /// Reports that `peer` is in the middle of a frame that takes long to arrive.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn partial_frame(&self, peer: NodeId) {
        // The host is not woken. It takes the report in its next turn, at the latest with a tick.
        add_peer(&mut self.queue.lock().arrivals.mid_frame, peer);
    }

    /// Delivers events from the connections of remote clients.
    #[cfg(feature = "tcp")]
    pub(crate) fn connection_events(
        &self,
        remote_queue: &Arc<RemoteQueue>,
        connection_events: Vec<(u64, ConnectionEvent)>,
    ) {
        self.mailbox
            .call(Call::Remote { remote_queue: Arc::clone(remote_queue), connection_events });
    }

    /// Takes the received frames, each with its sender, for a loop around a bare
    /// [`Node`](crate::node::Node). Waits up to `timeout` for the first one.
    ///
    /// This discards the calls of handles and the reports of closed connections. A loop around a
    /// host uses [`Host::wait`](crate::driver::Host::wait) instead.
    pub fn take_frames(&self, timeout: Duration) -> Vec<(NodeId, Bytes)> {
        self.signal().wait_for_input(timeout);
        self.mailbox.take(&mut Calls::new());
        self.take_all().frames.into()
    }

    /// Takes the reports of closed connections, and discards all frames.
    #[cfg(all(test, feature = "tcp"))]
    pub(crate) fn take_disconnected(&self) -> Vec<NodeId> {
        self.take_all().disconnected
    }

    /// Swaps the arrivals with `empty`, whose allocations are reused.
    pub(super) fn take(&self, empty: &mut Arrivals) {
        debug_assert!(empty.frames.is_empty(), "older frames would follow newer ones");
        let mut queue = self.queue.lock();
        queue.bytes = 0;
        queue.packet_bytes = 0;
        mem::swap(&mut queue.arrivals, empty);
        self.signal().clear(Work::Frames);
        self.signal().clear(Work::Disconnects);
    }

    /// Takes the responses of other voters to this host's question whether they are up.
    pub(super) fn take_reports(&self) -> VecDeque<ReportMessage> {
        mem::take(&mut self.queue.lock().reports)
    }

    /// Takes the arrivals. It is safe to drop them, because the peers retransmit their frames.
    pub(super) fn take_all(&self) -> Arrivals {
        let mut arrivals = Arrivals::default();
        self.take(&mut arrivals);
        arrivals
    }

    pub(super) fn signal(&self) -> &Arc<HostSignal> {
        self.mailbox.signal()
    }

    /// Locks the queue, unless the inbox is closed because its host has ended and no other will
    /// follow.
    fn lock_if_open(&self) -> Option<MutexGuard<'_, FrameQueue>> {
        let queue = self.queue.lock();
        // This is checked under the lock, so that no frame is added after the last host has emptied
        // the queue.
        if self.mailbox.is_closed() {
            return None;
        }
        Some(queue)
    }

    /// Signals `work` to the host, and unlocks the queue.
    ///
    /// The flag is raised under the lock, because [`take`](Self::take) clears it under the lock.
    /// The host is woken only afterwards, so that it does not have to wait for the lock.
    fn raise(&self, work: Work, queue: MutexGuard<'_, FrameQueue>) {
        let must_wake = self.signal().raise(work);
        drop(queue);
        if must_wake {
            self.signal().wake();
        }
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The contents are omitted, because the packets of workers have the secrets of sessions.
        f.debug_struct("Inbox").finish_non_exhaustive()
    }
}

impl FrameQueue {
    /// Queues a message from a member. Returns `false` and drops it if there is no room.
    fn push(&mut self, from: NodeId, bytes: Bytes) -> bool {
        if let Some(report) = ReportMessage::decode(&bytes).filter(ReportMessage::is_response) {
            // One round of requests causes at most one report for each member, so older ones can
            // go.
            if self.reports.len() == MEMBERS_MAX {
                self.reports.pop_front();
            }
            self.reports.push_back(report);
            return true;
        }

        if !self.has_room(self.arrivals.frames.len(), self.bytes.saturating_add(bytes.len())) {
            return false;
        }
        self.bytes += bytes.len();
        self.arrivals.frames.push_back((from, bytes));
        true
    }

    /// Returns whether a message fits behind `waiting` others. `bytes` is the total size of that
    /// message and the others.
    fn has_room(&self, waiting: usize, bytes: usize) -> bool {
        // An empty queue accepts a frame of any size, or it could never be delivered.
        waiting < self.frames_max && (waiting == 0 || bytes <= self.bytes_max)
    }
}

/// Adds `peer` to a list without duplicates, unless the list is full.
fn add_peer(peers: &mut Vec<NodeId>, peer: NodeId) {
    if peers.len() < MEMBERS_MAX && !peers.contains(&peer) {
        peers.push(peer);
    }
}

impl Default for Inbox {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The arguments of `Inbox::bounded` are the limits on frames, on their total bytes, and on
    // calls. The argument of `has_work` is whether the host is blocked by its disk.

    /// A host that waits for its disk takes no frames. Queued frames must not wake it, or it would
    /// spin until the write completes.
    #[test]
    fn arrivals_do_not_wake_a_blocked_host() {
        let inbox = Inbox::bounded(8, 10, 1);
        let signal = inbox.signal();
        assert!(inbox.deliver(NodeId::new(2).expect("not 0"), "x".into()));
        assert!(signal.has_work(false) && !signal.has_work(true));
        // A request for a turn does wake a blocked host, until `poll_stopped` clears that request.
        signal.request_turn();
        assert!(signal.has_work(true));
        assert!(!signal.poll_stopped() && !signal.has_work(true));
        signal.stop();
        assert!(signal.has_work(true) && signal.poll_stopped());
    }

    #[test]
    fn a_closed_connection_is_reported_until_the_peer_sends_again() {
        let inbox = Inbox::bounded(1, 10, 1);
        let [one, other] = [1, 2].map(|id| NodeId::new(id).expect("not 0"));
        inbox.disconnected(one);
        assert!(inbox.signal().has_work(false) && !inbox.signal().has_work(true));
        assert!(inbox.deliver(one, "x".into()));
        // The queue of frames is full.
        inbox.disconnected(other);
        let mut arrivals = Arrivals::default();
        inbox.take(&mut arrivals);
        assert_eq!(arrivals.disconnected, [other]);
        assert!(!inbox.signal().has_work(false));
    }

    #[test]
    fn takes_a_frame_above_the_bound_alone() {
        let inbox = Inbox::bounded(8, 10, 1);
        let peer = NodeId::new(2).expect("not 0");
        let deliver = |bytes: usize| inbox.deliver_all(peer, [vec![1; bytes].into()]);
        assert_eq!(deliver(11), 1, "or it would never arrive");
        assert_eq!(deliver(1), 0);
        inbox.take(&mut Arrivals::default());
        // Of the limit of 10 bytes, the first frame leaves room for 1 byte, but not for 2.
        assert_eq!([9, 2, 1].map(deliver), [1, 0, 1]);
    }

    #[test]
    fn the_messages_of_workers_have_a_bound_on_bytes_of_their_own() {
        let inbox = Inbox::bounded(8, 10, 1);
        let peer = NodeId::new(2).expect("not 0");
        let deliver = |bytes: usize| {
            inbox.deliver_from_worker(peer, Identities::none(), vec![1; bytes].into(), drop)
        };
        // A frame uses up the 10 bytes for frames, and packets still have their own 10.
        assert!(inbox.deliver(peer, vec![1; 10].into()));
        // The second round shows that taking the packets frees their bytes.
        for _ in 0..2 {
            assert_eq!([9, 2, 1].map(deliver), [true, false, true]);
            inbox.take_all();
        }
    }

    #[test]
    fn only_the_newest_reports_are_kept() {
        let inbox = Inbox::new();
        let peer = NodeId::new(2).expect("not 0");
        for nonce in 0..=MEMBERS_MAX as u64 {
            let report = ReportMessage {
                cluster: crate::base::id::ClusterId::named("test"),
                nonce,
                asked_at: Duration::ZERO,
                response: Some((peer, None)),
                stopping: None,
            };
            inbox.deliver(peer, report.encode());
        }
        let reports = inbox.take_reports();
        // There was one report too many, so the first, with the nonce 0, is gone.
        assert_eq!((reports.len(), reports[0].nonce), (MEMBERS_MAX, 1));
    }
}
