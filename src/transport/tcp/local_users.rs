//! The users of this machine with whom a member without credentials talks (docs/design/frames.md,
//! "Users of the same machine").

use std::io;

use slog::info;
use thiserror::Error;

use super::{listener::Listener, options::TcpOptions};
use crate::sys::{
    net::Stream,
    platform::socket_owners::{SocketOwner, SocketOwners},
};

/// Restricts the connections on loopback to the member's own user and root.
#[derive(Debug)]
pub(super) struct LocalUsers {
    /// `None` if credentials protect the port, or the system does not name users.
    owners: Option<SocketOwners>,
}

/// The reason for which the other end of a connection is not trusted.
#[derive(Debug, Error)]
pub(crate) enum Stranger {
    #[error("a process of user {0}")]
    OtherUser(u32),
    #[error("a process whose user the system does not name")]
    UnknownUser,
    #[error("a process that has closed the connection")]
    Gone,
}

impl LocalUsers {
    pub(super) fn new(listener: &Listener, options: &TcpOptions) -> io::Result<Self> {
        if options.has_credentials() || matches!(listener, Listener::Application(..)) {
            return Ok(Self { owners: None });
        }
        let owners = SocketOwners::open(listener.local_addr()?)?;
        if owners.is_none() {
            info!(
                options.logger,
                "this system does not name the user of a connection, so the \
                member admits all users of the machine: set a secret to keep them out"
            );
        }
        Ok(Self { owners })
    }

    /// Checks the other end of an accepted connection.
    pub(super) fn check(&self, stream: &Stream) -> Result<(), Stranger> {
        let Some(owners) = &self.owners else { return Ok(()) };
        let (own, other) = stream.addresses().map_err(|_| Stranger::Gone)?;
        match owners.of(other, own) {
            Ok(SocketOwner::Trusted) => Ok(()),
            Ok(SocketOwner::Other(user)) => Err(Stranger::OtherUser(user)),
            Ok(SocketOwner::Closed) => Err(Stranger::Gone),
            Ok(SocketOwner::Unknown) | Err(_) => Err(Stranger::UnknownUser),
        }
    }

    /// Checks the other end of a connection that this member has dialed, because any user can
    /// listen at the address of a peer that is down. The peer must have responded, as a socket has
    /// no owner until it is accepted.
    pub(super) fn check_dialed(&self, stream: &Stream) -> Result<(), Stranger> {
        match stream.addresses() {
            // The operator has named another machine, whose users this one does not know.
            Ok((own, other))
                if own.ip() != other.ip() && !other.ip().to_canonical().is_loopback() =>
            {
                Ok(())
            }
            _ => self.check(stream),
        }
    }
}
