//! Loopback ports for servers whose address must be known before they start, or survive a restart.
//!
//! A port that is found by binding port 0 is free for anyone once it is released: the kernel can
//! give it to another test, or to an outgoing connection. These ports are below the ephemeral range
//! instead, and each is returned only once. A process reserves a block of them by binding the
//! block's first port for UDP until it exits, which keeps other test processes out of the block.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    ops::Range,
    process,
    sync::Mutex,
};

use socket2::{Domain, Socket, Type};

/// Returns a TCP or UDP port on `127.0.0.1` that is reserved until the process exits.
pub fn port() -> u16 {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { blocks: Vec::new(), unused: 0..0 });
    let mut reserved = RESERVED.lock().expect("no earlier reservation has failed");
    loop {
        match reserved.unused.next() {
            Some(port) if probe(port).is_ok() => return port,
            Some(_) => {}
            None => reserved.add_block(),
        }
    }
}

/// Returns the address of a reserved [`port`].
pub fn socket_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port()).into()
}

/// Returns the addresses of `N` reserved ports, as `host:port`.
pub fn addresses<const N: usize>() -> [String; N] {
    [(); N].map(|()| socket_address().to_string())
}

/// Connects to `to` from the loopback address `ip`. macOS has only `127.0.0.1`.
pub fn connect_from(ip: [u8; 4], to: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("descriptors are left");
    socket.bind(&SocketAddr::from((ip, 0)).into()).expect("the machine has the address");
    socket.connect(&to.into()).expect("a server listens");
    socket.into()
}

/// The blocks of ports that this process has reserved.
struct Reserved {
    /// A socket on the first port of each block, which keeps the reservation.
    blocks: Vec<UdpSocket>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

impl Reserved {
    fn add_block(&mut self) {
        // Consecutive processes start at different blocks, and so avoid lingering connections.
        let start = (process::id() % u32::from(BLOCKS)) as u16;
        for offset in 0..BLOCKS {
            let first = FIRST_PORT + (start + offset) % BLOCKS * BLOCK_PORTS;
            if let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.blocks.push(socket);
                self.unused = first + 1..first + BLOCK_PORTS;
                return;
            }
        }
        panic!("all {BLOCKS} blocks of ports from {FIRST_PORT} are in use");
    }
}

/// Fails if an unrelated program listens on `port`.
///
/// The probe itself does not listen. A child process that another thread is spawning can inherit
/// the socket, and a listening one would block the port.
fn probe(port: u16) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // On Unix, this option lets the probe pass although connections of an earlier test linger in
    // `TIME_WAIT`. On Windows, it would also allow a port that has a listener.
    socket.set_reuse_address(cfg!(unix))?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
}

/// The first port of the first block. The last block ends at 29,400, below the ephemeral ports,
/// which by default start at 32768 on Linux, and at 49152 on macOS and Windows.
const FIRST_PORT: u16 = 23_000;
const BLOCKS: u16 = 200;
const BLOCK_PORTS: u16 = 32;
