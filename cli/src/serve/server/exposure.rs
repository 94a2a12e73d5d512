//! Finds the ports that the library would refuse to open beyond loopback.
//!
//! The rules belong to the transport and the listener. They are anticipated here so that a refused
//! start leaves the data directory unchanged, and so that `quorate import` reports them while
//! ZooKeeper still runs.

use std::net::SocketAddr;

use super::{ListenAddress, Options, listen::look_up, trust::SECRET_STEPS};

impl Options {
    /// Fails if a port would admit strangers. The error names the options for all such ports.
    pub(crate) fn check_ports(&self) -> Result<(), String> {
        let member = self.unprotected_member_port().map(|port| {
            format!(
                "the member port {} needs a secret or certificates, or anyone who reaches it could \
                 read, change and join the ensemble. {SECRET_STEPS}. If quorate already runs here \
                 without one, roll it out together with `--accept-unproven yes`, and then remove \
                 that",
                port.value
            )
        });
        let client = self
            .anonymous_client_port()
            .map(|port| format!("{} {} {ADMITS_ANYONE}. {ANONYMOUS_STEPS}", port.name, port.value));
        let problems: Vec<_> = member.into_iter().chain(client).collect();
        if problems.is_empty() { Ok(()) } else { Err(problems.join(". Also, ")) }
    }

    fn unprotected_member_port(&self) -> Option<&ListenAddress> {
        if self.has_member_credentials() {
            return None;
        }
        self.peer.as_ref().filter(|port| !is_loopback(port))
    }

    fn anonymous_client_port(&self) -> Option<&ListenAddress> {
        if self.allow_anonymous_clients == Some(true) {
            return None;
        }
        let is_certificate_optional = self.clients_without_certificate == Some(true);
        let secure = if is_certificate_optional { self.secure_client.as_ref() } else { None };
        self.client.iter().chain(secure).find(|port| !is_loopback(port))
    }
}

/// A name that does not resolve yet, such as that of a new pod, does not count as loopback.
fn is_loopback(port: &ListenAddress) -> bool {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    look_up(&port.value).is_ok_and(|found| found.iter().all(is_loopback))
}

/// The hazard of a client port, which follows the port's name in a message.
pub(super) const ADMITS_ANYONE: &str = "does not require the certificates of clients, so anyone \
    who reaches it could read and change znodes, end locks and set ACLs, whatever credentials the \
    servers have";
/// The ways to make such a port acceptable.
pub(crate) const ANONYMOUS_STEPS: &str = "If only trusted clients reach the port, add \
    quorate.allowAnonymousClients=true to zoo.cfg, or pass --allow-anonymous-clients. Otherwise \
    listen on loopback, or replace clientPort by a secureClientPort with ssl.clientAuth=need";
