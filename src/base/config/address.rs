//! The form of a member's address.

use std::net::Ipv6Addr;

/// Returns whether `text` has the form `host:port`. A host with colons must be an IPv6 address,
/// because in any other host a colon means that the text has a second port.
///
/// `http::uri::Authority` would accept `1=a:1` and `a,b:1`, and refuse `fe80::1%eth0:1`.
pub(crate) fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    // An IPv6 address may end in a zone, as in `fe80::1%eth0`.
    let (ip, zone) = bare.split_once('%').unwrap_or((bare, ""));
    let is_name = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    let is_v6 = ip.parse::<Ipv6Addr>().is_ok() && is_name(zone);
    port.parse::<u16>().is_ok() && !host.is_empty() && (is_name(host) || is_v6)
}

/// Normalizes an address for comparison. Host names are case-insensitive.
pub(crate) fn normalize(address: &impl ToString) -> String {
    address.to_string().trim().to_lowercase()
}

/// Returns the host of an address whose port is 0.
pub(crate) fn host_if_port_0(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    if port.parse() == Ok(0_u16) { Some(host) } else { None }
}
