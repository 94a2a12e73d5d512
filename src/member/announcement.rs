//! The check that an instance listens at the address that it announces.

use std::net::{IpAddr, SocketAddr};

/// Returns a warning if a connection to `announced` cannot reach a listener at `listen`.
///
/// This is no error, because a proxy may stand between the two. A name is not resolved.
pub(super) fn warning(announced: &str, listen: SocketAddr) -> Option<String> {
    let remedy = remedy(announced, listen)?;
    Some(format!(
        "other instances cannot connect to this one, which announces {announced} but listens on \
         {listen}: {remedy}"
    ))
}

/// Returns what to change if a connection to `announced` cannot reach a listener at `listen`.
pub(super) fn remedy(announced: &str, listen: SocketAddr) -> Option<String> {
    let (host, _) = announced.rsplit_once(':')?;
    // An IPv6 address has brackets, and may name its interface after a `%`.
    let without_zone = host.trim_matches(['[', ']']).split('%').next()?;
    let ip = without_zone.parse::<IpAddr>().ok()?.to_canonical();
    let listen_ip = listen.ip().to_canonical();

    // A listener on `[::]` accepts IPv4 too.
    let accepts_both_families = listen_ip.is_ipv6() && listen_ip.is_unspecified();
    let is_other_family = ip.is_ipv6() != listen_ip.is_ipv6() && !accepts_both_families;
    // Only a mismatch between a loopback address and another one is reported. Any other two
    // addresses may differ for a good reason, such as NAT.
    let is_only_one_loopback =
        !listen_ip.is_unspecified() && listen_ip.is_loopback() != ip.is_loopback();
    if ip.is_unspecified() {
        Some("give `advertise` an address of this machine".to_owned())
    } else if is_other_family || is_only_one_loopback {
        let all = if ip.is_ipv6() { "[::]" } else { "0.0.0.0" };
        Some(format!("listen on {all}:{}, unless a proxy forwards the connections", listen.port()))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_kind_of_listener_serves_only_some_kinds_of_address() {
        let listeners = ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[fd00::1]:1", "127.0.0.1:1"];
        // Each row has an announced address, and for each of `listeners` whether there is no
        // warning.
        for (announced, is_served) in [
            ("10.0.0.9:2", [true, true, true, false, false]),
            ("[::ffff:10.0.0.1]:1", [true, true, true, false, false]),
            ("[fd00::1]:1", [false, true, false, true, false]),
            ("fd00::1:7001", [false, true, false, true, false]),
            ("[fe80::1%2]:1", [false, true, false, true, false]),
            ("127.0.0.1:1", [true, true, false, false, true]),
            ("0.0.0.0:1", [false; 5]),
            ("orders-0:1", [true; 5]),
        ] {
            let warnings =
                listeners.map(|listen| super::warning(announced, listen.parse().unwrap()));
            assert_eq!(warnings.map(|warning| warning.is_none()), is_served, "{announced}");
        }
    }
}
