//! The sockets of a remote client, which carry the frames of its [`Link`], and carry out the
//! actions of its [`Dialer`].

use std::{fmt, io, net::SocketAddr, time::Duration};

use mio::event::Event;

use crate::{
    base::{collections::SmallMap, id::ClusterId},
    core::remote::{DialAction, Dialer, HANDSHAKE_TIMEOUT, Link, SocketId},
    sys::net::{Registration, Stream},
    transport::tcp::{
        TcpOptions,
        connecting::{Connecting, FailedAddresses, Progress, SocketNumber},
        dialing::{DialFault, OutboundHandshake},
        discovery::ANY_NODE,
        frames::{FrameBatch, FrameReader},
        hello::Hello,
    },
};

/// The connection to the current member, and the dials to the next.
pub(super) struct Sockets {
    options: TcpOptions,
    registration: Registration,
    dialer: Dialer,
    dials: SmallMap<SocketId, Dial>,
    connection: Option<Box<Connection>>,
    /// The socket addresses that later dials try last. They are kept here, because the dialer knows
    /// only names.
    failed: FailedAddresses,
    /// Reloads changed certificate files.
    #[cfg(feature = "tls-no-provider")]
    reloader: Option<crate::transport::tls::CertificateReloader>,
}

/// A socket on its way to becoming the connection. The dialer decides whether the link uses an
/// established one. The address is the one that has connected, or `None` for a stream that the
/// application has dialed (`Streams`).
enum Dial {
    Connecting { connecting: Box<Connecting>, timeout: Duration },
    Handshake(Box<OutboundHandshake>, Option<SocketAddr>),
    Established(Box<OutboundHandshake>, Option<SocketAddr>),
}

/// The connection that the link uses.
struct Connection {
    id: SocketId,
    address: Option<SocketAddr>,
    stream: Stream,
    reader: FrameReader,
    batch: FrameBatch,
}

impl Sockets {
    pub(super) fn new(dialer: Dialer, mut options: TcpOptions, registration: Registration) -> Self {
        // `DialAction::Open` prescribes this timeout for every transport.
        options.handshake_timeout = HANDSHAKE_TIMEOUT;
        Self {
            #[cfg(feature = "tls-no-provider")]
            reloader: options.certificates.as_ref().map(|files| {
                crate::transport::tls::CertificateReloader::new(
                    files.certificates().clone(),
                    options.logger.clone(),
                )
            }),
            options,
            registration,
            dialer,
            dials: SmallMap::new(),
            connection: None,
            failed: FailedAddresses::default(),
        }
    }

    /// Handles a readiness event.
    pub(super) fn notice(&mut self, number: usize, event: &Event) {
        // A dial has one socket for each address of its name. `number` identifies the dial, and the
        // socket within it.
        let number = SocketNumber::new(number);
        let id = SocketId(number.dial);
        let stream = match (&mut self.connection, self.dials.get_mut(&id)) {
            (Some(connection), _) if connection.id == id => Some(&mut connection.stream),
            (_, Some(Dial::Connecting { connecting, .. })) => {
                return connecting.notice(number, event);
            }
            (_, Some(Dial::Handshake(handshake, _) | Dial::Established(handshake, _))) => {
                Some(&mut handshake.stream)
            }
            (_, None) => None,
        };
        if let Some(stream) = stream {
            stream.notice(event);
        }
    }

    /// Advances the dials, and passes received frames to the link. Returns the time at which a dial
    /// times out next.
    pub(super) fn turn(&mut self, link: &mut Link, now: Duration) -> Duration {
        // Each action can change the sockets, so they are served again until the dialer has none
        // left.
        loop {
            self.receive(link, now);
            let next = self.advance_dials(link, now);
            let Some(action) = self.dialer.poll(link, now) else { return next };
            self.act(action, link, now);
        }
    }

    /// Reloads the certificate files if that is due, and returns the time of the next check.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn reload_certificates(&mut self, now: crate::base::time::Now) -> Duration {
        let service_waker = self.registration.service_waker();
        let reloader = self.reloader.as_mut();
        // The second argument of `tick` only supplies the date, to check for expiry.
        reloader.map_or(Duration::MAX, |reloader| reloader.tick(now.mono, now, service_waker))
    }

    /// Sends the queued requests.
    pub(super) fn send(&mut self, link: &mut Link, now: Duration) {
        let Some(connection) = &mut self.connection else { return };
        if let Err(error) = connection.write(link) {
            self.disconnect(&error, link, now);
            // The dialer reacts in the next turn, for which no socket event would come.
            self.registration.service_waker().wake();
        }
    }

    /// Returns the time of the next dial.
    pub(super) fn next_dial(&self, link: &Link) -> Duration {
        self.dialer.next_at(link)
    }

    fn act(&mut self, action: DialAction, link: &mut Link, now: Duration) {
        match action {
            DialAction::Open { socket, address, connect_timeout } => {
                match Connecting::to(&address, socket.0, &self.options, &self.registration) {
                    Ok(connecting) => {
                        let connecting = Box::new(connecting.avoiding(self.failed.clone()));
                        let dial = Dial::Connecting { connecting, timeout: connect_timeout };
                        self.dials.insert(socket, dial);
                    }
                    Err(fault) => self.dialer.failed(socket, &fault, link, now),
                }
            }
            DialAction::Use(id) => {
                let Some(Dial::Established(handshake, address)) = self.dials.remove(&id) else {
                    unreachable!("the dialer uses only an established socket");
                };
                self.connection = Some(Box::new(Connection {
                    id,
                    address,
                    stream: handshake.stream,
                    reader: FrameReader::new(self.options.frame_bytes_max),
                    batch: FrameBatch::default(),
                }));
            }
            DialAction::Close(id) => {
                self.dials.remove(&id);
                // The dialer closes the connection only if the link has given up on the member, so
                // the next dial should prefer another address.
                if let Some(connection) = self.connection.take_if(|connection| connection.id == id)
                {
                    self.note_failure(connection.address);
                }
            }
        }
    }

    fn receive(&mut self, link: &mut Link, now: Duration) {
        let Some(connection) = &mut self.connection else { return };
        if let Err(error) = connection.read(link) {
            self.disconnect(&error, link, now);
        }
    }

    fn disconnect(&mut self, error: &io::Error, link: &mut Link, now: Duration) {
        let Some(connection) = self.connection.take() else { return };
        if let Some(address) = connection.address {
            // The link is up if the member has served requests on this connection. Such a member
            // may only be restarting, so its address is not avoided.
            if link.is_up() {
                self.failed.remove(address);
            } else {
                self.failed.insert(address);
            }
        }
        self.dialer.failed(connection.id, error, link, now);
    }

    /// Makes later dials prefer the other addresses of a name.
    fn note_failure(&mut self, address: Option<SocketAddr>) {
        if let Some(address) = address {
            self.failed.insert(address);
        }
    }

    fn advance_dials(&mut self, link: &mut Link, now: Duration) -> Duration {
        let mut next = Duration::MAX;
        for (id, dial) in std::mem::take(&mut self.dials) {
            match self.advance(id, dial, now) {
                Ok((dial, timeout_at)) => {
                    next = next.min(timeout_at);
                    self.dials.insert(id, dial);
                }
                Err(fault) if fault.is_authentication() => {
                    self.dialer.refused(id, &fault, link, now);
                }
                Err(fault) => self.dialer.failed(id, &fault, link, now),
            }
        }
        next
    }

    /// Takes a dial as far as its socket allows, and returns it with the time of its timeout.
    fn advance(
        &mut self,
        id: SocketId,
        mut dial: Dial,
        now: Duration,
    ) -> Result<(Dial, Duration), DialFault> {
        if let Dial::Connecting { connecting, timeout } = &mut dial {
            // `OutboundHandshake::new` reads this option: with `Streams`, the application may still
            // be dialing during the handshake, whose timeout is extended by this time.
            self.options.connect_timeout = *timeout;
            match connecting.step(*timeout, &self.registration, now) {
                Ok(Progress::Waiting(timeout_at)) => return Ok((dial, timeout_at)),
                Ok(Progress::Connected(stream, address)) => {
                    let hello = client_hello(&self.options);
                    // A client that has certificates always uses TLS.
                    let omits_tls = false;
                    let handshake =
                        OutboundHandshake::new(stream, &hello, &self.options, omits_tls, now)
                            .inspect_err(|_| self.note_failure(address))?;
                    dial = Dial::Handshake(Box::new(handshake), address);
                }
                Err(fault) => {
                    // A name may have more addresses than one dial tries, so the next dial must
                    // begin with the others.
                    for address in connecting.tried() {
                        self.failed.insert(address);
                    }
                    return Err(fault);
                }
            }
        }
        let Dial::Handshake(mut handshake, address) = dial else {
            return Ok((dial, Duration::MAX));
        };
        let timeout_at = handshake.until;
        // The last argument would receive the id of a member that refuses a hello for another id. A
        // client dials no particular member, so it has no use for that.
        let fault = match handshake.advance(&self.options, &mut None) {
            Ok(Some(_)) => {
                self.dialer.established(id, now);
                return Ok((Dial::Established(handshake, address), Duration::MAX));
            }
            Ok(None) if now < timeout_at => {
                return Ok((Dial::Handshake(handshake, address), timeout_at));
            }
            Ok(None) => io::Error::from(io::ErrorKind::TimedOut).into(),
            Err(fault) => fault,
        };
        self.note_failure(address);
        Err(fault)
    }
}

impl Connection {
    /// Passes all frames that have arrived to the link.
    fn read(&mut self, link: &mut Link) -> io::Result<()> {
        while self.stream.is_readable() {
            match self.reader.fill(&mut self.stream) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => link.note_data_received(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            let invalid_data = |error: &dyn fmt::Display| {
                io::Error::new(io::ErrorKind::InvalidData, error.to_string())
            };
            while let Some(frame) = self.reader.next().map_err(|error| invalid_data(&error))? {
                link.receive(frame).map_err(|error| invalid_data(&error))?;
            }
        }
        Ok(())
    }

    /// Writes the link's frames until none is left or the socket is full.
    fn write(&mut self, link: &mut Link) -> io::Result<()> {
        loop {
            // A batch that is partly written takes no further frames.
            while !self.batch.is_full() && !self.batch.is_begun() {
                let Some(frame) = link.send(FRAME_BYTES) else { break };
                self.batch.push(frame);
            }
            if self.batch.is_empty() || !self.batch.write_to(&mut self.stream)? {
                return Ok(());
            }
            self.batch.clear();
        }
    }
}

/// Returns the first message of a client's handshake. It names neither a cluster nor a member, so
/// it has placeholders for those ids, which the member does not check.
fn client_hello(options: &TcpOptions) -> Hello {
    Hello {
        cluster: ClusterId::from_bytes([0; 16]),
        from: ANY_NODE,
        to: ANY_NODE,
        // This flag applies only to connections between members.
        accepts_frames: false,
        has_secret: options.secret.is_some(),
        has_certificates: options.has_certificates(),
        is_member: false,
    }
}

/// The size up to which queued requests are batched into one frame.
const FRAME_BYTES: usize = 64 << 10;
