//! Requests to each member for the facts that only that member knows, such as its status and load.
//!
//! The id of a `Member` is a random number, so the command line shows the member's address beside
//! it. The status that a member reports has the addresses of its peers, but not its own, so the
//! command line asks those peers.
//!
//! The texts that a member reports, such as `waiting for members 1, 2 and 3`, name members only by
//! their ids. The command line finds the ids in the text and inserts the addresses, which works
//! with members of any release.

use std::{
    collections::BTreeMap,
    process, thread,
    time::{Duration, Instant},
};

use quorate::{
    Error, NodeId, Service,
    client::{Client, Completion},
    internal::ClientLoads,
    status::Status,
};

use crate::{
    cluster::Cluster,
    failure::Failure,
    member_names::{MemberNames, is_server_number},
};

/// The command's own client, and further ones that each connect to one particular member.
pub(crate) struct Fleet<'a> {
    cluster: &'a Cluster,
    /// The client for `--connect`, which may talk to any member.
    pub(crate) client: Client,
    /// The client for each address that was asked.
    clients: BTreeMap<String, Client>,
    /// The last result of [`find_address`](Self::find_address). It is kept because each search
    /// opens connections.
    found_address: Option<(NodeId, String)>,
}

/// The statuses of all members that have answered.
pub(crate) struct Statuses {
    /// The status of the member that the command is connected to.
    pub(crate) asked: Status,
    /// The statuses of the other members that have answered.
    pub(crate) others: Vec<Status>,
    pub(crate) names: MemberNames,
}

/// The clients of each member, or the reason why they are unknown.
pub(crate) type Loads = BTreeMap<NodeId, Result<ClientLoads, Failure>>;

impl<'a> Fleet<'a> {
    pub(crate) fn new(cluster: &'a Cluster, client: Client) -> Self {
        Self { cluster, client, clients: BTreeMap::new(), found_address: None }
    }

    /// Names this process after its `command` in the lists of clients. Returns the name.
    pub(crate) fn set_name(&self, command: &str) -> String {
        let name = format!("quorate {command} (pid {})", process::id());
        // The name is stored in the client, so it outlasts this temporary service.
        Service::new(self.client.clone()).set_name(&name).expect("the name is short and plain");
        name
    }

    pub(crate) fn statuses(&mut self) -> Result<Statuses, Failure> {
        let asked = self.client.status().wait()?;
        let answers = self.ask_peers(&asked, Client::status, |status| status.id);
        // A member that has timed out or returned an error is left out.
        let others: Vec<Status> = answers.into_values().flatten().flatten().collect();
        let mut names = MemberNames::of_peers([&asked].into_iter().chain(&others));
        // All peers have just been asked, so only the addresses in `--connect` remain.
        self.add_own_address(&mut names, asked.id, &[]);
        Ok(Statuses { asked, others, names })
    }

    /// Returns the addresses of the member with this `status` and of its peers.
    pub(crate) fn names(&mut self, status: &Status) -> MemberNames {
        let mut names = MemberNames::of_peers([status]);
        let connected = status.peers.values().filter(|peer| peer.connected);
        let peers =
            Vec::from_iter(connected.map(|peer| peer.address.as_str()).take(ASKED_PEERS_MAX));
        self.add_own_address(&mut names, status.id, &peers);
        names
    }

    /// Asks every member for the running totals of its clients.
    pub(crate) fn loads(&mut self) -> Result<Loads, Failure> {
        let status = self.client.status().wait()?;
        let own = quorate::internal::client_loads(&self.client);
        let mut answers =
            self.ask_peers(&status, quorate::internal::client_loads, |loads| loads.member);
        let own = own.wait();
        // The client may have failed over since the status, so the answer's own id counts.
        answers.insert(own.as_ref().map_or(status.id, |loads| loads.member), Some(own));
        let explain = |answer: Option<Result<ClientLoads, Error>>| match answer {
            // The only `OpError` of this request is the denial by an ACL.
            Some(Err(error)) if error.op().is_some() => Err(Failure::failed(
                "permission denied: the list of clients requires the ADMIN permission on /",
            )),
            Some(result) => result.map_err(Failure::from),
            None => Err(Failure::unreachable("it does not answer")),
        };
        let members = status.members.keys();
        Ok(members.map(|&id| (id, explain(answers.remove(&id).flatten()))).collect())
    }

    /// Adds the address of the member that has answered, which its own status lacks. Its `peers`
    /// are asked first, because `--connect` may name a load balancer.
    fn add_own_address(&mut self, names: &mut MemberNames, member: NodeId, peers: &[&str]) {
        if names.address(member).is_some() {
            return;
        }
        if self.found_address.as_ref().is_none_or(|(id, _)| *id != member) {
            let dialed = self.cluster.addresses();
            let found = self.find_address(member, peers);
            let found = found.or_else(|| self.find_address(member, &dialed));
            self.found_address = found.map(|address| (member, address));
        }
        if let Some((_, address)) = &self.found_address {
            names.add(member, address);
        }
    }

    /// Asks all `addresses` where `member` is. It takes the first answer, so that a member that is
    /// down causes no delay.
    fn find_address(&mut self, member: NodeId, addresses: &[&str]) -> Option<String> {
        let mut requests = Vec::new();
        for address in addresses {
            requests.extend(self.client_for(address).map(|client| (*address, client.status())));
        }
        let deadline = Instant::now() + TIMEOUT;
        while !requests.is_empty() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            for (address, mut request) in std::mem::take(&mut requests) {
                match request.try_take() {
                    None => requests.push((address, request)),
                    Some(Ok(status)) if status.id == member => return Some(address.to_owned()),
                    Some(Ok(mut status)) => {
                        if let Some(peer) = status.peers.remove(&member) {
                            return Some(peer.address);
                        }
                    }
                    // Another address may still answer.
                    Some(Err(_)) => {}
                }
            }
        }
        None
    }

    /// Asks the members that are connected to the one with this `status`, all at the same time.
    /// `sender` returns the member that an answer comes from. A member that has not answered in
    /// time maps to `None`.
    fn ask_peers<T>(
        &mut self,
        status: &Status,
        ask: impl Fn(&Client) -> Completion<T>,
        sender: impl Fn(&T) -> NodeId,
    ) -> BTreeMap<NodeId, Option<Result<T, Error>>> {
        let peers = status.peers.iter();
        let peers: Vec<_> =
            peers.filter(|(id, peer)| peer.connected && status.members.contains_key(id)).collect();
        // A command that keeps running must not keep dialing the addresses of former members.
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
            // A client fails over to another member, so the answer may not come from the member
            // that was asked. Such an answer is discarded together with its client.
            if matches!(&answer, Some(Ok(found)) if sender(found) != id) {
                answer = None;
                self.clients.remove(address);
            }
            answers.insert(id, answer);
        }
        answers
    }

    fn client_for(&mut self, address: &str) -> Option<Client> {
        if !self.clients.contains_key(address) {
            let client = self.cluster.connector_of_member(address).ok()?.start().ok()?;
            self.clients.insert(address.to_owned(), client);
        }
        self.clients.get(address).cloned()
    }
}

impl Statuses {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Status> {
        [&self.asked].into_iter().chain(&self.others)
    }

    /// Returns the address of `member` for display. A standalone server of `quorate serve`, which
    /// no member has as a peer, gets none: its id is a small number that the operator knows, and
    /// the address would only repeat `--connect`.
    pub(crate) fn address(&self, member: NodeId) -> Option<&str> {
        let has_peer = self.all().any(|status| status.peers.contains_key(&member));
        if is_server_number(member) && !has_peer { None } else { self.names.address(member) }
    }
}

/// The number of peers that are asked for the address of a member. One answer is enough, and each
/// request opens a connection.
const ASKED_PEERS_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time to wait for other members. It covers a connection with TLS and a secret and then a
/// request, at round trips of 300 ms.
const TIMEOUT: Duration = Duration::from_secs(2);
