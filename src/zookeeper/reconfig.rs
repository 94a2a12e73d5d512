//! Membership changes through ZooKeeper's `reconfig`, in the steps that the documentation of the
//! parent module lists under "Membership". A failure does not roll back the earlier steps.
//!
//! ZooKeeper's *observer* is a learner here. Clients name a server by its number, which is the
//! member id modulo `Status::id_modulus`, or the id itself if there is no modulus.
//!
//! In this file, `Err(None)` means that the outcome of the change is unknown.
//!
//! The requesting connection processes no other requests until all changes are complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        id::NodeId,
        op::{Identities, OpError, Outcome, Rights, Stat},
        path::Path,
    },
    client::{Client, Error},
    core::{
        node::{MemberEntry, Status, observer_marker},
        request::{Consistency, MembershipError, RequestError},
    },
    driver::numbered,
    zookeeper::{
        acl::code_of,
        code::ErrorCode,
        options::ServerAddress,
        record::ReconfigRequest,
        servers::{self, Numbering, Server},
        system_znodes::{CONFIG, config_update},
    },
};

/// A `reconfig` request, with the identities of its client.
#[derive(Clone, Debug)]
pub(super) struct Reconfig {
    /// The servers to add or promote, in the format of `/zookeeper/config`.
    joining: String,
    /// The numbers of the servers to remove.
    leaving: String,
    /// The complete new list of servers. Unless it is empty, it replaces `joining` and `leaving`.
    members: String,
    /// The version that `/zookeeper/config` must state in its text, or -1 for any.
    config_id: i64,
    /// The identities of the client, which must be allowed to write `/zookeeper/config`.
    who: Identities,
    /// Whether `who` includes the superuser only because ACLs are skipped.
    pub(super) skips_acls: bool,
    /// The deadline for the response.
    deadline: Duration,
}

/// The `reconfig` requests in progress, one per connection.
pub(super) struct Reconfigs {
    /// A superuser client. The requester's permission is checked separately.
    client: Client,
    /// Wakes the listener, which polls the requests.
    waker: Waker,
    /// See [`allows_reconfig`](super::ListenerOptions::allows_reconfig).
    is_enabled: Option<bool>,
    /// Whether one of the requests is changing the membership.
    busy: Arc<AtomicBool>,
    running: Vec<Running>,
}

/// A request in progress, with the id of its connection.
struct Running {
    connection: u64,
    change: Pin<Box<dyn Future<Output = Reconfigured> + Send>>,
}

/// The result of a `reconfig`.
#[derive(Debug)]
pub(super) enum Reconfigured {
    /// The new data and stat of `/zookeeper/config`.
    Done(Bytes, Stat),
    Refused(ErrorCode),
    /// The outcome is unknown.
    Unknown,
}

impl Reconfig {
    pub(super) fn new(request: &ReconfigRequest<'_>, who: Identities, deadline: Duration) -> Self {
        Self {
            joining: request.joining.to_owned(),
            leaving: request.leaving.to_owned(),
            members: request.members.to_owned(),
            config_id: request.config_id,
            who,
            skips_acls: false,
            deadline,
        }
    }

    /// Returns the request with the member id of server 0 in place of its number. Clients read that
    /// number in the configuration, but 0 is not a valid id, and so would not be parsed.
    fn with_id_of_server_zero(&self, status: &Status) -> Self {
        let numbering = Numbering(status.id_modulus);
        let zeros = status.members.iter().filter(|(id, _)| numbering.number(**id) == 0);
        // A server that is being replaced has two members. Prefer the one that votes.
        let Some((id, _)) = zeros.max_by_key(|(_, member)| member.voter) else {
            return self.clone();
        };
        Self {
            joining: replace_zero(&self.joining, *id),
            leaving: replace_zero(&self.leaving, *id),
            members: replace_zero(&self.members, *id),
            ..self.clone()
        }
    }
}

impl Reconfigs {
    pub(super) fn new(client: &Client, waker: Waker, is_enabled: Option<bool>) -> Self {
        let client = client.with_identities(Identities::superuser());
        Self { client, waker, is_enabled, busy: Arc::default(), running: Vec::new() }
    }

    pub(super) fn begin(&mut self, connection: u64, request: Reconfig) {
        let client = self.client.clone();
        let busy = Arc::clone(&self.busy);
        // The ACL of `/zookeeper/config` is the only check of a `reconfig`, so skipping it must not
        // open the membership to all clients by default.
        let is_enabled = self.is_enabled.unwrap_or(!request.skips_acls);
        let change = Box::pin(async move {
            if !is_enabled {
                return Reconfigured::Refused(ErrorCode::ReconfigDisabled);
            }
            match reconfigure(client, request, busy).await {
                Ok((data, stat)) => Reconfigured::Done(data, stat),
                Err(Some(code)) => Reconfigured::Refused(code),
                Err(None) => Reconfigured::Unknown,
            }
        });
        self.running.push(Running { connection, change });
    }

    /// Polls all requests, and returns the completed ones with their connection ids.
    pub(super) fn poll(&mut self) -> Vec<(u64, Reconfigured)> {
        let mut context = Context::from_waker(&self.waker);
        let mut done = Vec::new();
        self.running.retain_mut(|running| match running.change.as_mut().poll(&mut context) {
            Poll::Ready(result) => {
                done.push((running.connection, result));
                false
            }
            Poll::Pending => true,
        });
        done
    }
}

/// The membership changes that a `reconfig` requires.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReconfigPlan {
    /// The member ids to add as learners.
    add: Vec<NodeId>,
    /// The marker for each observer in `add`, which is added instead if the observer's id turns out
    /// to have been used before. A *marker* is a special member id that holds the server's place
    /// until its real id replaces it, and tells every leader not to promote that server.
    markers: BTreeMap<NodeId, NodeId>,
    /// The servers to promote. These are server numbers, because a server may take a new member id
    /// meanwhile.
    promote: Vec<NodeId>,
    remove: Vec<NodeId>,
    /// The members for which the request lists other addresses than the published ones. They must
    /// not be running.
    moved: Vec<NodeId>,
    /// The addresses that the request lists, by server number.
    addresses: BTreeMap<NodeId, ServerAddress>,
}

impl ReconfigPlan {
    /// Compares the request with the members in `status`, and with the addresses that are
    /// `published` in `/zookeeper/config`. Returns `None` if the request is malformed or the
    /// resulting membership is invalid.
    fn of(
        request: &Reconfig,
        status: &Status,
        published: &BTreeMap<NodeId, ServerAddress>,
    ) -> Option<Self> {
        let request = request.with_id_of_server_zero(status);
        let members = &status.members;
        // The members that stay although the request does not list them. A complete list has none.
        let mut staying = BTreeSet::new();
        let joining = if request.members.is_empty() {
            let leaving = items(&request.leaving).map(|item| NodeId::new(item.parse().ok()?));
            let leaving = leaving.collect::<Option<BTreeSet<NodeId>>>()?;
            let leaves = |id| leaving.contains(&id) || leaving.contains(&status.server_number(id));
            staying.extend(members.keys().copied().filter(|id| !leaves(*id)));
            // A joining server must have a client address.
            let has_client = |server: &Server| server.address.client.is_some();
            parse_joining(&request.joining).filter(|servers| servers.iter().all(has_client))?
        } else {
            parse_members(&request.members)?
        };
        let mut plan = Self::default();
        let mut has_voter = staying.iter().any(|id| members[id].voter);
        for Server { id, votes, address } in joining {
            // The request may name a server by its number or by its current member id.
            let server = status.server_number(id);
            let id =
                if members.contains_key(&id) { id } else { status.member_id(server).unwrap_or(id) };
            match members.get(&id) {
                None if votes => plan.add.push(id),
                None => plan.add_observer(id, status),
                // Demoting a voter to a learner is not supported.
                Some(member) if member.voter && !votes => return None,
                Some(_) => {}
            }
            if votes && members.get(&id).is_none_or(|member| !member.voter) {
                plan.promote.push(server);
            }
            if published.get(&id).is_some_and(|old| old.differs_from(&address)) {
                plan.moved.push(id);
            }
            has_voter |= votes;
            // The request lists the same server twice.
            if plan.addresses.insert(server, address).is_some() {
                return None;
            }
        }
        let is_listed = |id: &NodeId| plan.addresses.contains_key(&status.server_number(*id));
        plan.remove =
            members.keys().filter(|id| !staying.contains(id) && !is_listed(id)).copied().collect();
        // No two servers of the new configuration may have the same address. Wildcard addresses,
        // and loopback addresses for clients, are not `exclusive_addresses`.
        let kept =
            staying.iter().filter_map(|id| Some((status.server_number(*id), published.get(id)?)));
        let listed = plan.addresses.iter().map(|(server, address)| (*server, address));
        let by_server: BTreeMap<NodeId, &ServerAddress> = kept.chain(listed).collect();
        let mut taken = BTreeSet::new();
        let is_unique = by_server
            .into_values()
            .flat_map(ServerAddress::exclusive_addresses)
            .all(|address| taken.insert(address));
        if !is_unique || !has_voter {
            return None;
        }
        Some(plan)
    }

    /// Adds an observer, which must stay a learner.
    ///
    /// With self-healing, which is in use if the modulus is `numbered::MODULUS`, the leader
    /// promotes a learner whose server it knows as a voter, because it takes that learner for a
    /// voter that has lost its disk. A marker (see `markers`) prevents the promotion.
    fn add_observer(&mut self, id: NodeId, status: &Status) {
        let marker = match status.id_modulus {
            Some(numbered::MODULUS) => observer_marker(id, numbered::MODULUS),
            _ => None,
        };
        let Some(marker) = marker else { return self.add.push(id) };
        // A leader could promote the server if some member's configuration lists it as a voter.
        // That is possible if the server was removed and has asked to be added again
        // (`removed_applicants`), and certain if this member's own configuration lists it
        // (`configured`).
        let may_be_promoted = status.removed_applicants.contains(&id)
            || status.configured.contains(&status.server_number(id));
        if may_be_promoted {
            self.add.push(marker);
        } else {
            self.add.push(id);
            self.markers.insert(id, marker);
        }
    }
}

/// Splits a list that is separated by commas or newlines.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty())
}

/// Replaces the number 0 with `id` in a list of servers, or of their numbers.
fn replace_zero(text: &str, id: NodeId) -> String {
    let mut replaced = Vec::new();
    for item in items(text) {
        let (name, _) = item.split_once('=').unwrap_or((item, ""));
        if matches!(name.trim(), "0" | "server.0") {
            replaced.push(item.replacen('0', &id.to_string(), 1));
        } else {
            replaced.push(item.to_owned());
        }
    }
    replaced.join(",")
}

/// Parses the servers to add. As in ZooKeeper, the prefix `server.` is optional.
fn parse_joining(text: &str) -> Option<Vec<Server>> {
    let parse = |item: &str| Server::parse_unprefixed(item.strip_prefix("server.").unwrap_or(item));
    items(text).map(parse).collect()
}

/// Parses a complete list of servers. `zkCli.sh` appends a version to the contents of a file. That
/// item is skipped, because only the request's `config_id` is compared with the current version.
fn parse_members(text: &str) -> Option<Vec<Server>> {
    items(text).filter(|item| !item.starts_with(servers::VERSION)).map(Server::parse).collect()
}

/// Returns whether a member is known or likely to run.
fn is_running(status: &Status, id: NodeId) -> bool {
    match status.peers.get(&id) {
        Some(peer) => peer.connected,
        // The transport does not report on this member. One that has a store has run before.
        None => status.members.get(&id).is_some_and(|member| member.store.is_some()),
    }
}

/// Returns the plan for a request, and the status on which it is based.
async fn make_plan(
    client: &Client,
    config: &Path,
    request: &Reconfig,
) -> Result<(ReconfigPlan, Status), Option<ErrorCode>> {
    let retry_until = client.now().saturating_add(DISCONNECT_NOTICE_MAX).min(request.deadline);
    loop {
        let (data, _) = client.get(config, Consistency::Linearizable).await.map_err(refusal)?;
        let status = client.status().await.map_err(refusal)?;
        let text = String::from_utf8_lossy(&data);
        if request.config_id != -1 && request.config_id != servers::version(&text) {
            return Err(Some(ErrorCode::BadVersion));
        }
        let plan = ReconfigPlan::of(request, &status, &servers::addresses(&text));
        let plan = plan.ok_or(Some(ErrorCode::BadArguments))?;
        // Only a stopped server may get new addresses. A running one keeps its sockets, and would
        // publish its old addresses again.
        if !plan.moved.iter().any(|id| is_running(&status, *id)) {
            return Ok((plan, status));
        }
        // The server may have stopped a moment ago, so retry until the status has had time to show
        // it.
        if client.now() >= retry_until {
            return Err(Some(ErrorCode::BadArguments));
        }
        pause(client).await;
    }
}

/// Validates, authorizes and applies a request. Returns the new data and stat of
/// `/zookeeper/config`. The error is `None` if the outcome is unknown.
async fn reconfigure(
    client: Client,
    request: Reconfig,
    busy: Arc<AtomicBool>,
) -> Result<(Bytes, Stat), Option<ErrorCode>> {
    let config = Path::new(CONFIG).map_err(|_| None)?;
    let (plan, status) = make_plan(&client, &config, &request).await?;
    // As in ZooKeeper, a `reconfig` needs the permission to write `/zookeeper/config`.
    let requester_view = client.with_identities(request.who).view().await.map_err(refusal)?;
    if !requester_view.allows(&config, Rights::WRITE) {
        return Err(Some(ErrorCode::NoAuth));
    }
    if busy.swap(true, Ordering::AcqRel) {
        return Err(Some(ErrorCode::ReconfigInProgress));
    }
    let _busy = Busy(busy);
    let deadline = request.deadline;
    let takes_new_ids = status.id_modulus == Some(numbered::MODULUS);
    let change = Change {
        client,
        config,
        deadline,
        takes_new_ids,
        has_changed: false,
        silent: BTreeSet::new(),
        tried_leaders: BTreeSet::new(),
    };
    change.make(plan).await
}

/// A guard that clears the busy flag, even if the `reconfig` is cancelled.
struct Busy(Arc<AtomicBool>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A validated and authorized membership change.
struct Change {
    client: Client,
    config: Path,
    deadline: Duration,
    /// Whether self-healing is in use, so that the leader replaces a member whose server answers
    /// with another id.
    takes_new_ids: bool,
    /// Whether any step has been applied.
    has_changed: bool,
    /// If the last step was refused because too few responsive voters would remain for a quorum,
    /// the voters that do not respond.
    silent: BTreeSet<NodeId>,
    /// The voters to which a leaving leader has been asked to hand over.
    tried_leaders: BTreeSet<NodeId>,
}

/// A change of one member.
#[derive(Clone, Copy)]
enum Step {
    Add(NodeId),
    /// Promotes a learner of the server with this number.
    Promote(NodeId),
    Remove(NodeId),
}

impl Change {
    /// Applies the steps of `plan`, in the order that the module's documentation describes.
    async fn make(mut self, plan: ReconfigPlan) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        for &id in &plan.add {
            self.step(Step::Add(id), &plan).await?;
        }
        if !plan.add.is_empty() {
            // The new learners can catch up only once their peers know their addresses.
            self.write(&plan.addresses, None).await?;
        }
        for &id in &plan.promote {
            self.step(Step::Promote(id), &plan).await?;
        }
        let own_id = self.client.status().await.map_err(refusal)?.id;
        self.remove(plan.remove.iter().copied().filter(|&id| id != own_id).collect(), &plan)
            .await?;
        // If this member leaves too, it is removed last. It cannot write afterwards, so it first
        // writes the configuration without itself.
        let omitted = if plan.remove.contains(&own_id) { Some(own_id) } else { None };
        let written = self.write(&plan.addresses, omitted).await?;
        if omitted.is_some() {
            self.step(Step::Remove(own_id), &plan).await?;
        }
        Ok(written)
    }

    /// Removes members in an order that keeps a quorum of responsive voters, if there is such an
    /// order. Unresponsive voters may have to be removed first.
    async fn remove(
        &mut self,
        mut leaving: Vec<NodeId>,
        plan: &ReconfigPlan,
    ) -> Result<(), Option<ErrorCode>> {
        // Each unresponsive voter is moved to the front at most once, so that the loop ends.
        let mut moved_to_front = BTreeSet::new();
        while let Some(&id) = leaving.first() {
            let result = self.step(Step::Remove(id), plan).await;
            let silent = std::mem::take(&mut self.silent);
            let next =
                leaving.iter().position(|id| silent.contains(id) && moved_to_front.insert(*id));
            match (result, next) {
                (Ok(()), _) => drop(leaving.remove(0)),
                // The removal would have left no quorum, because of an unresponsive voter that
                // leaves too. Remove that voter first.
                (Err(_), Some(next)) if next > 0 => leaving[..=next].rotate_right(1),
                (Err(why), _) => return Err(why),
            }
        }
        Ok(())
    }

    /// Applies one step, retrying until the deadline.
    async fn step(&mut self, mut step: Step, plan: &ReconfigPlan) -> Result<(), Option<ErrorCode>> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let change = match step {
                Step::Add(id) => self.client.add_learner(id),
                Step::Promote(server) => match self.learner_of(server, attempts).await? {
                    Some(id) => self.client.promote(id),
                    None => return Ok(()),
                },
                Step::Remove(id) => self.client.remove(id),
            };
            let why = match change.await {
                Ok(()) => {
                    self.has_changed = true;
                    return Ok(());
                }
                Err(Error::Request(RequestError::Membership(why))) => why,
                Err(Error::Request(RequestError::NoMajorityLeft { silent })) => {
                    self.silent = silent;
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                Err(error) => return Err(refusal(error)),
            };
            let is_late = self.client.now() >= self.deadline;
            match (why, step) {
                // The id was used before, so the server must take a new one. Until it has, a
                // stand-in with the same server number is added, under which its address is
                // published: the marker for an observer, or else a random id.
                (MembershipError::IdReused(id), Step::Add(_)) if self.takes_new_ids && !is_late => {
                    let random = crate::sys::random::bytes().map_err(|_| None)?;
                    let unused = numbered::replacement(id, u64::from_le_bytes(random));
                    step = Step::Add(plan.markers.get(&id).copied().unwrap_or(unused));
                    continue;
                }
                // The leader has just replaced or promoted that learner.
                (
                    MembershipError::NotAMember(_) | MembershipError::NotALearner(_),
                    Step::Promote(_),
                ) if !is_late => {}
                // A concurrent change has already applied this step.
                (MembershipError::AlreadyMember(_), _)
                | (MembershipError::NotAMember(_), Step::Remove(_)) => {
                    return Ok(());
                }
                // Before the first step, the change in progress belongs to another request.
                // Afterwards it may be the previous step, which the leader finishes shortly after
                // acknowledging it.
                (MembershipError::UnderWay, _) if !self.has_changed || is_late => {
                    return Err(Some(ErrorCode::ReconfigInProgress));
                }
                (MembershipError::NotCaughtUp { .. }, _) if is_late => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                (MembershipError::RemovesLeader, Step::Remove(id)) if !is_late => {
                    self.replace_leader(id, plan).await?;
                }
                // Both are temporary, and there is time to retry.
                (MembershipError::UnderWay | MembershipError::NotCaughtUp { .. }, _) => {}
                (MembershipError::RemovesLeader, _) => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                _ => return Err(Some(ErrorCode::BadArguments)),
            }
            pause(&self.client).await;
        }
    }

    /// Returns a learner of `server`, or `None` once the server votes. A server that is being
    /// replaced has several learners, so successive `attempt`s take them in turn.
    async fn learner_of(
        &self,
        server: NodeId,
        attempt: usize,
    ) -> Result<Option<NodeId>, Option<ErrorCode>> {
        let status = self.client.status().await.map_err(refusal)?;
        let members = status.members.iter().filter(|(id, _)| status.server_number(**id) == server);
        let members: Vec<(&NodeId, &MemberEntry)> = members.collect();
        if members.iter().any(|(_, member)| member.voter) {
            return Ok(None);
        }
        // A concurrent change may have removed the server.
        let index =
            attempt.checked_rem(members.len()).ok_or(Some(ErrorCode::ReconfigInProgress))?;
        Ok(Some(*members[index].0))
    }

    /// Transfers leadership from a leaving leader to a voter that stays, and waits for the result.
    /// The cluster refuses to remove its leader.
    async fn replace_leader(
        &mut self,
        leader: NodeId,
        plan: &ReconfigPlan,
    ) -> Result<(), Option<ErrorCode>> {
        let status = self.client.status().await.map_err(refusal)?;
        if status.leader != Some(leader) {
            return Ok(());
        }
        let excluded = plan.remove.iter().chain(&self.tried_leaders).copied().collect();
        let Some(next) = status.next_leader(&excluded) else {
            // Every voter has been tried, so start over with the next attempt.
            self.tried_leaders.clear();
            return Ok(());
        };
        // A transport need not report that a voter is down, so the next attempt takes another one.
        self.tried_leaders.insert(next);
        // A failed transfer is detected by the next attempt to remove the leader.
        let _ = self.client.transfer_leader(next).await;
        // Wait instead of asking again, because each request for a transfer would make the leader
        // reject writes for another election timeout.
        let until = self.client.now().saturating_add(TRANSFER_MAX).min(self.deadline);
        while self.client.now() < until
            && self.client.status().await.map_err(refusal)?.leader == Some(leader)
        {
            pause(&self.client).await;
        }
        Ok(())
    }

    /// Writes `/zookeeper/config` with the current members, except `omitted`. The `addresses` of
    /// the request take precedence over the published ones. Returns the new data and stat.
    async fn write(
        &self,
        addresses: &BTreeMap<NodeId, ServerAddress>,
        omitted: Option<NodeId>,
    ) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        loop {
            let read = self.client.get(&self.config, Consistency::Linearizable);
            let (data, stat) = read.await.map_err(refusal)?;
            let mut status = self.client.status().await.map_err(refusal)?;
            status.members.retain(|id, _| Some(*id) != omitted);
            let published = servers::addresses(&String::from_utf8_lossy(&data));
            let address =
                |id| addresses.get(&status.server_number(id)).or(published.get(&id)).cloned();
            let text = Bytes::from(servers::text(&status.members, address, status.zxid));
            let set =
                self.client.txn(config_update(self.config.clone(), text.clone(), stat.version));
            match set.await.map(|written| written.outcome) {
                Ok(Outcome::Set { stat }) => return Ok((text, stat)),
                // Another member wrote concurrently: retry.
                Err(Error::Request(RequestError::Op(OpError::BadVersion { .. }))) => {}
                Ok(_) => return Err(None),
                Err(error) => return Err(refusal(error)),
            }
        }
    }
}

/// Waits briefly. It registers no waker, because the listener polls ten times per second.
async fn pause(client: &Client) {
    let until = client.now().saturating_add(PAUSE);
    let is_over =
        |_: &mut Context<'_>| if client.now() >= until { Poll::Ready(()) } else { Poll::Pending };
    poll_fn(is_over).await;
}

/// Returns the error code, or `None` if the outcome of the change is unknown.
fn refusal(error: Error) -> Option<ErrorCode> {
    code_of(&error)
}

/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(50);
/// The time after which a transfer of the leadership counts as failed: four election timeouts at
/// the default.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// The time within which a member's status shows that a connection has closed.
const DISCONNECT_NOTICE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            config::Config,
            id::{Boot, ClusterId, StoreId},
        },
        core::node::Restored,
        driver::{Host, Inbox, Log, MemoryNetwork},
    };

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    /// Returns the status of member 1, in a cluster of servers that can take new ids.
    fn status(voters: &[NodeId]) -> Status {
        let config = Config::founding(ClusterId::named("test"), id(1), [id(1)]).build().unwrap();
        let inbox = Inbox::new();
        let network = MemoryNetwork::new().connect(id(1), inbox.clone());
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 });
        let host = Host::builder(config)
            .transport(network, inbox)
            .open(Log::Memory.with(restored))
            .unwrap();
        let members = voters.iter().map(|voter| (*voter, MemberEntry::new(true, None))).collect();
        Status { members, id_modulus: Some(numbered::MODULUS), ..host.node().status() }
    }

    /// Returns the plan of an incremental request, while no addresses are published.
    fn plan(joining: &str, leaving: &str, status: &Status) -> Option<ReconfigPlan> {
        let request = ReconfigRequest { joining, leaving, members: "", config_id: -1 };
        let request = Reconfig::new(&request, Identities::default(), Duration::ZERO);
        ReconfigPlan::of(&request, status, &BTreeMap::new())
    }

    #[test]
    fn a_server_leaves_by_its_number_or_its_id_unless_no_voter_would_remain() {
        // Server 2 has taken a new member id, which is equal to 2 modulo `MODULUS`.
        let replaced = id(numbered::MODULUS.get() + 2);
        let status = status(&[id(1), replaced]);
        for leaving in ["2", &replaced.to_string()] {
            assert_eq!(plan("", leaving, &status).unwrap().remove, [replaced]);
        }
        // Only the joining observer would remain. Its ports are arbitrary.
        assert_eq!(plan("3=c:1:2:observer;3", "1,2", &status), None);
    }

    #[test]
    fn server_zero_is_known_by_its_number() {
        // No id can be 0, so the first id of server 0 is `MODULUS`.
        let zero = id(numbered::MODULUS.get());
        let status = status(&[id(1), zero]);
        assert_eq!(plan("", "0", &status).unwrap().remove, [zero]);
        let unchanged = plan("server.0=a:10:20;30", "", &status).unwrap();
        assert!(unchanged.add.is_empty() && unchanged.addresses.contains_key(&zero));
    }

    #[test]
    fn an_observer_that_could_be_taken_for_a_voter_is_added_under_its_marker() {
        let marker = observer_marker(id(2), numbered::MODULUS).unwrap();
        let unknown = status(&[id(1)]);
        let configured = Status { configured: [id(2)].into(), ..unknown.clone() };
        let removed = Status { removed_applicants: [id(2)].into(), ..unknown.clone() };
        // Only a server that no configuration can list as a voter is added under its own id.
        for (status, added) in [(unknown, id(2)), (configured, marker), (removed, marker)] {
            assert_eq!(plan("2=b:1:2:observer;3", "", &status).unwrap().add, [added]);
        }
    }
}
