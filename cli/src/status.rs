//! The `status` and `members` commands.

use std::collections::BTreeSet;

use clap::Args;
use quorate::{NodeId, node};
use serde_json::json;

use crate::{cluster::Cluster, ended::Failure, print};

#[derive(Args)]
pub(crate) struct Status {}

#[derive(Args)]
pub(crate) struct Members {}

impl Status {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let status = cluster.client()?.status().wait()?;
        let troubles = troubles(&status);
        let voters = status.members.values().filter(|it| it.voter).count();
        let predecessors: Vec<_> = status.predecessors.iter().map(ToString::to_string).collect();
        if cluster.json {
            let line = json!({
                "member": status.id.as_u64(),
                "role": format!("{:?}", status.role).to_lowercase(),
                "leader": status.leader.map(NodeId::as_u64),
                "term": status.term,
                "applied": status.applied,
                "zxid": status.zxid.as_u64(),
                "lineage": status.lineage.to_string(),
                "predecessors": predecessors,
                "configured": status.configured.iter().map(|it| it.as_u64()).collect::<Vec<_>>(),
                "release": status.release.to_string(),
                "members": status.members.len(),
                "voters": voters,
                "znodes": status.znodes,
                "sessions": status.sessions,
                "tree_bytes": status.tree_bytes,
                "log_bytes": status.disk.log_bytes,
                "snapshot_bytes": status.disk.snapshot_bytes,
                "free_bytes": status.disk.free_bytes,
                "troubles": troubles,
            });
            return print::say(&line.to_string());
        }
        let leader = match status.leader {
            Some(leader) => format!("member {leader}, in term {}", status.term),
            None => "none is known".to_owned(),
        };
        let lineage = match predecessors.first() {
            Some(parent) => format!("{}, restored from {parent}", status.lineage),
            None => status.lineage.to_string(),
        };
        let disk = status.disk;
        for (name, value) in [
            ("asked", format!("member {}", status.id)),
            ("leader", leader),
            ("members", format!("{}, of which {voters} vote", status.members.len())),
            ("release", status.release.to_string()),
            ("lineage", lineage),
            ("transaction", status.zxid.to_string()),
            ("znodes", format!("{}, {} bytes", status.znodes, status.tree_bytes)),
            ("sessions", status.sessions.to_string()),
            ("disk", format!("log {} bytes, snapshots {}", disk.log_bytes, disk.snapshot_bytes)),
        ] {
            print::say(&format!("{name:<12}{value}"))?;
        }
        troubles
            .iter()
            .try_for_each(|it| print::say(&format!("{:<12}{}", "trouble", print::line(it))))
    }
}

impl Members {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let status = cluster.client()?.status().wait()?;
        let mut rows = Vec::new();
        for (id, member) in &status.members {
            let leads = status.leader == Some(*id);
            let role = match member.voter {
                _ if leads => "leader",
                true => "voter",
                false => "learner",
            };
            let peer = status.peers.get(id);
            let mut state = match peer {
                Some(peer) if !peer.connected => "silent",
                Some(_) => "answers",
                None if *id == status.id => "asked",
                None => "",
            };
            if status.full_disks.contains(id) {
                state = "disk full";
            }
            let address = peer.map_or("", |it| &it.address);
            if cluster.json {
                let line = json!({
                    "id": id.as_u64(),
                    "role": role,
                    "address": address,
                    "state": state,
                });
                print::say(&line.to_string())?;
            }
            rows.push(vec![id.to_string(), role.into(), state.into(), print::line(address)]);
        }
        if cluster.json { Ok(()) } else { print::table(&["ID", "ROLE", "STATE", "ADDRESS"], &rows) }
    }
}

/// Returns the problems that need an operator's attention.
fn troubles(status: &node::Status) -> Vec<String> {
    let mut troubles = Vec::new();
    troubles.extend(status.waiting.as_ref().map(|it| it.to_string()));
    if status.leader.is_none() {
        troubles.push("no leader: nothing can be written".to_owned());
    }
    let silent = status.peers.iter().filter(|(id, it)| {
        let is_member = status.members.contains_key(id);
        is_member && !it.connected
    });
    troubles
        .extend(silent.map(|(id, it)| format!("member {id} does not answer at {}", it.address)));
    let voters = status.members.iter().filter(|(_, member)| member.voter);
    let voters: BTreeSet<NodeId> = voters.map(|(&id, _)| id).collect();
    if status.belongs && !status.configured.is_empty() && status.configured != voters {
        let (voters, configured) = (list(&voters), list(&status.configured));
        troubles.push(format!(
            "the voters ({voters}) differ from the configured ones ({configured}): correct the \
             configuration, or change the membership"
        ));
    }
    troubles.extend(status.warnings.iter().cloned());
    if !status.strangers.is_empty() {
        let strangers = list(&status.strangers);
        troubles.push(format!("these peers belong to another cluster of this name: {strangers}"));
    }
    if !status.full_disks.is_empty() {
        troubles.push(format!("the disks of these members are full: {}", list(&status.full_disks)));
    }
    if let Some(it) = &status.divergence {
        troubles.push(format!("the states of members differed: {it:?}"));
    }
    if let Some(upgrade) = status.upgrade.as_ref().filter(|it| !it.held_back_by.is_empty()) {
        let (to, by) = (upgrade.to, list(&upgrade.held_back_by));
        troubles.push(format!("release {to} waits for these members to run it: {by}"));
    }
    troubles
}

fn list(members: &BTreeSet<NodeId>) -> String {
    members.iter().map(|it| it.to_string()).collect::<Vec<_>>().join(", ")
}
