//! The rule that a port beyond loopback admits anonymous clients only if the options allow it
//! (docs/design/zookeeper.md, "Anonymous clients").

use std::net::SocketAddr;

use crate::zookeeper::{error::ListenerError, options::ListenerOptions};

/// Checks the `plain` addresses, and those of the TLS port in `options`.
pub(super) fn check(plain: &[SocketAddr], options: &ListenerOptions) -> Result<(), ListenerError> {
    if options.allows_anonymous_clients {
        return Ok(());
    }
    // A plaintext port that also accepts TLS still lets the client choose plaintext.
    check_loopback(plain)?;
    #[cfg(feature = "tls-no-provider")]
    if let Some(secure) = options.secure.as_ref().filter(|secure| secure.takes_anybody) {
        check_loopback(&secure.addresses)?;
    }
    Ok(())
}

fn check_loopback(addresses: &[SocketAddr]) -> Result<(), ListenerError> {
    match addresses.iter().find(|address| !address.ip().to_canonical().is_loopback()) {
        Some(&address) => Err(ListenerError::AnonymousClients { address }),
        None => Ok(()),
    }
}
