//! The value of a `server.N` key.

use std::net::IpAddr;

use super::keys::port;

/// A parsed `HOST:PORT:PORT[:ROLE][;[HOST:]PORT[;[HOST:]PORT]]`.
///
/// The ports are those for peers, for ZooKeeper's elections, for clients and for TLS clients. The
/// role is `participant`, which votes, or `observer`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServerLine {
    /// The key of the line, such as `server.1`, for messages.
    pub(super) key: String,
    /// An IPv6 address has no brackets.
    pub(super) host: String,
    pub(super) peer_port: u16,
    pub(super) is_observer: bool,
    /// Whether the line has further addresses after `|`. Only the first address is used.
    pub(super) has_more_addresses: bool,
    pub(super) client: Option<ClientPort>,
    pub(super) secure_client: Option<ClientPort>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ClientPort {
    /// `None` for all addresses.
    pub(super) host: Option<String>,
    pub(super) port: u16,
}

impl ServerLine {
    pub(super) fn parse(key: &str, value: &str) -> Result<Self, String> {
        let form = || {
            format!("{key} must have the form HOST:PORT:PORT[:ROLE][;[HOST:]PORT], not `{value}`")
        };
        let mut sections = value.split(';').map(str::trim);
        let addresses = sections.next().unwrap_or_default();
        let mut first = None;
        let mut is_observer = false;
        for address in addresses.split('|').map(str::trim) {
            let (rest, last) = address.rsplit_once(':').ok_or_else(form)?;
            let role = last.to_ascii_lowercase();
            is_observer |= role == "observer";
            let ports = if role == "observer" || role == "participant" { rest } else { address };
            let (rest, election_port) = ports.rsplit_once(':').ok_or_else(form)?;
            let (host, peer_port) = rest.rsplit_once(':').ok_or_else(form)?;
            // quorate holds elections on the peer port, so this one is only checked.
            election_port.parse::<u16>().map_err(|_| form())?;
            first.get_or_insert((host_of(host).ok_or_else(form)?, port(key, peer_port)?));
        }
        let (host, peer_port) = first.ok_or_else(form)?;
        let mut next_port = || -> Result<_, String> {
            let Some(section) = sections.next().filter(|section| !section.is_empty()) else {
                return Ok(None);
            };
            let (host, number) = section.rsplit_once(':').unwrap_or(("0.0.0.0", section));
            let host = Some(host_of(host).ok_or_else(form)?).filter(|host| !is_wildcard(host));
            Ok(Some(ClientPort { host, port: port(key, number)? }))
        };
        let client = next_port()?;
        let secure_client = next_port()?;
        if sections.any(|section| !section.is_empty()) {
            return Err(form());
        }
        Ok(Self {
            key: key.to_owned(),
            host,
            peer_port,
            is_observer,
            has_more_addresses: addresses.contains('|'),
            client,
            secure_client,
        })
    }

    pub(super) fn peer_address(&self) -> String {
        join(&self.host, self.peer_port)
    }

    /// Returns the address at which clients on other machines find the server.
    pub(super) fn client_address(&self) -> Option<String> {
        let client = self.client.as_ref()?;
        Some(join(client.host.as_ref().unwrap_or(&self.host), client.port))
    }
}

/// Validates a host name or IP address, and removes the brackets around the latter.
pub(super) fn host_of(text: &str) -> Option<String> {
    let host = without_brackets(text);
    let is_name = host.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    // An IPv6 address may have a zone after `%`.
    let is_address = host.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    (!host.is_empty() && (is_name || is_address)).then(|| host.to_owned())
}

pub(super) fn is_wildcard(host: &str) -> bool {
    without_brackets(host).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Returns `HOST:PORT`, with an IPv6 address in brackets.
pub(super) fn join(host: &str, port: u16) -> String {
    match without_brackets(host) {
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}
