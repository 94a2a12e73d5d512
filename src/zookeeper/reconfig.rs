//! Membership changes through ZooKeeper's `reconfig`.
//!
//! Members change one at a time, so a `reconfig` of several is not atomic. New members are first
//! added as learners. Their addresses are then published in `/zookeeper/config` so that peers can
//! reach them, and they are promoted once they have caught up. Leaving members are removed last. A
//! failure does not roll back the earlier steps.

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
    client::{Client, Error},
    driver::numbered,
    id::NodeId,
    node::{Consistency, MemberEntry, MembershipError, RequestError, Status, observer_marker},
    op::{Identities, OpError, Outcome, Rights, Stat},
    path::Path,
    zookeeper::{
        acl::code_of,
        code::ErrorCode,
        options::ServerAddress,
        record::ReconfigRequest,
        servers::{self, Numbering, Server},
        system_znodes::CONFIG,
    },
};

/// A `reconfig` request, with the identities of its client.
#[derive(Clone, Debug)]
pub(super) struct Reconfig {
    joining: String,
    leaving: String,
    members: String,
    config_id: i64,
    who: Identities,
    /// The deadline for the response.
    until: Duration,
}

/// The `reconfig` requests in progress, one per connection.
pub(super) struct Reconfigs {
    /// A superuser client. The requester's permission is checked separately.
    client: Client,
    waker: Waker,
    is_enabled: bool,
    /// Whether one of the requests is changing the membership.
    busy: Arc<AtomicBool>,
    running: Vec<Running>,
}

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
    pub(super) fn new(asked: &ReconfigRequest<'_>, who: Identities, until: Duration) -> Self {
        Self {
            joining: asked.joining.to_owned(),
            leaving: asked.leaving.to_owned(),
            members: asked.members.to_owned(),
            config_id: asked.config_id,
            who,
            until,
        }
    }

    /// Returns the request with the member id of server 0 in place of its number, which clients
    /// read in the configuration, but which is not a valid id.
    fn with_id_of_server_zero(&self, status: &Status) -> Self {
        let numbering = Numbering(status.id_modulus);
        let zeros = status.members.iter().filter(|(id, _)| numbering.number(**id) == 0);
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
    pub(super) fn new(client: &Client, waker: Waker, is_enabled: bool) -> Self {
        let client = client.with_identities(Identities::superuser());
        Self { client, waker, is_enabled, busy: Arc::default(), running: Vec::new() }
    }

    pub(super) fn begin(&mut self, connection: u64, asked: Reconfig) {
        let client = self.client.clone();
        let busy = Arc::clone(&self.busy);
        let is_enabled = self.is_enabled;
        let change = Box::pin(async move {
            if !is_enabled {
                return Reconfigured::Refused(ErrorCode::ReconfigDisabled);
            }
            match reconfigure(client, asked, busy).await {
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
struct Plan {
    add: Vec<NodeId>,
    /// The marker for each observer in `add`, if its server can take new ids. A *marker* is a
    /// member id that holds the server's place until the server's real id replaces it.
    markers: BTreeMap<NodeId, NodeId>,
    /// The servers to promote. These are server numbers, because a server may take a new member id
    /// meanwhile.
    promote: Vec<NodeId>,
    remove: Vec<NodeId>,
    /// The members for which the request lists other addresses than the published ones.
    moved: Vec<NodeId>,
    /// The addresses that the request lists, by server number.
    addresses: BTreeMap<NodeId, ServerAddress>,
}

impl Plan {
    /// Returns `None` if the request is malformed or the resulting membership is invalid.
    fn of(
        asked: &Reconfig,
        status: &Status,
        written: &BTreeMap<NodeId, ServerAddress>,
    ) -> Option<Self> {
        let asked = asked.with_id_of_server_zero(status);
        let now = &status.members;
        let mut stays = BTreeSet::new();
        let joining = if asked.members.is_empty() {
            let leaving = items(&asked.leaving).map(|item| NodeId::new(item.parse().ok()?));
            let leaving = leaving.collect::<Option<BTreeSet<NodeId>>>()?;
            let leaves = |id| leaving.contains(&id) || leaving.contains(&status.server_number(id));
            stays.extend(now.keys().copied().filter(|id| !leaves(*id)));
            // A joining server must have a client address.
            let has_client = |server: &Server| server.address.client.is_some();
            parse_joining(&asked.joining).filter(|servers| servers.iter().all(has_client))?
        } else {
            parse_members(&asked.members)?
        };
        let mut plan = Self::default();
        let mut has_voter = stays.iter().any(|id| now[id].voter);
        for Server { id, votes, address } in joining {
            let server = status.server_number(id);
            let id =
                if now.contains_key(&id) { id } else { status.member_id(server).unwrap_or(id) };
            match now.get(&id) {
                None if votes => plan.add.push(id),
                None => plan.add_observer(id, status),
                // Demoting a voter to a learner is not supported.
                Some(member) if member.voter && !votes => return None,
                Some(_) => {}
            }
            if votes && now.get(&id).is_none_or(|member| !member.voter) {
                plan.promote.push(server);
            }
            if written.get(&id).is_some_and(|published| published.differs_from(&address)) {
                plan.moved.push(id);
            }
            has_voter |= votes;
            if plan.addresses.insert(server, address).is_some() {
                return None;
            }
        }
        let is_listed = |id: &NodeId| plan.addresses.contains_key(&status.server_number(*id));
        plan.remove =
            now.keys().filter(|id| !stays.contains(id) && !is_listed(id)).copied().collect();
        let kept =
            stays.iter().filter_map(|id| Some((status.server_number(*id), written.get(id)?)));
        let listed = plan.addresses.iter().map(|(server, address)| (*server, address));
        let by_server: BTreeMap<NodeId, &ServerAddress> = kept.chain(listed).collect();
        let mut places = BTreeSet::new();
        let is_unique = by_server
            .into_values()
            .flat_map(ServerAddress::places)
            .all(|place| places.insert(place));
        if !is_unique || !has_voter {
            return None;
        }
        Some(plan)
    }

    /// Adds an observer. If the leader could take it for a voter that has lost its disk, a marker
    /// holds its place first.
    fn add_observer(&mut self, id: NodeId, status: &Status) {
        let marker = match status.id_modulus {
            Some(numbered::MODULUS) => observer_marker(id, numbered::MODULUS),
            _ => None,
        };
        let Some(marker) = marker else { return self.add.push(id) };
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

/// Parses a complete list of servers. `zkCli.sh` appends a version to the contents of a file, but
/// only the request's own field is a condition.
fn parse_members(text: &str) -> Option<Vec<Server>> {
    items(text).filter(|item| !item.starts_with(servers::VERSION)).map(Server::parse).collect()
}

/// Returns whether a member is known or likely to run.
fn is_running(status: &Status, id: NodeId) -> bool {
    match status.peers.get(&id) {
        Some(peer) => peer.connected,
        None => status.members.get(&id).is_some_and(|member| member.store.is_some()),
    }
}

/// Returns the plan for a request, and the status on which it is based.
async fn make_plan(
    client: &Client,
    config: &Path,
    asked: &Reconfig,
) -> Result<(Plan, Status), Option<ErrorCode>> {
    let retry_until = client.now().saturating_add(DISCONNECT_NOTICE_MAX).min(asked.until);
    loop {
        let (data, _) = client.get(config, Consistency::Linearizable).await.map_err(refusal)?;
        let status = client.status().await.map_err(refusal)?;
        let text = String::from_utf8_lossy(&data);
        if asked.config_id != -1 && asked.config_id != servers::version(&text) {
            return Err(Some(ErrorCode::BadVersion));
        }
        let plan = Plan::of(asked, &status, &servers::addresses(&text));
        let plan = plan.ok_or(Some(ErrorCode::BadArguments))?;
        // A running server keeps its sockets, and would publish its old addresses again.
        if !plan.moved.iter().any(|id| is_running(&status, *id)) {
            return Ok((plan, status));
        }
        // The server may have stopped a moment ago.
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
    asked: Reconfig,
    busy: Arc<AtomicBool>,
) -> Result<(Bytes, Stat), Option<ErrorCode>> {
    let config = Path::new(CONFIG).map_err(|_| None)?;
    let (plan, status) = make_plan(&client, &config, &asked).await?;
    let seen = client.with_identities(asked.who).view().await.map_err(refusal)?;
    if !seen.allows(&config, Rights::WRITE) {
        return Err(Some(ErrorCode::NoAuth));
    }
    if busy.swap(true, Ordering::AcqRel) {
        return Err(Some(ErrorCode::ReconfigInProgress));
    }
    let _busy = Busy(busy);
    let until = asked.until;
    let takes_new_ids = status.id_modulus == Some(numbered::MODULUS);
    let change = Change {
        client,
        config,
        until,
        takes_new_ids,
        changed: false,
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
    until: Duration,
    /// Whether the leader replaces a member whose server answers with another id.
    takes_new_ids: bool,
    /// Whether any step has been applied.
    changed: bool,
    /// The unresponsive voters without which the last step would have left no quorum.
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
    async fn make(mut self, plan: Plan) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        for &id in &plan.add {
            self.step(Step::Add(id), &plan).await?;
        }
        if !plan.add.is_empty() {
            self.write(&plan.addresses, None).await?;
        }
        for &id in &plan.promote {
            self.step(Step::Promote(id), &plan).await?;
        }
        let own = self.client.status().await.map_err(refusal)?.id;
        self.remove(plan.remove.iter().copied().filter(|&id| id != own).collect(), &plan).await?;
        // A removed member cannot write, so write the configuration first.
        let leaves = if plan.remove.contains(&own) { Some(own) } else { None };
        let written = self.write(&plan.addresses, leaves).await?;
        if leaves.is_some() {
            self.step(Step::Remove(own), &plan).await?;
        }
        Ok(written)
    }

    /// Removes members in an order that keeps a quorum of responsive voters, if there is such an
    /// order. Unresponsive voters may have to be removed first.
    async fn remove(
        &mut self,
        mut leaving: Vec<NodeId>,
        plan: &Plan,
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
                (Err(_), Some(next)) if next > 0 => leaving[..=next].rotate_right(1),
                (Err(why), _) => return Err(why),
            }
        }
        Ok(())
    }

    /// Applies one step, retrying until the deadline.
    async fn step(&mut self, mut step: Step, plan: &Plan) -> Result<(), Option<ErrorCode>> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let asked = match step {
                Step::Add(id) => self.client.add_learner(id),
                Step::Promote(server) => match self.learner_of(server, attempts).await? {
                    Some(id) => self.client.promote(id),
                    None => return Ok(()),
                },
                Step::Remove(id) => self.client.remove(id),
            };
            let why = match asked.await {
                Ok(()) => {
                    self.changed = true;
                    return Ok(());
                }
                Err(Error::Request(RequestError::Membership(why))) => why,
                Err(Error::Request(RequestError::NoMajorityLeft { silent })) => {
                    self.silent = silent;
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                Err(error) => return Err(refusal(error)),
            };
            let is_late = self.client.now() >= self.until;
            match (why, step) {
                // The server must take a new id. Until it has, an unused id holds its address.
                (MembershipError::IdReused(id), Step::Add(_)) if self.takes_new_ids && !is_late => {
                    let random = crate::random::bytes().map_err(|_| None)?;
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
                (MembershipError::UnderWay, _) if !self.changed || is_late => {
                    return Err(Some(ErrorCode::ReconfigInProgress));
                }
                (MembershipError::NotCaughtUp { .. }, _) if is_late => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                (MembershipError::RemovesLeader, Step::Remove(id)) if !is_late => {
                    self.replace_leader(id, plan).await?;
                }
                (MembershipError::UnderWay | MembershipError::NotCaughtUp { .. }, _) => {}
                (MembershipError::RemovesLeader, _) => {
                    return Err(Some(ErrorCode::NewConfigNoQuorum));
                }
                _ => return Err(Some(ErrorCode::BadArguments)),
            }
            pause(&self.client).await;
        }
    }

    /// Returns each learner of `server` in turn, or `None` once the server votes.
    async fn learner_of(
        &self,
        server: NodeId,
        turn: usize,
    ) -> Result<Option<NodeId>, Option<ErrorCode>> {
        let status = self.client.status().await.map_err(refusal)?;
        let members = status.members.iter().filter(|(id, _)| status.server_number(**id) == server);
        let members: Vec<(&NodeId, &MemberEntry)> = members.collect();
        if members.iter().any(|(_, member)| member.voter) {
            return Ok(None);
        }
        // A concurrent change may have removed the server.
        let at = turn.checked_rem(members.len()).ok_or(Some(ErrorCode::ReconfigInProgress))?;
        Ok(Some(*members[at].0))
    }

    /// Transfers leadership from a leaving leader to a voter that stays, and waits for the result.
    async fn replace_leader(
        &mut self,
        leader: NodeId,
        plan: &Plan,
    ) -> Result<(), Option<ErrorCode>> {
        let status = self.client.status().await.map_err(refusal)?;
        if status.leader != Some(leader) {
            return Ok(());
        }
        let excluded = plan.remove.iter().chain(&self.tried_leaders).copied().collect();
        let Some(next) = status.next_leader(&excluded) else {
            self.tried_leaders.clear();
            return Ok(());
        };
        // A transport need not report that a voter is down, so the next attempt takes another one.
        self.tried_leaders.insert(next);
        // A failed transfer is detected by the next attempt to remove the leader.
        let _ = self.client.transfer_leader(next).await;
        // Wait instead of asking again, because each request for a transfer would make the leader
        // reject writes for another election timeout.
        let until = self.client.now().saturating_add(TRANSFER_MAX).min(self.until);
        while self.client.now() < until
            && self.client.status().await.map_err(refusal)?.leader == Some(leader)
        {
            pause(&self.client).await;
        }
        Ok(())
    }

    /// Writes `/zookeeper/config` without the member `leaves`. Returns the new data and stat.
    async fn write(
        &self,
        addresses: &BTreeMap<NodeId, ServerAddress>,
        leaves: Option<NodeId>,
    ) -> Result<(Bytes, Stat), Option<ErrorCode>> {
        loop {
            let read = self.client.get(&self.config, Consistency::Linearizable);
            let (data, stat) = read.await.map_err(refusal)?;
            let mut status = self.client.status().await.map_err(refusal)?;
            status.members.retain(|id, _| Some(*id) != leaves);
            let written = servers::addresses(&String::from_utf8_lossy(&data));
            let address =
                |id| addresses.get(&status.server_number(id)).or(written.get(&id)).cloned();
            let text = Bytes::from(servers::text(&status.members, address, status.zxid));
            let set = self.client.set(&self.config, text.clone(), Some(stat.version));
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
/// The time after which a transfer of the leadership counts as failed: four election timeouts.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// The time within which a member's status shows that a connection has closed.
const DISCONNECT_NOTICE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::Config,
        driver::{Host, Inbox, Log, MemoryNetwork},
        id::{Boot, ClusterId, StoreId},
        node::Restored,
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
        let host = Host::new(config, Log::Memory, restored, network, inbox).unwrap();
        let members = voters.iter().map(|voter| (*voter, MemberEntry::new(true, None))).collect();
        Status { members, id_modulus: Some(numbered::MODULUS), ..host.node().status() }
    }

    fn plan(joining: &str, leaving: &str, status: &Status) -> Option<Plan> {
        let request = ReconfigRequest { joining, leaving, members: "", config_id: -1 };
        let asked = Reconfig::new(&request, Identities::default(), Duration::ZERO);
        Plan::of(&asked, status, &BTreeMap::new())
    }

    #[test]
    fn a_server_leaves_by_its_number_or_its_id_unless_no_voter_would_remain() {
        let replaced = id(numbered::MODULUS.get() + 2);
        let status = status(&[id(1), replaced]);
        for leaving in ["2", &replaced.to_string()] {
            assert_eq!(plan("", leaving, &status).unwrap().remove, [replaced]);
        }
        assert_eq!(plan("3=c:1:2:observer;3", "1,2", &status), None);
    }

    #[test]
    fn server_zero_is_known_by_its_number() {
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
        for (status, added) in [(unknown, id(2)), (configured, marker), (removed, marker)] {
            assert_eq!(plan("2=b:1:2:observer;3", "", &status).unwrap().add, [added]);
        }
    }
}
