//! The `members` and `transfer-leader` commands.
//!
//! A cluster that serves ZooKeeper clients lists its servers in the znode `/zookeeper/config`, from
//! which the other servers learn the address of a new one.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use quorate::{
    Consistency, NodeId, Path,
    client::{Client, Error},
    error::{MembershipError, RequestError, SubmitError},
    status::Status,
    tree::OpError,
};
use serde_json::json;

use crate::{
    cluster::{Cluster, member_id, time},
    failure::Failure,
    fleet::Fleet,
    member_names::MemberNames,
    print, progress, status,
};

#[derive(Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Subcommand)]
enum Change {
    /// Move the votes of a cluster with founders to the instances at these addresses
    SetVoters(SetVoters),
    /// Add a member as a learner, which receives the data but does not vote
    Add(Add),
    /// Make a learner a voter, once it has caught up
    Promote(Promote),
    /// Remove a member permanently; its id cannot be used again
    Remove(Remove),
}

#[derive(Args)]
struct SetVoters {
    /// All addresses that should vote, separated by spaces or commas. Start a new instance first
    #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',')]
    addresses: Vec<String>,
    /// Time to wait for new members to catch up, and for the votes to move
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "5m")]
    wait: Duration,
}

#[derive(Args)]
struct Add {
    /// Id of the new member, which the cluster must never have used
    #[arg(value_parser = member_id)]
    id: NodeId,
    /// Member port of the new server, which is published in /zookeeper/config. Omit it if the
    /// members already know the address
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    address: Option<String>,
    /// Address of the new server for ZooKeeper clients, to publish along with its member port
    #[arg(long, value_name = "HOST:PORT", value_parser = address, requires = "address")]
    client: Option<String>,
}

#[derive(Args)]
struct Promote {
    /// Id of the learner, as listed by `quorate members`
    #[arg(value_parser = member_id)]
    id: NodeId,
    /// Time to wait for the learner to catch up
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "60s")]
    wait: Duration,
}

#[derive(Args)]
struct Remove {
    /// Id of the member, as listed by `quorate members`
    #[arg(value_parser = member_id)]
    id: NodeId,
    /// Proceed even if the reachable voters are not a quorum afterwards. The cluster is then
    /// unavailable until enough of the others return
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub(crate) struct TransferLeader {
    /// Id of the voter that becomes the leader [default: another voter that is reachable]
    #[arg(value_parser = member_id)]
    id: Option<NodeId>,
}

impl Members {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let Some(change) = &self.change else { return list(&client, cluster) };
        let status = status::current(&client, TIMEOUT)?;
        let names = Fleet::new(cluster, client.clone()).names(&status);
        match change {
            Change::SetVoters(set) => set.run(&client),
            Change::Add(add) => add.run(&client, &status, &names),
            Change::Promote(promote) => promote.run(&client, &status, &names),
            Change::Remove(remove) => remove.run(&client, &status, &names),
        }
    }
}

fn list(client: &Client, cluster: &Cluster) -> Result<(), Failure> {
    // An instance that has not joined knows no members. The wait for a quorum moves on from it.
    if !client.status().wait()?.belongs {
        status::current(client, TIMEOUT)?;
    }
    let statuses = Fleet::new(cluster, client.clone()).statuses()?;
    let status = &statuses.asked;
    let mut rows = Vec::new();
    for &id in status.members.keys() {
        let (role, state) = role_and_state(status, id);
        let address = statuses.address(id);
        if cluster.json {
            // The table omits the address of a standalone server, which would only repeat
            // `--connect`. JSON has it all the same.
            let address = statuses.names.address(id);
            let line = json!({
                "id": id.as_u64(),
                "id_text": id.to_string(),
                "role": role,
                "address": address.unwrap_or_default(),
                "state": state,
            });
            print::say(&print::json(&line))?;
        }
        let address = print::line(address.unwrap_or_default());
        rows.push(vec![id.to_string(), role.into(), state.into(), address]);
    }
    if cluster.json { Ok(()) } else { print::table(&["ID", "ROLE", "STATE", "ADDRESS"], &rows) }
}

/// Returns the role and the state of member `id`, as the member with this `status` sees them. The
/// state `asked` marks that member itself. The state of any other is empty if the transport reports
/// no connections.
pub(crate) fn role_and_state(status: &Status, id: NodeId) -> (&'static str, &'static str) {
    let role = match status.members.get(&id) {
        _ if status.leader == Some(id) => "leader",
        Some(member) if member.voter => "voter",
        _ => "learner",
    };
    let state = match status.peers.get(&id) {
        _ if status.full_disks.contains(&id) => "disk full",
        Some(peer) if !peer.connected => "silent",
        Some(_) => "answers",
        None if id == status.id => "asked",
        None => "",
    };
    (role, state)
}

impl SetVoters {
    fn run(&self, client: &Client) -> Result<(), Failure> {
        let describe = || "waiting for the votes to move".to_owned();
        progress::report(describe, || client.set_voters(&self.addresses, self.wait).wait())
            .map_err(|error| Failure::of_superuser("a membership change", error))?;
        print::note(format_args!("the voters are {}", self.addresses.join(", ")));
        print::note("give the instances this list as their founders, for their next start");
        Ok(())
    }
}

impl Add {
    /// Adds the learner and publishes its address. Repeating it completes an interrupted run.
    fn run(&self, client: &Client, status: &Status, names: &MemberNames) -> Result<(), Failure> {
        let id = self.id;
        let name = names.brief(id);
        let member = status.members.get(&id).copied();
        if member.is_some_and(|member| member.voter) {
            // A restored cluster adds and promotes its configured servers by itself, so this is no
            // error. An address is refused, because it may be meant for another server.
            if self.address.is_none() {
                print::note(format_args!("member {name} is already a voter"));
                return Ok(());
            }
            return Err(Failure::failed(format!("member {name} is already a voter")));
        }
        // This only checks that the address can be published. The check comes first because an id
        // can be added only once, so a wrong addition cannot be undone.
        self.edited_config(client)?;
        if member.is_none() {
            retry(TIMEOUT, || client.add_learner(id).wait())
                .map_err(|error| change_failure(error, names))?;
        }
        let start = Instant::now();
        while let Some((text, version)) = self.edited_config(client)? {
            match client.set(&config_path(), text, Some(version)).wait() {
                Ok(_) => break,
                // The servers also update the znode when the membership changes, so the edit is
                // repeated on the new version.
                Err(error)
                    if matches!(error.op(), Some(OpError::BadVersion { .. }))
                        && start.elapsed() < TIMEOUT => {}
                Err(error) => return Err(change_failure(error, names)),
            }
        }
        print::note(format_args!(
            "member {name} is a learner; `quorate members promote {id}` makes it a voter"
        ));
        Ok(())
    }

    /// Returns `/zookeeper/config` with a line for the new member, and the znode's version.
    /// Returns `None` if no address was given.
    fn edited_config(&self, client: &Client) -> Result<Option<(String, u64)>, Failure> {
        let Some(address) = &self.address else { return Ok(None) };
        let (data, stat) = match client.get(&config_path(), Consistency::Linearizable).wait() {
            Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => {
                return Err(Failure::failed(format!(
                    "cannot publish {address}: only a cluster that serves ZooKeeper clients has \
                     {CONFIG}; omit the address, and configure it on the members"
                )));
            }
            read => read?,
        };
        let own_prefix = format!("server.{}=", self.id);
        let old = String::from_utf8_lossy(&data);
        let mut text = String::new();
        for line in
            old.lines().filter(|line| line.starts_with("server.") && !line.starts_with(&own_prefix))
        {
            if line.contains(&format!("={address}:")) {
                return Err(Failure::failed(format!(
                    "{address} is the address of another member ({line}): remove that one first"
                )));
            }
            text += &format!("{line}\n");
        }
        let client_address =
            self.client.as_ref().map(|address| format!(";{address}")).unwrap_or_default();
        // As in ZooKeeper, the version of the configuration is a zxid, in hexadecimal.
        let version = client.status().wait()?.zxid.as_u64();
        // The 0 fills the place of ZooKeeper's election port, which quorate does not use. An
        // observer is ZooKeeper's word for a learner.
        text += &format!("{own_prefix}{address}:0:observer{client_address}\nversion={version:x}");
        Ok(Some((text, stat.version)))
    }
}

impl Promote {
    fn run(&self, client: &Client, status: &Status, names: &MemberNames) -> Result<(), Failure> {
        let id = self.id;
        let name = names.brief(id);
        let describe = || format!("waiting for member {name} to catch up");
        // This only checks that the id is a member's, because `add_voter` would add any other.
        is_voter(status, id, names)?;
        let server = status.server_number(id);
        progress::report(describe, || client.add_voter(server, self.wait).wait())
            .map_err(|error| change_failure(error, names))?;
        print::note(format_args!("member {name} is a voter"));
        Ok(())
    }
}

impl Remove {
    fn run(&self, client: &Client, status: &Status, names: &MemberNames) -> Result<(), Failure> {
        let id = self.id;
        let name = names.brief(id);
        // This only checks that the id is that of a member.
        is_voter(status, id, names)?;
        // Handing over first avoids the pause of an election after the leader's removal. A sole
        // voter has no other to hand over to.
        if status.leader == Some(id)
            && status.members.values().filter(|member| member.voter).count() > 1
        {
            transfer(client, successor(status)?, names)?;
        }
        let remove = || if self.force { client.force_remove(id) } else { client.remove(id) }.wait();
        match retry(TIMEOUT, remove) {
            Ok(()) => {}
            // A member that removes itself may close the connection before it responds.
            Err(error)
                if error.outcome_unknown()
                    && status::current(client, TIMEOUT)
                        .is_ok_and(|status| !status.members.contains_key(&id)) => {}
            Err(error) => return Err(change_failure(error, names)),
        }
        print::note(format_args!("member {name} was removed"));
        Ok(())
    }
}

impl TransferLeader {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let status = status::current(&client, TIMEOUT)?;
        let to = self.id.map_or_else(|| successor(&status), Ok)?;
        let names = Fleet::new(cluster, client.clone()).names(&status);
        if !is_voter(&status, to, &names)? {
            let name = names.brief(to);
            let command = if status.voter_list.addresses.is_empty() {
                format!("promote {to}")
            } else {
                "set-voters".to_owned()
            };
            return Err(Failure::failed(format!(
                "member {name} is a learner: run `quorate members {command}` first"
            )));
        }
        transfer(&client, to, &names)
    }
}

/// Transfers the leadership, and waits until `to` has it.
fn transfer(client: &Client, to: NodeId, names: &MemberNames) -> Result<(), Failure> {
    let name = names.brief(to);
    retry(TIMEOUT, || client.transfer_leader(to).wait()).map_err(|error| {
        Failure::of_superuser("a leadership transfer", error).reworded(|why| names.annotate(why))
    })?;
    // A transfer that was accepted but then fails is not requested again. The leader accepts no
    // writes while it waits for `to`, so each attempt would pause the cluster.
    let start = Instant::now();
    while client.status().wait()?.leader != Some(to) {
        if start.elapsed() >= TRANSFER_TIMEOUT {
            return Err(Failure::failed(format!(
                "member {name} did not become the leader within {TRANSFER_TIMEOUT:?}: check that \
                 it is running and has caught up"
            )));
        }
        thread::sleep(RETRY_DELAY);
    }
    print::note(format_args!("member {name} is the leader"));
    Ok(())
}

/// Chooses a voter to replace the leader. One with a full disk is excluded, because it would at
/// once give up the leadership.
fn successor(status: &Status) -> Result<NodeId, Failure> {
    quorate::internal::next_leader(status, &status.full_disks)
        .ok_or_else(|| Failure::failed("no other voter is available to become the leader"))
}

/// Returns whether `id` is a voter. Fails if it is not a member.
fn is_voter(status: &Status, id: NodeId, names: &MemberNames) -> Result<bool, Failure> {
    status.members.get(&id).map(|member| member.voter).ok_or_else(|| {
        let members = names.brief_list(&status.members.keys().copied().collect());
        Failure::failed(format!("id {id} is not a member; the members are {members}"))
    })
}

/// Repeats a request for at most `timeout`, while it is rejected for a reason that will pass.
fn retry(timeout: Duration, request: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
    let start = Instant::now();
    loop {
        let result = request();
        let is_transient = matches!(
            result,
            Err(Error::Submit(
                SubmitError::NoLeader | SubmitError::Membership(MembershipError::UnderWay)
            ) | Error::Request(RequestError::Membership(
                MembershipError::UnderWay | MembershipError::NotCaughtUp { .. }
            )))
        );
        if !is_transient || start.elapsed() >= timeout {
            return result;
        }
        thread::sleep(RETRY_DELAY);
    }
}

fn change_failure(error: Error, names: &MemberNames) -> Failure {
    Failure::of_superuser("a membership change", error).reworded(|why| names.annotate(why))
}

/// Parses an address that is valid in a line of `/zookeeper/config`.
fn address(text: &str) -> Result<String, String> {
    // In that line, further ports follow the host, so an IPv6 address needs its brackets.
    let is_unambiguous = text.starts_with('[') || text.matches(':').count() == 1;
    let has_port = text.rsplit(':').next().is_some_and(|port| port.parse() != Ok(0_u16));
    let is_valid =
        quorate::internal::is_address(text) && text.is_ascii() && is_unambiguous && has_port;
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "must be HOST:PORT, with an IPv6 address in brackets".to_owned())
}

fn config_path() -> Path {
    CONFIG.parse().expect("the path is valid")
}

const CONFIG: &str = "/zookeeper/config";
/// The time for which a command waits for a quorum, or repeats a request that is refused for now.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The time to wait for a transfer. The leader abandons one after an election timeout, plus up to
/// four more if the target lags.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
