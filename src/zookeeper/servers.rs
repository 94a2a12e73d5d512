//! The format of `/zookeeper/config`: one line per member, followed by a version.
//!
//! The znode names each member by its id, from which the servers learn whom to dial. ZooKeeper's
//! clients get the numbers instead, because some read each into 32 bits.

use std::{collections::BTreeMap, fmt::Write as _, net::SocketAddr, num::NonZeroU64};

use bytes::Bytes;

use crate::{
    base::{
        id::{NodeId, Zxid},
        op::Stat,
        path::Path,
    },
    core::node::MemberEntry,
    zookeeper::{options::ServerAddress, system_znodes::CONFIG},
};

/// One member's line: `server.N=HOST:PORT:ELECTION_PORT[:ROLE][;[HOST:]PORT]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Server {
    pub(super) id: NodeId,
    pub(super) votes: bool,
    pub(super) address: ServerAddress,
}

/// The mapping from member ids to the numbers that ZooKeeper's clients see. It holds the modulus,
/// or `None` if servers never take new ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Numbering(pub(super) Option<NonZeroU64>);

impl Numbering {
    /// Returns the `myid` of the server that has this member id. It may be 0.
    pub(super) fn number(self, id: NodeId) -> u64 {
        self.0.map_or(id.as_u64(), |modulus| id.as_u64() % modulus)
    }

    /// Returns the configuration with the number of each server in place of its member id.
    pub(super) fn config(self, stored: &str) -> String {
        let mut servers = BTreeMap::new();
        let mut other_lines = Vec::new();
        for line in stored.split('\n') {
            let (Some(server), Some((_, address))) = (Server::parse(line), line.split_once('='))
            else {
                other_lines.push(line);
                continue;
            };
            // A server that is being replaced has two members, of which only one votes. Show the
            // line of that voter.
            let number = self.number(server.id);
            if server.votes || !servers.contains_key(&number) {
                servers.insert(number, address);
            }
        }
        let mut out = String::new();
        for (number, address) in servers {
            let _ = writeln!(out, "server.{number}={address}");
        }
        out + &other_lines.join("\n")
    }

    /// Returns the data and the stat of any znode as clients see them.
    pub(super) fn znode(self, path: &Path, data: Bytes, stat: Stat) -> (Bytes, Stat) {
        if path.as_str() == CONFIG { self.config_znode(data, stat) } else { (data, stat) }
    }

    /// Returns the data and the stat of `/zookeeper/config` as clients see them.
    pub(super) fn config_znode(self, data: Bytes, mut stat: Stat) -> (Bytes, Stat) {
        // Without a modulus, ids and numbers are the same.
        let (Some(_), Ok(stored)) = (self.0, std::str::from_utf8(&data)) else {
            return (data, stat);
        };
        let shown = self.config(stored);
        stat.data_length = shown.len() as u64;
        (shown.into(), stat)
    }
}

impl Server {
    pub(super) fn parse(line: &str) -> Option<Self> {
        Self::parse_unprefixed(line.strip_prefix("server.")?)
    }

    /// Parses a line that starts with the number.
    pub(super) fn parse_unprefixed(line: &str) -> Option<Self> {
        let (id, address_text) = line.split_once('=')?;
        let id = NodeId::new(id.trim().parse().ok()?)?;
        let (member_part, client) = match address_text.trim().split_once(';') {
            Some((member_part, client)) => (member_part, Some(parse_client_address(client)?)),
            None => (address_text.trim(), None),
        };
        // The role is optional, and the default is a voter.
        let (before, last) = member_part.rsplit_once(':')?;
        let (ports, votes) = match last.to_ascii_lowercase().as_str() {
            "participant" => (before, true),
            "observer" => (before, false),
            _ => (member_part, true),
        };
        let (peer, election) = ports.rsplit_once(':')?;
        let address =
            ServerAddress { peer: parse_address(peer)?, election: port(election)?, client };
        Some(Self { id, votes, address })
    }
}

impl ServerAddress {
    pub(super) fn peer_port(&self) -> Option<&str> {
        self.peer.rsplit_once(':').map(|(_, port)| port)
    }

    /// Returns the socket addresses of this entry that no other member may use. As in ZooKeeper,
    /// servers on different hosts may all serve clients at a wildcard or loopback address.
    pub(super) fn exclusive_addresses(&self) -> impl Iterator<Item = String> + '_ {
        let host = self.peer.rsplit_once(':').map_or("", |(host, _)| host);
        let election = (self.election != 0).then(|| format!("{host}:{}", self.election));
        let for_members =
            if self.is_wildcard() { [None, None] } else { [Some(self.peer.clone()), election] };
        let client = self.client.clone().filter(|client| !is_on_every_host(client));
        for_members.into_iter().flatten().chain(client)
    }

    /// Returns whether the host is `0.0.0.0` or `[::]`, at which no other machine finds the member.
    fn is_wildcard(&self) -> bool {
        self.peer.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
    }

    /// Returns whether a server would have to listen elsewhere to have the addresses of `other`.
    /// The election port is ignored, because members do not use one. Client addresses are compared
    /// only if both are given, because publishing one is optional.
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        let clients = self.client.as_ref().zip(other.client.as_ref());
        are_different(&self.peer, &other.peer)
            || clients.is_some_and(|(own, other)| are_different(own, other))
    }

    /// Returns whether both have the same addresses, ignoring the election port.
    fn is_at(&self, other: &Self) -> bool {
        (&self.peer, &self.client) == (&other.peer, &other.client)
    }
}

/// Returns whether two addresses have different ports, or name different hosts. A wildcard or
/// loopback address may stand for any host, so only its port is compared.
fn are_different(one: &str, other: &str) -> bool {
    if is_on_every_host(one) || is_on_every_host(other) {
        return one.rsplit(':').next() != other.rsplit(':').next();
    }
    !one.eq_ignore_ascii_case(other)
}

/// Returns whether this is a wildcard or loopback address, which every machine has.
fn is_on_every_host(address: &str) -> bool {
    let is_local = |socket: SocketAddr| socket.ip().is_unspecified() || socket.ip().is_loopback();
    address.parse().is_ok_and(is_local) || address.starts_with("localhost:")
}

/// Parses the member addresses from the configuration.
pub(super) fn addresses(text: &str) -> BTreeMap<NodeId, ServerAddress> {
    text.lines().filter_map(Server::parse).map(|server| (server.id, server.address)).collect()
}

/// Parses the version from the configuration. Returns 0 if it has none.
pub(super) fn version(text: &str) -> i64 {
    let version = text.lines().find_map(|line| line.strip_prefix(VERSION));
    version.and_then(|hex| i64::from_str_radix(hex, 16).ok()).unwrap_or(0)
}

/// Formats the configuration. Its version is the last zxid before it is written.
pub(super) fn text(
    members: &BTreeMap<NodeId, MemberEntry>,
    address: impl Fn(NodeId) -> Option<ServerAddress>,
    zxid: Zxid,
) -> String {
    format!("{}{VERSION}{:x}", lines(members, address), zxid.as_u64())
}

/// Returns the configuration that should replace `current`, or `None` if that is up to date.
/// `known` has the addresses in the options of this listener, whose member is `own`. `zxid` becomes
/// the version.
///
/// A listener is authoritative for its own member's address. Other existing entries are kept,
/// because listeners with different options would otherwise keep overwriting each other. Only an
/// entry with a wildcard host is replaced, if `known` has a real one.
pub(super) fn rewritten(
    current: &str,
    (own, zxid, members): (NodeId, Zxid, &BTreeMap<NodeId, MemberEntry>),
    known: &BTreeMap<NodeId, ServerAddress>,
) -> Option<String> {
    let mut written = addresses(current);
    let is_routable = |id: &NodeId| known.get(id).is_some_and(|address| !address.is_wildcard());
    written.retain(|id, address| !(address.is_wildcard() && is_routable(id)));
    let address = |id| {
        let known = known.get(&id);
        let written = written.get(&id);
        let is_own_new_address = |address: &&ServerAddress| {
            id == own && !address.is_wildcard() && written.is_none_or(|old| !address.is_at(old))
        };
        // Prefer this member's own new address, then the existing entry, then the options.
        known.filter(is_own_new_address).or(written).or(known).cloned()
    };
    // Compare without the version, which differs with every write.
    let current_lines = current.lines().filter(|line| !line.starts_with(VERSION));
    let current_lines: String = current_lines.map(|line| format!("{line}\n")).collect();
    (lines(members, address) != current_lines).then(|| text(members, address, zxid))
}

/// Formats a line for each member whose address is known.
fn lines(
    members: &BTreeMap<NodeId, MemberEntry>,
    address: impl Fn(NodeId) -> Option<ServerAddress>,
) -> String {
    let mut out = String::new();
    for (id, member) in members {
        let Some(address) = address(*id) else { continue };
        let role = if member.voter { "participant" } else { "observer" };
        // The election port is unused, and usually 0. It cannot repeat the peer's port, because
        // ZooKeeper's Java code, which Curator uses, rejects a line that has the same port twice.
        let _ = write!(out, "server.{id}={}:{}:{role}", address.peer, address.election);
        if let Some(client) = &address.client {
            let _ = write!(out, ";{client}");
        }
        out.push('\n');
    }
    out
}

/// Parses a client address. A missing host means the wildcard address.
fn parse_client_address(text: &str) -> Option<String> {
    match port(text) {
        Some(port) => Some(format!("0.0.0.0:{port}")),
        None => parse_address(text),
    }
}

/// Validates `HOST:PORT`. A host that contains colons must be in brackets.
fn parse_address(text: &str) -> Option<String> {
    let (host, number) = text.rsplit_once(':')?;
    let is_unambiguous = host.starts_with('[') && host.ends_with(']') || !host.contains(':');
    let has_valid_characters =
        host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]%".contains(c));
    (is_unambiguous && has_valid_characters && !host.is_empty() && port(number)? > 0)
        .then(|| text.to_owned())
}

fn port(text: &str) -> Option<u16> {
    text.parse().ok()
}

/// The prefix of the last line, which has the version in hexadecimal.
pub(super) const VERSION: &str = "version=";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the members with these ids. The flag says whether each one votes.
    fn members(all: &[(u64, bool)]) -> BTreeMap<NodeId, MemberEntry> {
        let member = |&(id, voter): &(u64, bool)| {
            (NodeId::new(id).expect("not 0"), MemberEntry::new(voter, None))
        };
        all.iter().map(member).collect()
    }

    #[test]
    fn each_tells_its_own_address_and_leaves_what_others_have_told() {
        let id = |n| NodeId::new(n).expect("not 0");
        let members = members(&[(1, true), (2, true), (3, false), (4, true)]);
        // Rewrites the configuration `now` as the listener of member `own`, whose options have the
        // addresses `known`. The zxid, 31, becomes the version `1f`.
        let rewrite = |now: &str, own: u64, known: &[(u64, &str)]| {
            let known = known.iter().map(|(n, it)| (id(*n), ServerAddress::new(*it))).collect();
            rewritten(now, (id(own), Zxid::new(31), &members), &known)
        };
        let first = rewrite("", 1, &[(1, "a:1"), (2, "b:2")]).expect("it is new");
        let lines = "server.1=a:1:0:participant\nserver.2=b:2:0:participant\n";
        assert_eq!(first, format!("{lines}version=1f"));
        assert_eq!(rewrite(&first, 1, &[(1, "a:1"), (2, "elsewhere:2")]), None, "2 knows itself");
        let moved = rewrite(&first, 2, &[(2, "c:9")]).expect("it has moved");
        assert_eq!(moved, first.replace("b:2", "c:9"));
        // Member 3 keeps its addresses but gets its true role. 9 is no member.
        let advertised =
            "server.3=[::1]:5:6:participant;0.0.0.0:2181\nserver.9=x:1:1:observer\nrubbish\n";
        let kept = rewrite(advertised, 7, &[]).expect("who is no member is left out");
        assert_eq!(kept, "server.3=[::1]:5:6:observer;0.0.0.0:2181\nversion=1f");
        assert_eq!(rewrite("", 1, &[]), None, "nobody is known, as in a server alone");
        let elects = first.replace("a:1:0", "a:1:7");
        assert_eq!(rewrite(&elects, 1, &[(1, "a:1")]), None, "a port for elections stays");
        assert_eq!(rewrite(&first, 1, &[(1, "0.0.0.0:1")]), None, "a wildcard replaces nothing");
        let wildcard = first.replace("b:2", "0.0.0.0:2");
        assert_eq!(rewrite(&wildcard, 1, &[(2, "b:2")]), Some(first));
    }

    #[test]
    fn clients_see_one_line_for_each_server_under_its_number() {
        // With a modulus of 1,000, the ids 1000, 4002 and 7003 belong to the servers 0, 2 and 3. Of
        // the two members of a server, the voter is shown.
        let stored = "server.2=b:1:0:observer\nserver.3=c:1:0:participant;c:2\n\
            server.1000=a:1:0:participant\nserver.4002=b:1:0:participant\n\
            server.7003=c:1:0:observer;c:2\nversion=1f";
        let shown = "server.0=a:1:0:participant\nserver.2=b:1:0:participant\n\
            server.3=c:1:0:participant;c:2\nversion=1f";
        let numbering = Numbering(NonZeroU64::new(1_000));
        assert_eq!(numbering.config(stored), shown);
        assert_eq!(numbering.config(""), "");
        assert_eq!(Numbering(None).config(stored), stored);
    }

    #[test]
    fn lines_are_read_as_zookeeper_reads_them() {
        let read = |line: &str| {
            Server::parse(line).map(|server| {
                let ServerAddress { peer, election, client } = server.address;
                (
                    server.id.as_u64(),
                    server.votes,
                    format!("{peer} {election} {}", client.unwrap_or_default()),
                )
            })
        };
        // The id, whether it votes, and the peer address, election port and client address.
        for (line, expected) in [
            (
                "server.5=125.23.63.23:1234:1235;1236",
                (5, true, "125.23.63.23:1234 1235 0.0.0.0:1236"),
            ),
            ("server.5 = a.b:1:2:OBSERVER;c:3", (5, false, "a.b:1 2 c:3")),
            ("server.7=[::1]:1:2:participant;[::1]:3", (7, true, "[::1]:1 2 [::1]:3")),
            ("server.7=a:1:0", (7, true, "a:1 0 ")),
        ] {
            let (id, votes, address) = expected;
            assert_eq!(read(line), Some((id, votes, address.to_owned())), "{line}");
        }
        for line in [
            "some thing",
            "server.0=a:1:2;3",
            "server.x=a:1:2;3",
            "server.1=a:1",
            "server.1=a:1:2:leader;3",
            "server.1=a:1:2;3;4",
            "server.1=a:0:2;3",
            "server.1=::1:1:2;3",
            "server.1=::1]:1:2;3",
            "server.1=a b:1:2;3",
            "server.1=:1:2;3",
            "server.1=a:1:2|b:1:2;3",
            "server.1=a:99999:2;3",
            "",
        ] {
            assert_eq!(read(line), None, "{line}");
        }
        assert_eq!((version(""), version("server.1=a:1:0\nversion=1f")), (0, 31));
    }
}
