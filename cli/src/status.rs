//! The `status` command, and the status queries of other commands.
//!
//! A *trouble* is a problem that a member's status shows, as a sentence for the operator.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    Consistency, NodeId, Path,
    client::Client,
    status::{Divergence, NotReady},
};
use serde_json::json;

use crate::{
    cluster::Cluster, elections, failure::Failure, fleet::Fleet, format, member_names::MemberNames,
    print, upgrade,
};

#[derive(Args)]
pub(crate) struct Status {}

impl Status {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let statuses = Fleet::new(cluster, cluster.client()?).statuses()?;
        let status = &statuses.asked;
        let elections = elections::merge(&statuses);
        if status.members.is_empty() {
            print::note(
                "warning: this server has not joined a cluster yet, so its figures are not those \
                 of the cluster: name another one in --connect",
            );
        }
        let names = &statuses.names;
        let troubles = troubles(status, names);
        let voters = status.members.values().filter(|member| member.voter).count();
        let predecessors: Vec<_> = status.predecessors.iter().map(ToString::to_string).collect();
        if cluster.json {
            let configured: Vec<_> = status.configured.iter().map(ToString::to_string).collect();
            // Many JSON parsers round large numbers, so each id is also given as a `_text`.
            let line = json!({
                "member": status.id.as_u64(),
                "member_text": status.id.to_string(),
                "member_address": names.address(status.id),
                "role": format!("{:?}", status.role).to_lowercase(),
                "leader": status.leader.map(NodeId::as_u64),
                "leader_text": status.leader.map(|leader| leader.to_string()),
                "leader_address": status.leader.and_then(|leader| names.address(leader)),
                "term": status.term,
                "applied": status.applied,
                "zxid": status.zxid.as_u64(),
                "zxid_text": status.zxid.as_u64().to_string(),
                "lineage": status.lineage.to_string(),
                "predecessors": predecessors,
                "configured": status.configured.iter().map(|id| id.as_u64()).collect::<Vec<_>>(),
                "configured_text": configured,
                "release": status.release.to_string(),
                "upgrade": status.upgrade.as_ref().map(upgrade::to_json),
                "recover_after_seconds": status.recover_after.map(|wait| wait.as_secs()),
                "members": status.members.len(),
                "voters": voters,
                "voter_list": status.voter_list.addresses,
                "depends_on_one_voter": voters == 1,
                "znodes": status.znodes,
                "sessions": status.sessions,
                "tree_bytes": status.tree_bytes,
                "log_bytes": status.disk.log_bytes,
                "snapshot_bytes": status.disk.snapshot_bytes,
                "free_bytes": status.disk.free_bytes,
                "elections": elections.iter().map(elections::Merged::json).collect::<Vec<_>>(),
                "troubles": troubles,
            });
            return print::say(&print::json(&line));
        }
        let leader = match status.leader {
            Some(leader) => {
                let place = statuses.address(leader).map(|address| format!(", at {address}"));
                let place = print::line(&place.unwrap_or_default());
                format!("member {leader}, in term {}{place}", status.term)
            }
            None => "none is known".to_owned(),
        };
        let lineage = match predecessors.first() {
            // The predecessors are the lineages that this cluster has replaced, newest first. The
            // text avoids "restored from", because with an anchor it may have started with an empty
            // tree.
            Some(parent) => format!("{}, successor of {parent}", status.lineage),
            None => status.lineage.to_string(),
        };
        let disk = status.disk;
        for (name, value) in [
            ("asked", format!("member {}", names.brief(status.id))),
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
        if !status.voter_list.addresses.is_empty() {
            let listed = Vec::from_iter(status.voter_list.addresses.iter().map(String::as_str));
            print::say(&format!("{:<12}{}", "voter list", print::line(&listed.join(","))))?;
        }
        if let Some(upgrade) = &status.upgrade {
            let cause = match upgrade.held_back_by.len() {
                0 => "after the upgrade delay or `quorate finish-upgrade`".to_owned(),
                count => format!("held back by {}", format::count(count, "member")),
            };
            print::say(&format!("{:<12}to {}, {cause}", "upgrade", upgrade.to))?;
        }
        if voters == 1 {
            print::say(&format!("{:<12}{SOLE_VOTER}", "redundancy"))?;
        }
        if let Some(wait) = status.recover_after {
            print::say(&format!("{:<12}automatic, after {} s", "recovery", wait.as_secs()))?;
        }
        for election in elections.iter().rev().take(ELECTIONS_SHOWN).rev() {
            print::say(&format!("{:<12}{}", "election", print::line(&election.summary())))?;
            for reason in election.reasons() {
                print::say(&format!("{:<14}{}", "", print::line(&reason)))?;
            }
        }
        troubles.iter().try_for_each(|trouble| {
            print::say(&format!("{:<12}{}", "trouble", print::line(trouble)))
        })
    }
}

/// Returns whether a quorum has answered a linearizable read. An `OpError`, such as a denial by an
/// ACL, is an answer too.
pub(crate) fn is_answered<T>(result: &Result<T, quorate::Error>) -> bool {
    result.as_ref().err().is_none_or(|error| error.op().is_some())
}

/// Returns a status that reflects all committed changes. Fails unless a quorum responds within
/// `timeout`.
pub(crate) fn current(
    client: &Client,
    timeout: Duration,
) -> Result<quorate::status::Status, Failure> {
    let start = Instant::now();
    let left = || timeout.saturating_sub(start.elapsed());
    let timed_out = || {
        Failure::unreachable(format!(
            "no member with a leader responded within {timeout:?}, or all were full or refused \
             this client's certificate; `quorate status` shows the cause"
        ))
    };
    loop {
        // A status is local. After a linearizable read, the member has applied all earlier commits.
        match client.exists(&Path::root(), Consistency::Linearizable).wait_timeout(left()) {
            Some(result) if is_answered(&result) => break,
            // A transient error is returned too if no time is left for another try, because it
            // tells the operator more than a timeout would.
            Some(Err(error)) if !error.is_transient() || left() < RETRY_DELAY => {
                return Err(error.into());
            }
            Some(_) => thread::sleep(RETRY_DELAY),
            None => return Err(timed_out()),
        }
    }
    Ok(client.status().wait_timeout(timeout).ok_or_else(timed_out)??)
}

/// Returns the problems that need an operator's attention.
pub(crate) fn troubles(status: &quorate::status::Status, names: &MemberNames) -> Vec<String> {
    let mut troubles = Vec::new();
    troubles.extend(status.waiting.as_ref().map(|waiting| names.annotate(&waiting.to_string())));
    if status.leader.is_none() {
        troubles.push("no leader: nothing can be written".to_owned());
    }
    // The lack of a leader, and what the member waits for, have been reported above.
    if let Err(cause @ (NotReady::Lagging { .. } | NotReady::Unconfirmed { .. })) =
        status.check_ready()
    {
        troubles.push(cause.to_string());
    }
    troubles.extend(silent_members(status).map(|(_, trouble)| trouble));
    let voters = status.members.iter().filter(|(_, member)| member.voter);
    let voters: BTreeSet<NodeId> = voters.map(|(&id, _)| id).collect();
    // `configured` has the voters that this member's configuration lists, if any. `belongs` is
    // false for a member that has not joined yet, which does not know the actual voters.
    if status.belongs && !status.configured.is_empty() && status.configured != voters {
        let voters = names.brief_list(&voters);
        let configured = names.brief_list(&status.configured);
        troubles.push(format!(
            "the voters ({voters}) differ from the configured ones ({configured}): correct the \
             configuration, or change the membership"
        ));
    }
    for warning in &status.warnings {
        // If the cluster has stopped serving because its anchor is unreachable, `waiting` and
        // `warnings` have the same text.
        if !troubles.contains(warning) {
            troubles.push(warning.clone());
        }
    }
    if !status.strangers.is_empty() {
        let strangers = names.list(&status.strangers);
        troubles.push(format!("these peers belong to another cluster of this name: {strangers}"));
    }
    if !status.full_disks.is_empty() {
        let full = names.list(&status.full_disks);
        troubles.push(format!("the disks of these members are full: {full}"));
    }
    if let Some(divergence) = &status.divergence {
        let account = if let Divergence::Unresolved { index, digests } = divergence {
            let digests =
                digests.iter().map(|(id, digest)| format!("{} has {digest:x}", names.label(*id)));
            format!(
                "no digest has a majority at entry {index}: {}",
                Vec::from_iter(digests).join(", ")
            )
        } else {
            format!("{divergence:?} on member {}", names.label(status.id))
        };
        troubles.push(format!("the states of members differed: {account}"));
    }
    // An upgrade that no member holds back only waits for its delay, and needs no operator.
    if let Some(upgrade) =
        status.upgrade.as_ref().filter(|upgrade| !upgrade.held_back_by.is_empty())
    {
        let to = upgrade.to;
        let by = names.list(&upgrade.held_back_by);
        troubles.push(format!("release {to} waits for these members to run it: {by}"));
    }
    troubles
}

/// Returns the members to which the one with this `status` has no connection, with their troubles.
pub(crate) fn silent_members(
    status: &quorate::status::Status,
) -> impl Iterator<Item = (NodeId, String)> {
    let peers = status.peers.iter();
    let silent = peers.filter(|(id, peer)| status.members.contains_key(id) && !peer.connected);
    silent.map(|(&id, peer)| (id, format!("member {id} does not answer at {}", peer.address)))
}

/// The number of recent elections in the text. `--json` has all that the members remember.
const ELECTIONS_SHOWN: usize = 3;
const SOLE_VOTER: &str =
    "none: the cluster depends on one voter, which may have the only copy of the latest writes";
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The remedy for servers of `quorate serve` that cannot regain a quorum.
pub(crate) const LOST_QUORUM: &str = "If a majority of the voters have lost their data for good, \
    run `quorate backup --stale FILE` against a remaining server, stop all servers, move their \
    stores away, run `quorate restore FILE --id N --data DIR` on one, and start them all";
