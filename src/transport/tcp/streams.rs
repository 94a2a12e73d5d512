//! Connections over byte streams that the application accepts and dials.
//!
//! Each connection is a pair of local sockets. The transport serves one of them (`own`) like a TCP
//! socket. The application gets the other (`theirs`), and copies bytes between that socket and its
//! own stream.

use std::{
    collections::VecDeque,
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    base::collections::CollectOrdered,
    sys::net::{DescriptorBudget, ServiceWaker, Stream},
};

/// The application's end of a connection over [`Streams`]: a `std::os::unix::net::UnixStream` on
/// Unix, and a `std::net::TcpStream` on the loopback interface on Windows.
pub type LocalSocket = crate::sys::platform::net::PairedSocket;

/// A source of connections that replaces TCP sockets, such as HTTP upgrades, a tunnel or an overlay
/// network.
///
/// Pass it to [`Builder::streams`](crate::member::Builder::streams) or
/// [`Connect::streams`](super::Connect::streams). For each connection, the application gets a
/// [`LocalSocket`]. It copies bytes in both directions between that socket and its own stream, and
/// closes both when either ends. Discovery, reconnection, secrets and TLS work as they do over TCP.
/// A member on streams needs a secret or certificates.
///
/// On a member, use your own port in `listen` and `founders`, and pass each incoming connection to
/// [`accept`](Self::accept). If the addresses are not IP addresses, or you pass no `peer` to
/// `accept`, set [`advertise`](crate::member::Builder::advertise) on each instance.
///
/// The sockets are in blocking mode; call `set_nonblocking` before passing one to an async runtime.
/// `examples/embedding` has a complete service on axum.
///
/// ```
/// use std::{io, net::{Shutdown, TcpStream}, thread};
/// use quorate::{Client, tcp::{LocalSocket, Streams}};
///
/// fn forward(stream: TcpStream, socket: LocalSocket) {
///     thread::scope(|scope| {
///         scope.spawn(|| {
///             let _ = io::copy(&mut &socket, &mut &stream);
///             stream.shutdown(Shutdown::Both)
///         });
///         let _ = io::copy(&mut &stream, &mut &socket);
///         let _ = socket.shutdown(Shutdown::Both);
///     });
/// }
///
/// let streams = Streams::new(|address, socket| {
///     thread::spawn(move || TcpStream::connect(address).map(|stream| forward(stream, socket)));
/// });
/// let connect = Client::connect(["orders-0:7001"]).streams(streams);
/// ```
#[derive(Clone)]
#[doc(alias("upgrade", "tunnel", "dialer", "connector"))]
pub struct Streams {
    /// The application's function that opens an outgoing connection.
    dial: Arc<Dial>,
    /// The incoming connections, or `None` unless a running transport has claimed them.
    backlog: Arc<Mutex<Option<AcceptBacklog>>>,
    /// Whether only this process can connect, so that no secret is needed.
    pub(super) is_in_process: bool,
}

type Dial = dyn Fn(String, LocalSocket) + Send + Sync;

/// The accepted connections that the transport has not taken yet.
#[derive(Debug)]
struct AcceptBacklog {
    connections: VecDeque<(Stream, SocketAddr)>,
    /// `None` until the transport runs on an event loop.
    waker: Option<ServiceWaker>,
}

/// The transport's exclusive claim to the connections that the application accepts.
#[derive(Debug)]
pub(super) struct Acceptor(Streams);

impl Streams {
    /// Creates a source of connections that opens outgoing ones with `dial`.
    ///
    /// `dial` receives the address of a member (`host:port`, not resolved) and the socket to
    /// forward. It runs on a thread of the library and **must not block**, so it starts a task or a
    /// thread. With tokio, spawn through a `Handle`. Give the attempt a timeout of about 2 s, the
    /// default of `TcpOptions::connect_timeout`, because the library allows that long for dialing.
    /// Drop the socket if the attempt fails; the library retries with backoff.
    ///
    /// A founder also dials its own address, to verify that the address leads to itself. `dial`
    /// must support that too.
    pub fn new(dial: impl Fn(String, LocalSocket) + Send + Sync + 'static) -> Self {
        Self { dial: Arc::new(dial), backlog: Arc::default(), is_in_process: false }
    }

    /// Passes an incoming connection to the member, and returns the socket to forward.
    ///
    /// `peer` is the remote address, if it is known. It appears in logs, is the client's identity
    /// for `ip` ACLs, and lets a member that listens on all interfaces learn its own address.
    ///
    /// # Errors
    ///
    /// Fails if no running member uses these streams, if 1,024 connections are already waiting for
    /// it, or if the process is short of file descriptors. Close the connection in that case.
    pub fn accept(&self, peer: impl Into<Option<SocketAddr>>) -> io::Result<LocalSocket> {
        let peer = peer.into().unwrap_or(UNKNOWN_ADDRESS);
        let (own, theirs) = Stream::pair()?;
        enqueue(&self.backlog, own, peer)?;
        Ok(theirs)
    }

    /// Returns one source of connections for each of the members at `addresses`, which all run in
    /// this process. A dial passes the far end of the socket pair straight to the other member, so
    /// no bytes have to be copied.
    pub(crate) fn in_process(addresses: &[String]) -> Vec<Self> {
        let backlogs: Vec<Arc<Mutex<_>>> = addresses.iter().map(|_| Arc::default()).collect();
        let routes = addresses.iter().cloned().zip(backlogs.clone()).collect_small_map();
        let dial: Arc<Dial> = Arc::new(move |address, socket| {
            if let Some((backlog, stream)) = routes.get(&address).zip(Stream::paired(socket).ok()) {
                // The dialer sees a failure as a closed connection.
                let _ = enqueue(backlog, stream, UNKNOWN_ADDRESS);
            }
        });
        let source = |backlog| Self { dial: Arc::clone(&dial), backlog, is_in_process: true };
        backlogs.into_iter().map(source).collect()
    }

    /// Asks the application for a connection to `address`.
    pub(super) fn dial(&self, address: &str) -> io::Result<Stream> {
        let (own, theirs) = Stream::pair()?;
        // A panic would otherwise end all connections of the member.
        match catch_unwind(AssertUnwindSafe(|| (self.dial)(address.to_owned(), theirs))) {
            Ok(()) => Ok(own),
            Err(_) => Err(io::Error::other("the function passed to `Streams::new` panicked")),
        }
    }

    /// Claims the incoming connections, or returns `None` if another transport has them.
    pub(super) fn acceptor(&self) -> Option<Acceptor> {
        let mut backlog = self.backlog.lock();
        if backlog.is_some() {
            return None;
        }
        *backlog = Some(AcceptBacklog { connections: VecDeque::new(), waker: None });
        Some(Acceptor(self.clone()))
    }
}

impl Acceptor {
    pub(super) fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let next =
            self.0.backlog.lock().as_mut().and_then(|backlog| backlog.connections.pop_front());
        next.ok_or_else(|| io::ErrorKind::WouldBlock.into())
    }

    pub(super) fn is_ready(&self) -> bool {
        self.0.backlog.lock().as_ref().is_some_and(|backlog| !backlog.connections.is_empty())
    }

    pub(super) fn set_waker(&self, waker: &ServiceWaker) {
        if let Some(backlog) = self.0.backlog.lock().as_mut() {
            backlog.waker = Some(waker.clone());
        }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        *self.0.backlog.lock() = None;
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streams").finish_non_exhaustive()
    }
}

/// Adds an incoming connection to `backlog`, and wakes the transport.
fn enqueue(
    backlog: &Mutex<Option<AcceptBacklog>>,
    stream: Stream,
    peer: SocketAddr,
) -> io::Result<()> {
    let mut backlog = backlog.lock();
    let Some(AcceptBacklog { connections, waker }) = backlog.as_mut() else {
        let message = "no running member uses these streams";
        return Err(io::Error::new(io::ErrorKind::NotConnected, message));
    };
    if connections.len() >= BACKLOG_MAX {
        let message = format!("{BACKLOG_MAX} connections are already waiting for the member");
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, message));
    }
    // The last file descriptors are kept for the store and the members. One connection may always
    // wait, because it could be a member's.
    if !connections.is_empty() && DescriptorBudget::current().is_reserved(&stream) {
        let message = "the process is close to its limit of open files";
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, message));
    }
    connections.push_back((stream, peer));
    if let Some(waker) = waker {
        waker.wake();
    }
    Ok(())
}

/// The stand-in for an address that the application has not given.
pub(super) const UNKNOWN_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The number of connections that may wait for the transport, like the backlog of a listening
/// socket.
const BACKLOG_MAX: usize = 1_024;
