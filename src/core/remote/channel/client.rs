//! The channels of a remote client on the application's message transport.
//!
//! The [`Dialer`] decides which members to contact, as it does for TCP. This file carries out its
//! actions, with a [`Channel`] in place of each socket. To dial, the client repeats `Open` until
//! the member responds with `Accept`. Packets with another token than that of the `Accept` belong
//! to an earlier channel.

use std::{fmt, mem, time::Duration};

use bytes::Bytes;
use slog::Logger;

use super::{Channel, Packet};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::ensure;
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap, SmallMapExt},
        id::NodeId,
    },
    core::remote::{DialAction, Dialer, HANDSHAKE_TIMEOUT, Link, SocketId},
};

/// The channel to the current member, and the dials to the next.
pub(crate) struct ClientChannels {
    dialer: Dialer,
    /// The members by the addresses that the dialer has for them.
    members: SmallMap<String, NodeId>,
    limits: Limits,
    /// The nonce of the latest dial. It starts at random, so that a restarted client does not
    /// mistake a delayed response to its previous run for its own.
    last_nonce: u64,
    dials: SmallMap<SocketId, Dial>,
    connection: Option<Connection>,
    /// The packets that the next call of `transmit` returns.
    outgoing: Vec<(NodeId, Bytes)>,
}

/// The sizes of the largest message of the transport, and of the largest frame from a member.
#[derive(Clone, Copy, Debug)]
struct Limits {
    message_bytes: usize,
    frame_bytes: usize,
}

/// A channel that is being opened, or is open and not used by the link yet.
#[derive(Debug)]
struct Dial {
    member: NodeId,
    nonce: u64,
    opened_at: Duration,
    /// The time at which the request to open the channel is sent again.
    repeat_at: Duration,
    /// The channel, once the member has accepted it.
    accepted: Option<Channel>,
    /// Whether the transport has named another member as the sender of the response. The dial still
    /// times out, but with an error that points to the application's transport.
    has_wrong_sender: bool,
}

/// The channel that the link uses.
#[derive(Debug)]
struct Connection {
    id: SocketId,
    member: NodeId,
    channel: Channel,
    /// An empty frame, until it is sent. The member reports its state only after the client has
    /// sent a packet with the token, which proves the client's address, and the link sends nothing
    /// before it has that state.
    first_frame: Option<Bytes>,
}

impl ClientChannels {
    /// Creates the channels to `members`. `random` returns uniformly distributed numbers.
    pub(crate) fn new(
        members: &[NodeId],
        message_bytes: usize,
        frame_bytes: usize,
        logger: Logger,
        mut random: impl FnMut() -> u64 + Send + 'static,
    ) -> Self {
        let members = members.iter().map(|id| (format!("member {id}"), *id)).collect_small_map();
        let last_nonce = random();
        let fraction = move || random() as f64 / u64::MAX as f64;
        Self {
            dialer: Dialer::new(members.keys().cloned().collect(), logger, fraction),
            members,
            limits: Limits { message_bytes, frame_bytes },
            last_nonce,
            dials: SmallMap::new(),
            connection: None,
            outgoing: Vec::new(),
        }
    }

    pub(crate) fn set_logger(&mut self, logger: Logger) {
        self.dialer.set_logger(logger);
    }

    /// Processes a message from a member. Invalid and outdated ones are ignored.
    pub(crate) fn receive(&mut self, from: NodeId, message: &[u8], link: &mut Link, now: Duration) {
        let connection = self.connection.as_mut().filter(|connection| connection.member == from);
        match (Packet::decode(message), connection) {
            (Some(Packet::Accept { nonce, bytes_max, token }), _) => {
                self.handle_accept(from, nonce, bytes_max, token, now);
            }
            (Some(Packet::Data { token, ack, segment }), Some(connection))
                if token == connection.channel.token =>
            {
                // The link leaves a member from which no data arrives. A packet that only
                // acknowledges segments does not count, because it does not show that the member
                // serves requests.
                if segment.is_some() {
                    link.note_data_received();
                }
                connection.channel.receive(ack, segment, now);
                if let Err(why) = connection.deliver(link, self.limits.frame_bytes) {
                    self.outgoing.push((from, Packet::Close { token }.encode()));
                    self.disconnect(&why, link, now);
                }
            }
            (Some(Packet::Close { token }), Some(connection))
                if token == connection.channel.token =>
            {
                self.disconnect(&"the member has closed the connection", link, now);
            }
            _ => {}
        }
    }

    /// Establishes the dial that `from` has accepted, unless that has ended or is established.
    fn handle_accept(
        &mut self,
        from: NodeId,
        nonce: u64,
        bytes_max: usize,
        token: u64,
        now: Duration,
    ) {
        let mut waiting = self.dials.iter_mut().filter(|(_, dial)| dial.accepted.is_none());
        let found = waiting.find(|(_, dial)| dial.nonce == nonce);
        let Some((&id, dial)) = found else { return };
        if dial.member != from {
            dial.has_wrong_sender = true;
            return;
        }
        // The member names the lower of its own limit on messages and the client's, but a faulty
        // member must not raise the client's.
        let bytes_max = bytes_max.min(self.limits.message_bytes);
        // This counts from the first `Open`, and is too high if that had to be repeated, so
        // `Channel::new` caps it.
        let round_trip = now.saturating_sub(dial.opened_at);
        dial.accepted = Some(Channel::new(token, bytes_max, round_trip));
        self.dialer.established(id, now);
    }

    /// Leaves `member`, because the transport's connection to it has closed.
    pub(crate) fn disconnected(&mut self, member: NodeId, link: &mut Link, now: Duration) {
        const WHY: &str = "the transport has reported that the connection is closed";
        if let Some(used) = self.connection.as_ref().filter(|used| used.member == member) {
            // The transport may be wrong. If the member still gets this packet, it need not wait
            // for the channel to time out.
            self.outgoing.push((member, Packet::Close { token: used.channel.token }.encode()));
            self.disconnect(&WHY, link, now);
        }
        let failed = self.dials.iter().filter(|(_, dial)| dial.member == member);
        for id in failed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.dials.remove(&id);
            self.dialer.failed(id, &WHY, link, now);
        }
    }

    /// Fails the dials that have timed out, carries out the dialer's actions, and sends or repeats
    /// the requests to open a channel.
    pub(crate) fn dial(&mut self, link: &mut Link, now: Duration) {
        let overdue = self.dials.iter().filter(|(_, dial)| dial.has_timed_out(now));
        for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            let why = match self.dials.remove(&id) {
                Some(Dial { has_wrong_sender: true, .. }) => {
                    "the transport names another member as the sender of the response"
                }
                _ => "no response",
            };
            self.dialer.failed(id, &why, link, now);
        }

        while let Some(action) = self.dialer.poll(link, now) {
            self.act(action, now);
        }

        for dial in self.dials.values_mut() {
            if dial.accepted.is_none() && dial.repeat_at <= now {
                dial.repeat_at = now.saturating_add(REPEAT_INTERVAL);
                let open = Packet::Open { nonce: dial.nonce, bytes_max: self.limits.message_bytes };
                self.outgoing.push((dial.member, open.encode()));
            }
        }
    }

    /// Returns the messages to send, each with its receiver.
    pub(crate) fn transmit(&mut self, link: &mut Link, now: Duration) -> Vec<(NodeId, Bytes)> {
        if let Some(Connection { member, channel, first_frame, .. }) = &mut self.connection {
            let packets =
                channel.transmit(now, || first_frame.take().or_else(|| link.send(FRAME_BYTES)));
            self.outgoing.extend(packets.into_iter().map(|packet| (*member, packet)));
        }
        mem::take(&mut self.outgoing)
    }

    /// Returns the time of the next dial or retransmission. The timeout of a dial needs no deadline
    /// of its own, because each repetition of its request checks it.
    pub(crate) fn deadline(&self, link: &Link) -> Duration {
        let waiting = self.dials.values().filter(|dial| dial.accepted.is_none());
        let retransmission = self.connection.as_ref().and_then(|used| used.channel.deadline());
        let times = waiting.map(|dial| dial.repeat_at).chain(retransmission);
        times.fold(self.dialer.next_at(link), Duration::min)
    }

    /// Returns the member of the channel that the link uses.
    #[cfg(feature = "sim")]
    pub(crate) fn member(&self) -> Option<NodeId> {
        self.connection.as_ref().map(|connection| connection.member)
    }

    /// Returns whether further requests have to wait for the rest of a frame.
    #[cfg(feature = "sim")]
    pub(crate) fn is_uploading(&self) -> bool {
        self.connection.as_ref().is_some_and(|used| used.channel.sender.is_within_frame())
    }

    /// Carries out one action of the dialer.
    fn act(&mut self, action: DialAction, now: Duration) {
        match action {
            DialAction::Open { socket, address, .. } => {
                // The lookup does not fail: the dialer has only the addresses from `new`, because
                // members report no further ones over a channel.
                let Some(&member) = self.members.get(&address) else { return };
                self.last_nonce = self.last_nonce.wrapping_add(1);
                let nonce = self.last_nonce;
                let dial = Dial {
                    member,
                    nonce,
                    opened_at: now,
                    repeat_at: now,
                    accepted: None,
                    has_wrong_sender: false,
                };
                self.dials.insert(socket, dial);
            }
            DialAction::Use(id) => {
                let Some(Dial { member, accepted: Some(channel), .. }) = self.dials.remove(&id)
                else {
                    unreachable!("the dialer uses only an established socket");
                };
                let first_frame = Some(Bytes::new());
                self.connection = Some(Connection { id, member, channel, first_frame });
            }
            DialAction::Close(id) => {
                let used = self.connection.take_if(|connection| connection.id == id);
                let (member, token) = match (used, self.dials.remove(&id)) {
                    (Some(used), _) => (used.member, used.channel.token),
                    (None, Some(Dial { member, accepted: Some(channel), .. })) => {
                        (member, channel.token)
                    }
                    // A dial that was not accepted has no token to close.
                    (None, _) => return,
                };
                self.outgoing.push((member, Packet::Close { token }.encode()));
            }
        }
    }

    /// Drops the channel in use, and lets the dialer find another member.
    fn disconnect(&mut self, why: &dyn fmt::Display, link: &mut Link, now: Duration) {
        if let Some(connection) = self.connection.take() {
            self.dialer.failed(connection.id, why, link, now);
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self, link: &Link) -> Result<(), String> {
        self.dialer.check_invariants(link)?;
        let used = self.connection.as_ref().map(|connection| connection.id);
        let chosen = self.dialer.current();
        ensure!(used == chosen, "the link uses {used:?}, but the dialer has chosen {chosen:?}");
        if let Some(connection) = &self.connection {
            connection.channel.check_invariants()?;
        }
        Ok(())
    }
}

impl Dial {
    fn has_timed_out(&self, now: Duration) -> bool {
        self.accepted.is_none() && now.saturating_sub(self.opened_at) >= HANDSHAKE_TIMEOUT
    }
}

impl Connection {
    /// Passes the complete frames to the link.
    fn deliver(&mut self, link: &mut Link, bytes_max: usize) -> Result<(), String> {
        while let Some(frame) = self.channel.next_frame(bytes_max).map_err(|why| why.to_string())? {
            link.receive(frame).map_err(|why| why.to_string())?;
        }
        Ok(())
    }
}

/// The interval at which an unanswered request for a channel is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The size up to which queued requests are batched into one frame.
const FRAME_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;
    use crate::core::remote::LinkOptions;

    const MEMBER: NodeId = NodeId::new(1).expect("not 0");
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Returns a client whose messages and frames have at most 1,200 bytes, and whose random
    /// numbers are all 0. Its link has no source of secrets, because it opens no session.
    fn client() -> (ClientChannels, Link) {
        let logger = Logger::root(slog::Discard, slog::o!());
        let channels = ClientChannels::new(&[MEMBER], 1_200, 1_200, logger, || 0);
        (channels, Link::new(LinkOptions::DEFAULT, Duration::ZERO, || None))
    }

    /// Runs the dials at `now`, and returns the nonces of the requests to open a channel.
    fn dial(channels: &mut ClientChannels, link: &mut Link, now: Duration) -> Vec<u64> {
        channels.dial(link, now);
        let packets = channels.transmit(link, now).into_iter();
        let nonces = packets.filter_map(|(_, packet)| match Packet::decode(&packet) {
            Some(Packet::Open { nonce, .. }) => Some(nonce),
            _ => None,
        });
        nonces.collect()
    }

    /// Delivers the member's acceptance of the dial `nonce`, with an arbitrary token, and lets the
    /// dialer act on it.
    fn accept(channels: &mut ClientChannels, link: &mut Link, nonce: u64, now: Duration) {
        let packet = Packet::Accept { nonce, bytes_max: 1_200, token: 7 }.encode();
        channels.receive(MEMBER, &packet, link, now);
        channels.dial(link, now);
    }

    #[test]
    fn a_request_for_a_channel_is_repeated_at_an_interval() {
        let (mut channels, mut link) = client();
        // `REPEAT_INTERVAL` is 200 ms.
        let requests =
            [0, 100, 200].map(|millis| dial(&mut channels, &mut link, millis * MILLISECOND).len());
        assert_eq!(requests, [1, 0, 1]);
    }

    #[test]
    fn a_closed_connection_is_left_and_a_late_copy_of_its_acceptance_is_ignored() {
        let (mut channels, mut link) = client();
        let old = dial(&mut channels, &mut link, Duration::ZERO)[0];
        accept(&mut channels, &mut link, old, Duration::ZERO);
        assert!(link.is_connected());
        channels.disconnected(MEMBER, &mut link, Duration::ZERO);
        assert!(!link.is_connected());

        // By this time, the dialer's backoff after the closed connection is over.
        let now = 1_000 * MILLISECOND;
        let new = dial(&mut channels, &mut link, now)[0];
        accept(&mut channels, &mut link, old, now);
        assert!(!link.is_connected());
        accept(&mut channels, &mut link, new, now);
        assert!(link.is_connected());
    }

    #[test]
    fn broken_invariants_are_detected() {
        let link = Link::new(LinkOptions::DEFAULT, Duration::ZERO, || None);
        let valid = || {
            let logger = Logger::root(slog::Discard, slog::o!());
            ClientChannels::new(&[NodeId::new(1).expect("not 0")], 1_200, 1_200, logger, || 0)
        };
        // The case has a part of the expected error, and a change that breaks the invariant: a
        // connection that the dialer knows nothing of. Its numbers are arbitrary.
        assert_detected::<ClientChannels>(
            valid,
            |channels| channels.check_invariants(&link),
            &[("the dialer has chosen None", |channels| {
                channels.connection = Some(Connection {
                    id: SocketId(1),
                    member: NodeId::new(1).expect("not 0"),
                    channel: Channel::new(7, 1_200, Duration::ZERO),
                    first_frame: None,
                });
            })],
        );
    }
}
