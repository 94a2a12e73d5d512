//! The `rm` command.

use std::sync::atomic::{AtomicU64, Ordering};

use clap::Args;
use quorate::{
    Client, Consistency, Path,
    tree::{
        Check, ChildRange, Field, Guard, Lifetime, LimitName, List, Op, OpError, Outcome, Relation,
        Stat, Txn,
    },
};

use crate::{
    cluster::{Cluster, path},
    failure::Failure,
    format, print, progress,
    survey::may_be_claim,
};

#[derive(Args)]
pub(crate) struct Remove {
    /// Path of the znode
    #[arg(value_parser = path)]
    path: Path,
    /// Also delete all descendants; in steps if they exceed the limit of one transaction
    #[arg(long, short)]
    recursive: bool,
    /// Fail unless the znode has this version, as shown by `get --json`
    #[arg(long, value_name = "N", conflicts_with = "recursive")]
    version: Option<u64>,
    /// Also delete the claims of running jobs, and subtrees in which an ACL may hide some. A job
    /// can then run twice at the same time
    #[arg(long)]
    force: bool,
}

impl Remove {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        if self.recursive {
            let deleted = AtomicU64::new(0);
            let describe = || format!("deleted {} znodes", deleted.load(Ordering::Relaxed));
            let work = || self.delete_subtree(&client, &deleted);
            // In a script, a deletion that succeeds prints nothing.
            return progress::report_on_terminal(describe, work);
        }
        if !self.force {
            self.check_root(&client)?;
        }
        match client.delete(&self.path, self.version).wait() {
            Err(error) if matches!(error.op(), Some(OpError::NotEmpty { .. })) => {
                Err(Failure::failed(format!("{error}: -r removes them, too")))
            }
            Err(error) => Err(error.into()),
            Ok(_) => Ok(()),
        }
    }

    /// Deletes the subtree, in one transaction if it fits, and otherwise in several steps.
    /// `deleted` counts the znodes that those steps have removed.
    fn delete_subtree(&self, client: &Client, deleted: &AtomicU64) -> Result<(), Failure> {
        let count = || deleted.load(Ordering::Relaxed);
        let failed = |failure: Failure| match count() {
            0 => failure,
            count => Failure::failed(format!(
                "{failure}; {count} znodes were deleted, so repeat the command for the rest"
            )),
        };
        // If the subtree is too large, steps delete its children, and the loop then tries the whole
        // again. That also deletes any child that was created meanwhile.
        let step = ChildRange::of(self.path.clone()).limit(STEP_ZNODES);
        let mut conflicts = 0;
        loop {
            let guards = if self.force { Ok(Vec::new()) } else { self.check_subtree(client) };
            let txn = Txn::new(Op::DeleteTree { path: self.path.clone() });
            let guards = guards.map_err(failed)?;
            let own_guards = guards.len() as u64;
            let txn = guards.into_iter().fold(txn, Txn::guard);
            let Err(error) = client.txn(txn).wait() else { return Ok(()) };
            let cause = match error.op() {
                Some(OpError::InTxn { cause, .. }) => &**cause,
                Some(cause) => cause,
                None => return Err(failed(error.into())),
            };
            match cause {
                OpError::Limit { limit: LimitName::SubtreeNodes, .. } => {}
                OpError::GuardFailed { index, .. } if *index < own_guards => {
                    conflicts += 1;
                    if conflicts == CONFLICTS_MAX {
                        return Err(failed(Failure::failed(KEEPS_CHANGING)));
                    }
                    continue;
                }
                // Another process has deleted the rest.
                OpError::NoNode { .. } if count() > 0 => return Ok(()),
                // The user has not asked for a transaction, so the error omits its index.
                cause => {
                    let error = quorate::Error::Request(cause.clone().into());
                    return Err(failed(error.into()));
                }
            }
            loop {
                let written = client.delete_range(step.clone()).wait();
                let outcome = written.map_err(|error| failed(error.into()))?.outcome;
                let Outcome::DeletedRange { nodes, more } = outcome else { break };
                deleted.fetch_add(nodes, Ordering::Relaxed);
                if !more {
                    break;
                }
            }
        }
    }

    /// Fails if the znode itself may be a claim. Returns its stat, if it exists.
    fn check_root(&self, client: &Client) -> Result<Option<Stat>, Failure> {
        match client.get(&self.path, Consistency::Linearizable).wait() {
            Ok((_, stat)) => check(&self.path, Some(&stat)).map(|()| Some(stat)),
            Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => Ok(None),
            Err(error) if matches!(error.op(), Some(OpError::NoAuth { .. })) => {
                check(&self.path, None).map(|()| None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if the subtree may have a claim. Returns guards that fail if one of its containers, in
    /// which locks have their queues, gets another child.
    fn check_subtree(&self, client: &Client) -> Result<Vec<Guard>, Failure> {
        let mut guards = Vec::new();
        let mut guard = |path: Path, stat: Option<Stat>| {
            let container = stat.filter(|stat| stat.lifetime == Lifetime::Container);
            if let (Some(stat), true) = (container, guards.len() < GUARDS_MAX) {
                let to = stat.pzxid.as_u64();
                let check = Check::Compare { field: Field::Pzxid, is: Relation::Equal, to };
                guards.push(Guard { path, check });
            }
        };
        guard(self.path.clone(), self.check_root(client)?);
        let list = List::of(self.path.clone()).recursive().with_stat();
        for child in client.scan(list, Consistency::Linearizable).wait()?.blocking() {
            let child = child?;
            let path = child.path(&self.path).map_err(Failure::failed)?;
            check(&path, child.stat.as_ref())?;
            guard(path, child.stat);
        }
        Ok(guards)
    }
}

/// Fails if the znode may be a claim. `stat` is `None` if an ACL hides it.
fn check(path: &Path, stat: Option<&Stat>) -> Result<(), Failure> {
    let shown = print::line(path.as_str());
    let Some(stat) = stat else {
        return Err(Failure::failed(format!(
            "permission denied: the command requires permission 'r' on {shown}, to check that no \
             job runs there; authenticate with --user, or pass --force"
        )));
    };
    if !may_be_claim(path, stat) {
        return Ok(());
    }
    let session = stat.owner.map(|owner| owner.to_string()).unwrap_or_default();
    Err(Failure::failed(format!(
        "{shown} is the claim of a running job, which could then run twice at the same time: stop \
         the job, or take its claims with `quorate evict --instance {}`, which waits for its lease",
        format::shell_word(&session)
    )))
}

const KEEPS_CHANGING: &str = "the containers in the subtree keep getting children, which may be \
                              the claims of jobs: stop their writers, or pass --force";
/// The number of deletions that a guard may fail.
const CONFLICTS_MAX: u32 = 10;
/// The number of containers that a deletion guards. It is well below the default limit of a
/// transaction.
const GUARDS_MAX: usize = 64;
/// The number of znodes in one step of a deletion. It is small, because other writes wait for each
/// step.
const STEP_ZNODES: u32 = 1_000;
