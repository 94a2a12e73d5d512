//! The socket addresses with which a connection attempt continues after a failure
//! (docs/design/frames.md, "Changing addresses").
//!
//! Within such an attempt, a dial ([`Connecting`]) connects to the first of several addresses that
//! responds.

use std::{mem, net::SocketAddr};

use super::{connecting::Connecting, dialing::DialFault};

/// The last working socket address of a peer, and what is left to try in the current attempt.
#[derive(Debug, Default)]
pub(super) struct Fallback {
    /// The address of the last successful handshake.
    verified: Option<SocketAddr>,
    /// A copy of `verified`, which is cleared once the current attempt has tried that address.
    untried: Option<SocketAddr>,
    /// The address that has connected last.
    connected: Option<SocketAddr>,
    /// The other addresses of the dial that had not failed when `connected` was established.
    others: Vec<SocketAddr>,
    /// The error of the configured address.
    first_fault: Option<DialFault>,
}

impl Fallback {
    /// Starts a connection attempt, and forgets all of the previous one except the verified
    /// address.
    pub(super) fn begin(&mut self) {
        *self = Self { verified: self.verified, untried: self.verified, ..Self::default() };
    }

    /// Rules out the verified address as a fallback if a dial has already tried it.
    pub(super) fn dialed(&mut self, connecting: &Connecting) {
        if connecting.tried().any(|tried| Some(tried) == self.untried) {
            self.untried = None;
        }
    }

    /// Records that a dial has connected to `address`, and that it could still have tried `others`.
    pub(super) fn connected(&mut self, address: Option<SocketAddr>, others: Vec<SocketAddr>) {
        self.connected = address;
        self.others = others;
    }

    /// Records a successful handshake at the address that has connected last, and returns it.
    pub(super) fn succeeded(&mut self) -> Option<SocketAddr> {
        *self = Self { verified: self.connected, ..Self::default() };
        self.verified
    }

    /// Returns the addresses with which the attempt continues after `fault`.
    ///
    /// # Errors
    ///
    /// If there are none, returns the error of the configured address.
    pub(super) fn failed(&mut self, fault: DialFault) -> Result<Vec<SocketAddr>, DialFault> {
        let mut next = mem::take(&mut self.others);
        if next.is_empty() {
            next = self.untried.take().into_iter().collect();
        }
        // The first error is the one to report, because it concerns the address that the user has
        // configured.
        let first = self.first_fault.take().unwrap_or(fault);
        if next.is_empty() {
            return Err(first);
        }
        self.first_fault = Some(first);
        Ok(next)
    }
}
