//! Binds an address that may become available only after startup. The DNS name of a new pod does
//! not resolve immediately, and may still point to the previous pod.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use super::console;

/// Resolves and binds `address`. `option` is the name of its setting, for messages. Retries while
/// the name does not resolve, or resolves to another machine.
///
/// # Errors
///
/// Fails if the address cannot be bound for another reason, or if `stop` is set.
pub(crate) fn listen<T>(
    (option, address): (&str, &str),
    stop: &AtomicBool,
    look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>>,
    bind: impl Fn(&[SocketAddr]) -> io::Result<T>,
) -> Result<T, String> {
    // Only a name can come to mean this machine later. A wrong IP address fails at once.
    let is_name = address.parse::<SocketAddr>().is_err();
    let mut last_message = String::new();
    while !stop.load(Ordering::Acquire) {
        let error = match look_up(address) {
            Ok(found) => match bind(&found) {
                Err(error) if is_name && error.kind() == io::ErrorKind::AddrNotAvailable => error,
                result => return result.map_err(|error| format!("{option} {address}: {error}")),
            },
            Err(error) => error,
        };
        let message = format!("{option} {address} is not available yet, retrying: {error}");
        if message != last_message {
            console::log(&message);
            last_message = message;
        }
        thread::park_timeout(RETRY_DELAY);
    }
    Err(format!("stopped before {option} {address} became available"))
}

/// Resolves `address` to all of its socket addresses. The host `*` stands for the wildcard
/// addresses of IPv6 and IPv4.
pub(crate) fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some(Ok(port)) = address.strip_prefix("*:").map(str::parse::<u16>) {
        return Ok(vec![
            (Ipv6Addr::UNSPECIFIED, port).into(),
            (Ipv4Addr::UNSPECIFIED, port).into(),
        ]);
    }
    Ok(address.to_socket_addrs()?.collect())
}

const RETRY_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The name of a new pod does not resolve at once, and may first resolve to its predecessor.
    #[test]
    fn a_server_waits_for_its_own_name() {
        let (asked, here) = (Cell::new(0), SocketAddr::from(([127, 0, 0, 1], 7001)));
        // The first lookup fails, the second gives the old pod's address, and the third this one's.
        let look_up = |_: &str| match asked.replace(asked.get() + 1) {
            0 => Err(io::Error::other("it is not known")),
            1 => Ok(vec![SocketAddr::from(([192, 0, 2, 1], 7001))]),
            _ => Ok(vec![here]),
        };
        let bind = |found: &[SocketAddr]| match found {
            [found] if *found == here => Ok(*found),
            _ => Err(io::ErrorKind::AddrNotAvailable.into()),
        };
        let stop = AtomicBool::new(false);
        let bound = listen(("--peer", "pod-1:7001"), &stop, look_up, bind);
        assert_eq!((bound, asked.get()), (Ok(here), 3));

        // Errors that waiting cannot fix are reported at once: a port that is in use, and a literal
        // address of another machine.
        let taken = |_: &[_]| Err::<(), _>(io::ErrorKind::AddrInUse.into());
        let refused = listen(("--peer", "pod-1:7001"), &stop, look_up, taken);
        assert!(refused.is_err_and(|it| it.starts_with("--peer pod-1:7001: ")));
        let away = |_: &[_]| Err::<(), _>(io::ErrorKind::AddrNotAvailable.into());
        let refused = listen(("--peer", "192.0.2.1:1"), &stop, super::look_up, away);
        assert!(refused.is_err_and(|it| it.starts_with("--peer 192.0.2.1:1: ")));
        // A server that has been told to stop fails, although its address could be bound.
        let stop = AtomicBool::new(true);
        assert!(listen(("--peer", "pod-1:7001"), &stop, look_up, bind).is_err());
    }
}
