//! Requests to each member, for what only that member knows.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate::{
    Error, NodeId,
    client::{Client, ClientLoads, Completion},
    node::Status,
};

use crate::{cluster::Cluster, ended::Failure};

pub(crate) struct Fleet<'a> {
    cluster: &'a Cluster,
    pub(crate) client: Client,
    /// The client for each address that was asked.
    clients: BTreeMap<String, Client>,
}

pub(crate) struct Statuses {
    /// The status of the member that the command is connected to.
    pub(crate) asked: Status,
    /// Those of the other members that have answered.
    pub(crate) others: Vec<Status>,
}

/// The clients of each member, or the reason why they are unknown.
pub(crate) type Loads = BTreeMap<NodeId, Result<ClientLoads, Failure>>;

impl<'a> Fleet<'a> {
    pub(crate) fn new(cluster: &'a Cluster, client: Client) -> Self {
        Self { cluster, client, clients: BTreeMap::new() }
    }

    pub(crate) fn statuses(&mut self) -> Result<Statuses, Failure> {
        let asked = self.client.status().wait()?;
        let answers = self.ask_peers(&asked, Client::status, |status| status.id);
        Ok(Statuses { asked, others: answers.into_values().flatten().flatten().collect() })
    }

    pub(crate) fn loads(&mut self) -> Result<Loads, Failure> {
        let status = self.client.status().wait()?;
        let own = self.client.client_loads();
        let mut answers = self.ask_peers(&status, Client::client_loads, |loads| loads.member);
        let own = own.wait();
        answers.insert(own.as_ref().map_or(status.id, |loads| loads.member), Some(own));
        let explain = |answer: Option<Result<ClientLoads, Error>>| match answer {
            Some(Err(error)) if error.op().is_some() => Err(Failure::failed(
                "permission denied: the list of clients requires the ADMIN permission on /",
            )),
            Some(result) => result.map_err(Failure::from),
            None => Err(Failure::unreachable("it does not answer")),
        };
        let members = status.members.keys();
        Ok(members.map(|&id| (id, explain(answers.remove(&id).flatten()))).collect())
    }

    /// Returns the address in `--connect` at which `member` answers.
    pub(crate) fn dialed_address(&mut self, member: NodeId) -> Option<String> {
        let addresses = self.cluster.addresses();
        let leads_there = |address: &&str| {
            let status =
                self.client_for(address).and_then(|client| client.status().wait_timeout(TIMEOUT));
            status.and_then(Result::ok).is_some_and(|status| status.id == member)
        };
        addresses.into_iter().find(leads_there).map(str::to_owned)
    }

    /// Asks the members that are connected to the one with this `status`, all at the same time.
    fn ask_peers<T>(
        &mut self,
        status: &Status,
        ask: impl Fn(&Client) -> Completion<T>,
        sender: impl Fn(&T) -> NodeId,
    ) -> BTreeMap<NodeId, Option<Result<T, Error>>> {
        let peers = status.peers.iter();
        let peers: Vec<_> =
            peers.filter(|(id, peer)| peer.connected && status.members.contains_key(id)).collect();
        self.clients.retain(|address, _| peers.iter().any(|(_, peer)| peer.address == *address));
        let mut requests = Vec::new();
        for (&id, peer) in peers {
            let request = self.client_for(&peer.address).map(|client| ask(&client));
            requests.push((id, &peer.address, request));
        }
        let deadline = Instant::now() + TIMEOUT;
        let mut answers = BTreeMap::new();
        for (id, address, request) in requests {
            let left = deadline.saturating_duration_since(Instant::now());
            let mut answer = request.and_then(|mut request| request.wait_timeout(left));
            // A client moves to another member when its own fails.
            if answer
                .take_if(|answer| answer.as_ref().is_ok_and(|found| sender(found) != id))
                .is_some()
            {
                self.clients.remove(address);
            }
            answers.insert(id, answer);
        }
        answers
    }

    fn client_for(&mut self, address: &str) -> Option<Client> {
        if !self.clients.contains_key(address) {
            let client = self.cluster.connector(&[address]).ok()?.start().ok()?;
            self.clients.insert(address.to_owned(), client);
        }
        self.clients.get(address).cloned()
    }
}

impl Statuses {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Status> {
        [&self.asked].into_iter().chain(&self.others)
    }

    /// Returns the address at which the other members reach `member`. It does not report its own.
    pub(crate) fn address(&self, member: NodeId) -> Option<&str> {
        self.all().find_map(|status| Some(status.peers.get(&member)?.address.as_str()))
    }
}

/// Covers a connection with TLS and a secret and then a request, at round trips of 300 ms.
const TIMEOUT: Duration = Duration::from_secs(2);
