//! The id of the server, its ports, and the addresses of the others.
//!
//! A `zoo.cfg` has a line `server.N` for each server, and the file `myid` in `dataDir` says which N
//! this one is.

use std::{collections::BTreeMap, io, path::Path};

use quorate::NodeId;

use super::{
    Keys, ZooCfg, fill, listen_address,
    server_line::{self, ClientPort, ServerLine},
};
use crate::{
    input, properties,
    serve::server::{Addresses, ListenAddress, numbered},
};

type Servers = BTreeMap<NodeId, ServerLine>;

impl ZooCfg {
    /// Reads the `server.N` lines and the client ports. Returns the hosts of all servers.
    pub(super) fn read_ensemble(&mut self, keys: &mut Keys) -> Result<Vec<String>, String> {
        let servers = read_servers(keys)?;
        for line in servers.values().filter(|line| line.has_more_addresses) {
            self.remarks.push(format!("{}: only the first address is used", line.key));
        }
        let standalone_enabled = keys.boolean("standaloneEnabled")?.unwrap_or(true);
        // As in ZooKeeper, a single server is no ensemble unless `standaloneEnabled` is false.
        let is_standalone = servers.is_empty() || servers.len() == 1 && standalone_enabled;
        let id = self.own_id(&servers, is_standalone)?;
        fill(&mut self.options.id, Some(id));
        let own = servers.get(&id);
        self.options.zoo_cfg.has_wildcard_host =
            own.is_some_and(|own| server_line::is_wildcard(&own.host));
        self.read_client_ports(keys, own)?;
        let on_all_addresses = keys.boolean("quorumListenOnAllIPs")?.unwrap_or(false);
        match own {
            Some(own) => self.set_peers(&servers, own, on_all_addresses, is_standalone)?,
            // There is no line for this server, but `--peer` opens the member port.
            None if self.options.peer.is_some() => {}
            None => {
                // `numbered::server` turns a member id back into the N of `server.N`.
                self.remarks.push(format!("no server.{}: {NO_PEER_PORT}", numbered::server(id)))
            }
        }
        // A wildcard stands for this machine, which the others know by its name.
        let own_name = crate::platform::process::host_name();
        let host = |server: ServerLine| {
            if server_line::is_wildcard(&server.host) { own_name.clone() } else { server.host }
        };
        Ok(servers.into_values().map(host).collect())
    }

    /// Returns the id that selects this server's line: `--id` if a line has it, and otherwise
    /// `myid`. A server whose `--id` has no line still runs under that id, but takes its ports from
    /// the line of its `myid`.
    fn own_id(&self, servers: &Servers, is_standalone: bool) -> Result<NodeId, String> {
        let flag = self.options.id;
        if let Some(id) = flag.filter(|id| servers.is_empty() || servers.contains_key(id)) {
            return Ok(id);
        }
        let file = self.options.zoo_cfg.data_dir.as_ref().map(|dir| dir.join("myid"));
        let myid = file.as_deref().map(read_myid).transpose()?.flatten();
        let place = self.place_of_servers();
        let unlisted = |name, id| {
            format!("{name} is {0}, but there is no server.{0}{place}", numbered::server(id))
        };
        match (myid, servers.keys().next(), flag) {
            (Some(id), first, _) if first.is_none() || servers.contains_key(&id) => Ok(id),
            // There is neither a `myid` nor a `server.N` line.
            (None, None, _) => Ok(NodeId::new(1).expect("it is not 0")),
            (_, _, Some(id)) => Err(unlisted("--id", id)),
            // A standalone ZooKeeper does not read `myid`, so the only line is this server's.
            (_, Some(&only), _) if is_standalone => Ok(only),
            (Some(id), ..) => Err(unlisted("myid", id)),
            (None, ..) => {
                let file = file.as_deref().unwrap_or(Path::new("myid")).display();
                Err(format!("{file} must contain the id of this server"))
            }
        }
    }

    /// Returns the words with which an error names the dynamic file, if there is one.
    fn place_of_servers(&self) -> String {
        let file = self.options.zoo_cfg.dynamic_file.as_ref();
        file.map_or_else(String::new, |file| format!(" in {}", file.display()))
    }

    fn read_client_ports(
        &mut self,
        keys: &mut Keys,
        own: Option<&ServerLine>,
    ) -> Result<(), String> {
        let plain = own.and_then(|line| Some((&*line.key, line.client.as_ref()?)));
        let plain = self.client_port(keys, "clientPort", plain)?;
        let secure = own.and_then(|line| Some((&*line.key, line.secure_client.as_ref()?)));
        let secure = self.client_port(keys, "secureClientPort", secure)?;
        fill(&mut self.options.client, plain);
        fill(&mut self.options.secure_client, secure);
        match (&self.options.client, &self.options.secure_client) {
            (None, None) => Err("clientPort is missing".to_owned()),
            _ => Ok(()),
        }
    }

    /// Combines the keys for a port, such as `clientPort` and `clientPortAddress`, with the port in
    /// this server's own `server.N` line. The keys take precedence, and a host in either place
    /// restricts the address.
    fn client_port(
        &mut self,
        keys: &mut Keys,
        key: &str,
        line: Option<(&str, &ClientPort)>,
    ) -> Result<Option<ListenAddress>, String> {
        let host_key = format!("{key}Address");
        let validate = |text: String| {
            server_line::host_of(&text).ok_or_else(|| {
                format!("{host_key} must be a host name or IP address, not `{text}`")
            })
        };
        let host = keys.text(&host_key).map(validate).transpose()?;
        let host = host.filter(|host| !server_line::is_wildcard(host));
        let port = keys.port(key)?;
        let Some((line_key, line)) = line else {
            return Ok(port.map(|port| listen_address(key, host.as_deref(), port)));
        };
        let differs = port.is_some_and(|port| port != line.port)
            || host.as_ref().zip(line.host.as_ref()).is_some_and(|(one, other)| one != other);
        let name = if port.is_some() { key } else { line_key };
        let host = host.as_deref().or(line.host.as_deref());
        let address = listen_address(name, host, port.unwrap_or(line.port));
        if differs {
            self.remarks.push(format!("{key} and {line_key} differ: using {}", address.value));
        }
        Ok(Some(address))
    }

    /// Fills in the address of the member port, and those of the voters, the observers and the
    /// clients.
    fn set_peers(
        &mut self,
        servers: &Servers,
        own: &ServerLine,
        on_all_addresses: bool,
        is_standalone: bool,
    ) -> Result<(), String> {
        let list = |address: &dyn Fn(&ServerLine) -> Option<String>| -> Addresses {
            servers.iter().filter_map(|(id, server)| Some((*id, address(server)?))).collect()
        };
        let voters = list(&|server| (!server.is_observer).then(|| server.peer_address()));
        if voters.is_empty() {
            let place = self.place_of_servers();
            return Err(format!("at least one server.N{place} must be a participant"));
        }
        let is_wildcard = on_all_addresses || server_line::is_wildcard(&own.host);
        // A host with a colon is an IPv6 address. If any server has one, the wildcard must cover
        // IPv6.
        let host: &str = if !is_wildcard {
            &own.host
        } else if servers.values().any(|server| server.host.contains(':')) {
            "::"
        } else {
            "0.0.0.0"
        };
        let value = server_line::join(host, own.peer_port);
        let options = &mut self.options;
        fill(&mut options.peer, Some(ListenAddress { name: own.key.clone(), value }));
        fill(&mut options.peers, Some(voters));
        fill(
            &mut options.observers,
            Some(list(&|server| server.is_observer.then(|| server.peer_address()))),
        );
        // Clients such as Curator switch to the addresses in `/zookeeper/config`, so those are
        // published only if all servers have one. The address of a standalone server is often
        // `localhost`, so it is not published, as in ZooKeeper.
        let clients = list(&ServerLine::client_address);
        let is_complete = clients.len() == servers.len() && !is_standalone;
        fill(&mut options.clients, is_complete.then_some(clients));
        Ok(())
    }
}

/// Reads the `server.N` keys.
pub(super) fn read_servers(keys: &mut Keys) -> Result<Servers, String> {
    let mut servers = Servers::new();
    for (key, value) in keys.with_prefix("server.") {
        let id = member_id(&key["server.".len()..])
            .ok_or_else(|| format!("{key}: N in server.N must be a number of 0 or more"))?;
        if let Some(other) = servers.insert(id, ServerLine::parse(&key, &value)?) {
            return Err(format!("{} and {key} must have different numbers", other.key));
        }
    }
    Ok(servers)
}

/// Returns `None` if the file is missing or holds no id.
pub(crate) fn read_myid(file: &Path) -> Result<Option<NodeId>, String> {
    match input::read_small(file) {
        Ok(bytes) => Ok(properties::decode(&bytes).split_whitespace().next().and_then(member_id)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", file.display())),
    }
}

/// Parses the number of a server, and returns its first member id. Raft has no id 0, so server 0
/// gets `MODULUS`: ids that are equal modulo that number belong to one server.
fn member_id(text: &str) -> Option<NodeId> {
    match text.parse().ok()? {
        0 => NodeId::new(numbered::MODULUS.get()),
        number => NodeId::new(number),
    }
}

/// The remark for a server without a peer address.
const NO_PEER_PORT: &str = "ZooKeeper clients are served, but `quorate status` and the other \
    commands need a member port; to open one, add `server.N=127.0.0.1:2888:3888`, where N is the \
    number in `myid`, or 1";
