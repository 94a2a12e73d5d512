//! The `health` command.

use std::time::Duration;

use clap::Args;
use quorate::{Client, NodeId, status::Status};
use serde_json::json;

use crate::{
    cluster::{Cluster, time},
    failure::Failure,
    fleet::Fleet,
    member_names::{MemberNames, is_server_number},
    print, status,
    status::LOST_QUORUM,
};

#[derive(Args)]
pub(crate) struct Health {
    /// Time to wait for a leader that can reach a quorum
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "5s")]
    timeout: Duration,
}

impl Health {
    /// Succeeds if a quorum confirms a read. A member's own status may name a leader that is gone.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        // A member reports its own status even without a leader, which explains a failure. The
        // request runs during the wait for a quorum, and is not waited for afterwards.
        let mut local_status = client.status();
        let current = status::current(&client, self.timeout);
        let local_status = local_status.try_take().and_then(Result::ok);
        let known = current.as_ref().ok().or(local_status.as_ref());
        let names = known.map(|status| member_names(cluster, &client, status));
        let names = names.unwrap_or_default();
        let mut troubles = known.map(|status| status::troubles(status, &names)).unwrap_or_default();
        // Unlike a `Member`, a numbered server cannot tell that the others have lost their disks.
        if current.is_err() && known.is_some_and(|status| status.configured.len() > 1) {
            troubles.push(format!("no quorum. {LOST_QUORUM}"));
        }
        let leader = current.as_ref().ok().and_then(|status| status.leader);
        // Unlike the health, readiness concerns only this member, which may for example lag.
        let is_ready = current.as_ref().is_ok_and(|status| status.check_ready().is_ok());
        if cluster.json {
            let line = json!({
                "healthy": leader.is_some(),
                "leader": leader.map(NodeId::as_u64),
                "leader_text": leader.map(|leader| leader.to_string()),
                "leader_address": leader.and_then(|leader| names.address(leader)),
                "ready": is_ready,
                "troubles": troubles,
            });
            // A closed pipe must not turn a failure into a success.
            print::say_if_open(&print::json(&line));
        } else {
            let verdict = leader
                .map(|leader| format!("healthy: member {} is the leader", names.brief(leader)));
            print::say_if_open(verdict.as_deref().unwrap_or("unhealthy"));
            for trouble in troubles {
                print::say_if_open(&format!("trouble: {}", print::line(&trouble)));
            }
        }
        // The exit code tells a cluster that is unreachable from one that answers but has no
        // quorum.
        match (current, local_status) {
            (Ok(_), _) if leader.is_some() => Ok(()),
            (Err(failure), None) => Err(failure),
            // The other members may well have a quorum.
            (Err(_), Some(Status { id, leader: Some(_), waiting: Some(waiting), .. })) => {
                let why = print::line(&names.annotate(&waiting.to_string()));
                Err(Failure::failed(format!("member {} does not serve: {why}", names.brief(id))))
            }
            _ => Err(Failure::failed("the cluster has no leader that can reach a quorum")),
        }
    }
}

/// Returns the addresses that the output needs. A status lacks the member's own address, and
/// finding it costs further connections. This command may run often as a probe, so it looks for
/// that address only if the output may show it: if the member is the leader, or reports a trouble.
fn member_names(cluster: &Cluster, client: &Client, status: &Status) -> MemberNames {
    let peers = MemberNames::of_peers([status]);
    // The text shows a server of `quorate serve` by its number alone, but JSON has the address.
    let is_shown_as_leader =
        status.leader == Some(status.id) && (cluster.json || !is_server_number(status.id));
    if is_shown_as_leader || !status::troubles(status, &peers).is_empty() {
        return Fleet::new(cluster, client.clone()).names(status);
    }
    peers
}
