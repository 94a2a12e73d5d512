//! Connects a server's TCP transport to its supervisor, the sans-IO policy in
//! `quorate::internal::numbered` that decides which members to dial.

use quorate::tcp::{PeerStatus, TcpHandle};

use super::numbered::{Action, Connection};
use crate::console;

/// Returns the state of the connections to other members.
pub(super) fn connections(transport: &TcpHandle) -> Vec<Connection> {
    let convert = |status: PeerStatus| Connection {
        peer: status.peer,
        address: status.address,
        is_established: status.connected,
        // This is the id of the process at the peer's address, if that is another than expected.
        answered_by: status.answered_by,
    };
    transport.status().peers.into_iter().map(convert).collect()
}

/// Carries out `action`, if it concerns the transport.
pub(super) fn carry_out(transport: &TcpHandle, action: &Action) {
    match action {
        Action::Dial(id, address) => {
            if let Err(error) = transport.connect(*id, address) {
                console::log(format_args!("cannot connect to member {id} at {address}: {error}"));
            }
        }
        Action::Disconnect(id) => transport.disconnect(*id),
        // The main loop carries out changes of the membership, and reopens the store.
        Action::Change(_) | Action::Reopen(_) => {}
    }
}
