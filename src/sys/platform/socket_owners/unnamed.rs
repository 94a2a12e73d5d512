//! The systems that do not name the owner of a TCP socket.

use std::{io, net::SocketAddr};

use super::SocketOwner;

#[derive(Debug)]
pub(crate) enum SocketOwners {}

impl SocketOwners {
    pub(crate) fn open(_listening: SocketAddr) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub(crate) fn of(&self, _local: SocketAddr, _peer: SocketAddr) -> io::Result<SocketOwner> {
        match *self {}
    }
}
