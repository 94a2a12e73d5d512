//! All connections of one member, and its turns on a loop.
//!
//! Whoever sends writes to the socket himself; the loop writes only what a socket did not take, and
//! reads. So a frame leaves, and one that has arrived is delivered, without a switch of threads.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use mio::{event::Event, net::TcpListener};
use parking_lot::Mutex;

use super::{
    TcpError,
    clients::Clients,
    handshakes::{Handshakes, LISTENER},
    inbound::Inbound,
    options::TcpOptions,
    outbound::Peer,
    reception::{ANYBODY, Reception},
    status::{InboundStatus, TcpStatus},
};
use crate::{
    client::Clock,
    driver::{Inbox, SystemClock},
    id::{ClusterId, NodeId},
    net::{After, LoopHandle, Place, Service},
    node::Message,
};

/// Who this member is, and where its sockets are.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) id: NodeId,
    /// The same, as the log shows it.
    logged_id: Arc<AtomicU64>,
    pub(super) cluster: ClusterId,
    pub(super) options: TcpOptions,
    /// Takes what arrives.
    pub(super) inbox: Inbox,
    pub(super) clock: Clock,
    #[cfg_attr(not(feature = "tls-no-provider"), expect(dead_code, reason = "certificates end"))]
    wall_clock: SystemClock,
    pub(super) place: Place,
    /// Who answers those that do not know who is here.
    pub(super) reception: Option<Arc<Reception>>,
}

#[derive(Debug)]
pub(super) struct Network {
    home: Home,
    local_addr: SocketAddr,
    peers: BTreeMap<NodeId, Peer>,
    /// Questions that are under way, by address.
    questions: BTreeMap<String, Peer>,
    /// `None` once it is closed.
    inbound: Option<Inbound>,
    clients: Clients,
    /// How often it has moved to another loop.
    moves: u64,
    #[cfg(feature = "tls-no-provider")]
    renewal: Option<crate::tls::Renewal>,
}

impl Network {
    pub(super) fn new(
        (id, cluster): (NodeId, ClusterId),
        mut listener: TcpListener,
        inbox: Inbox,
        mut options: TcpOptions,
        place: Place,
    ) -> io::Result<Self> {
        let local_addr = listener.local_addr()?;
        let logged_id = Arc::new(AtomicU64::new(id.as_u64()));
        let shown = Arc::clone(&logged_id);
        let member = slog::FnValue(move |_: &slog::Record<'_>| shown.load(Ordering::Relaxed));
        options.logger = options.logger.new(slog::o!("member" => member));
        options.warn(local_addr);
        place.register(&mut listener, LISTENER, mio::Interest::READABLE)?;
        let handshakes = Handshakes::new(listener, &options)?;
        let wall_clock = SystemClock::start();
        let clock = wall_clock.handle();
        let home = Home {
            id,
            logged_id,
            cluster,
            options,
            inbox,
            clock,
            wall_clock,
            place,
            reception: None,
        };
        #[cfg(feature = "tls-no-provider")]
        let renewal = home.options.certificates.as_ref().map(|it| {
            crate::tls::Renewal::new(it.certificates().clone(), home.options.logger.clone())
        });
        Ok(Self {
            #[cfg(feature = "tls-no-provider")]
            renewal,
            home,
            local_addr,
            peers: BTreeMap::new(),
            questions: BTreeMap::new(),
            inbound: Some(Inbound::new(handshakes)),
            clients: Clients::default(),
            moves: 0,
        })
    }

    pub(super) fn home(&self) -> &Home {
        &self.home
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Dials a peer from now on, or dials it elsewhere.
    pub(super) fn connect(&mut self, id: NodeId, address: String) -> Result<(), TcpError> {
        if self.inbound.is_none() {
            return Err(TcpError::Closed);
        }
        if id == self.home.id {
            return Err(TcpError::Itself { id });
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.redirect(address, &self.home, self.home.clock.now());
        } else {
            let max = self.home.options.peers_max;
            let is_free = |number: &usize| self.peers.values().all(|it| it.number() != *number);
            let number = (1..=max).find(is_free).ok_or(TcpError::TooManyPeers { max })?;
            self.peers.insert(id, Peer::new(id, address, number));
        }
        self.home.place.bell().ring();
        Ok(())
    }

    /// Like `connect`, but keeps a working connection to the peer.
    pub(super) fn relocate(&mut self, id: NodeId, address: String) -> Result<(), TcpError> {
        let Some(peer) = self.peers.get_mut(&id) else {
            return self.connect(id, address);
        };
        peer.relocate(address, &self.home, self.home.clock.now());
        self.home.place.bell().ring();
        Ok(())
    }

    /// This member has another id from now on; nobody has known it yet.
    pub(super) fn set_id(&mut self, id: NodeId) {
        self.home.id = id;
        self.home.logged_id.store(id.as_u64(), Ordering::Relaxed);
        self.peers.clear();
    }

    /// Takes questions, and answers to its own, from now on.
    pub(super) fn receive(&mut self, reception: Arc<Reception>) {
        self.home.reception = Some(reception);
    }

    /// Asks whoever answers at an address; the reception hears what became of it.
    pub(super) fn ask(&mut self, address: String, question: Bytes) {
        let first = self.home.options.peers_max + 1;
        let is_free = |number: &usize| self.questions.values().all(|it| it.number() != *number);
        let number = (first..first + QUESTIONS_MAX).find(is_free);
        let Some(number) = number.filter(|_| !self.questions.contains_key(&address)) else {
            return;
        };
        let mut asked = Peer::new(ANYBODY, address.clone(), number);
        asked.offer(question, &self.home.options);
        self.questions.insert(address, asked);
        self.home.place.bell().ring();
    }

    /// Goes on with the questions; returns when that is to happen again though there is no news.
    fn ask_on(&mut self, now: Duration) -> Duration {
        let mut next = Duration::MAX;
        let mut ended = Vec::new();
        for (address, asked) in &mut self.questions {
            next = next.min(asked.turn(&self.home, now));
            ended.extend(asked.take_answer(&self.home, now).map(|it| (address.clone(), it)));
        }
        for (address, answer) in ended {
            self.questions.remove(&address);
            if let Some(reception) = &self.home.reception {
                (reception.hear)(&address, answer);
            }
        }
        next
    }

    /// Forgets a peer.
    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    pub(super) fn send(&mut self, message: Message) {
        match (self.peers.get_mut(&message.to), &mut self.inbound) {
            (Some(peer), _) => peer.offer(message.bytes, &self.home.options),
            (None, Some(inbound)) => inbound.answer(message.to, message.bytes),
            (None, None) => {}
        }
    }

    /// Writes what the sockets take.
    pub(super) fn flush(&mut self) {
        let mut all_stand = true;
        for peer in self.peers.values_mut() {
            all_stand &= peer.flush(&self.home);
        }
        if !all_stand {
            // The loop does not know yet when to dial again.
            self.home.place.bell().ring();
        }
    }

    pub(super) fn status(&self) -> TcpStatus {
        TcpStatus {
            peers: self.peers.values().map(|peer| peer.status().clone()).collect(),
            inbound: InboundStatus {
                clients: self.clients.len(),
                ..self.inbound.as_ref().map(Inbound::status).unwrap_or_default()
            },
            #[cfg(feature = "tls-no-provider")]
            certificate_ends: {
                let certificates = self.home.options.certificates.as_ref();
                certificates.and_then(|it| it.certificates().ends_at())
            },
        }
    }

    /// Closes all sockets at once.
    pub(super) fn close(&mut self) {
        self.peers.clear();
        self.questions.clear();
        self.inbound = None;
        self.clients = Clients::default();
        self.home.place.bell().ring();
    }

    fn turn(&mut self) -> After {
        let Some(inbound) = &mut self.inbound else {
            return After::Over;
        };
        let now = self.home.clock.now();
        let turn = inbound.turn(&self.home, self.clients.len(), now);
        for newcomer in inbound.take_clients() {
            self.clients.admit(newcomer, &self.home, now);
        }
        let addresses = || self.peers.values().map(|it| it.status().address.clone()).collect();
        let (more, look_at) = self.clients.turn(&self.home, addresses, now);
        let peers = self.peers.values_mut().map(|peer| peer.turn(&self.home, now));
        let next = peers.fold(turn.next.min(look_at), Duration::min).min(self.ask_on(now));
        #[cfg(feature = "tls-no-provider")]
        let next = self.renewal.iter_mut().fold(next, |next, renewal| {
            next.min(renewal.tick(now, self.home.wall_clock.now(), self.home.place.bell()))
        });
        if turn.more || more { After::Again } else { After::Within(next.saturating_sub(now)) }
    }

    fn notice(&mut self, number: usize, event: &Event) {
        if self.clients.notice(number, event) {
            return;
        }
        let dialed = self.peers.values_mut().chain(self.questions.values_mut());
        match { dialed }.find(|peer| peer.number() == number) {
            Some(peer) => peer.notice(event),
            None => self.inbound.iter_mut().for_each(|it| it.notice(number, event)),
        }
    }

    fn move_to(&mut self, place: Place) -> io::Result<()> {
        for peer in self.peers.values_mut().chain(self.questions.values_mut()) {
            peer.move_to(&self.home, &place)?;
        }
        if let Some(inbound) = &mut self.inbound {
            inbound.move_to(&self.home, &place)?;
        }
        self.clients.move_to(&self.home, &place)?;
        let before = std::mem::replace(&mut self.home.place, place);
        self.moves += 1;
        before.bell().ring();
        Ok(())
    }
}

/// Questions that are under way at a time.
const QUESTIONS_MAX: usize = 64;

/// The network on the loop that serves it at present.
#[derive(Debug)]
pub(super) struct Served {
    network: Arc<Mutex<Network>>,
    moves: u64,
}

impl Served {
    pub(super) fn new(network: &Arc<Mutex<Network>>) -> Self {
        Self { network: Arc::clone(network), moves: network.lock().moves }
    }

    /// Puts the network on another loop; the last one lets go of it.
    pub(super) fn move_to(network: &Arc<Mutex<Network>>, to: &LoopHandle) -> io::Result<()> {
        let made = to.seat(|place| {
            network.lock().move_to(place)?;
            Ok(Box::new(Self::new(network)))
        });
        made.map(drop)
    }
}

impl Service for Served {
    fn notice(&mut self, number: usize, event: &Event) {
        let mut network = self.network.lock();
        if network.moves == self.moves {
            network.notice(number, event);
        }
    }

    fn turn(&mut self) -> After {
        let mut network = self.network.lock();
        if network.moves == self.moves { network.turn() } else { After::Over }
    }
}
