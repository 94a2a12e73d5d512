//! A socket that accepts connections.

use std::{
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
};

use mio::net::TcpListener;

use crate::sys::platform::{self, Creator};

/// A non-blocking listener whose port is free after its drop.
///
/// Closing the socket would not be enough. While another thread starts a program, the new process
/// has copies of all descriptors, and each copy keeps listening.
#[derive(Debug)]
pub(crate) struct ListeningSocket {
    socket: TcpListener,
    creator: Creator,
}

impl ListeningSocket {
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { socket: platform::net::bind(address)?, creator: Creator::current() })
    }
}

impl Deref for ListeningSocket {
    type Target = TcpListener;

    fn deref(&self) -> &TcpListener {
        &self.socket
    }
}

impl DerefMut for ListeningSocket {
    fn deref_mut(&mut self) -> &mut TcpListener {
        &mut self.socket
    }
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        if !self.creator.is_forked() {
            platform::net::stop_listening(&self.socket);
        }
    }
}
