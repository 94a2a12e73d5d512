//! The socket address at which a peer was last reached, for when its name is stale or unresolvable.
//!
//! Each connection attempt tries the peer's configured address first. If that fails, whether in the
//! lookup, while connecting or in the handshake, the same attempt tries the fallback address. The
//! handshake verifies the peer's id, so an address that another process has taken over is harmless.

use std::{mem, net::SocketAddr};

use super::dialing::DialFault;

/// The last working socket address of a peer, and its use in the current connection attempt.
#[derive(Debug, Default)]
pub(super) struct Fallback {
    /// The address of the last successful handshake.
    verified: Option<SocketAddr>,
    /// The address that was dialed last.
    dialed: Option<SocketAddr>,
    attempt: Attempt,
}

#[derive(Debug, Default)]
enum Attempt {
    /// There is no fallback address left to try.
    #[default]
    Exhausted,
    Untried(SocketAddr),
    /// The fallback address is being tried, after the configured address failed with this error.
    Trying(DialFault),
}

impl Fallback {
    /// Starts a connection attempt.
    pub(super) fn begin(&mut self) {
        self.attempt = self.verified.map_or(Attempt::Exhausted, Attempt::Untried);
    }

    /// Records that the attempt dials `address`.
    pub(super) fn dialing(&mut self, address: SocketAddr) {
        self.dialed = Some(address);
        if matches!(self.attempt, Attempt::Untried(untried) if untried == address) {
            self.attempt = Attempt::Exhausted;
        }
    }

    /// Records a successful handshake at the address that was dialed last, and returns it.
    pub(super) fn succeeded(&mut self) -> Option<SocketAddr> {
        self.attempt = Attempt::Exhausted;
        self.verified = self.dialed;
        self.verified
    }

    /// Returns the address with which the attempt continues after `fault`.
    ///
    /// # Errors
    ///
    /// If there is none, returns the error of the configured address.
    pub(super) fn failed(&mut self, fault: DialFault) -> Result<SocketAddr, DialFault> {
        match mem::take(&mut self.attempt) {
            Attempt::Exhausted => Err(fault),
            Attempt::Untried(address) => {
                self.attempt = Attempt::Trying(fault);
                Ok(address)
            }
            Attempt::Trying(first) => Err(first),
        }
    }
}
