//! What a probe asks an instance.

use std::{sync::atomic::Ordering, time::Duration};

use super::Member;
use crate::{
    client::Error,
    node::{Status, Waiting},
    op::{CreateMode, OpError},
    path::Path,
};

/// How an instance is, for whoever restarts it or sends it work. Each `Err` is the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// For a liveness probe: if it is not, start the process again.
    pub alive: Result<(), String>,
    /// For a readiness probe: it belongs to its cluster, has caught up, and hears a leader.
    pub ready: Result<(), String>,
}

impl Member {
    /// Returns the liveness and readiness of this member. Blocks for at most 1 s, or for 3 s the
    /// first time that the member is ready.
    ///
    /// ```no_run
    /// # fn example(member: &quorate::Member) {
    /// let health = member.health();
    /// let code = if health.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub fn health(&self) -> Health {
        let answer = self.client().status().wait_timeout(PATIENCE);
        let status = match answer {
            Some(Ok(status)) => status,
            Some(Err(error)) => {
                let why = self.waiting().unwrap_or_else(|| error.to_string());
                return Health { alive: Err(why.clone()), ready: Err(why) };
            }
            None => {
                let why = "the node does not answer".to_owned();
                return Health { alive: Err(why.clone()), ready: Err(why) };
            }
        };
        let ready = self.readiness(&status);
        if ready.is_ok() && !self.is_back.swap(true, Ordering::Relaxed) {
            self.give_back(&status.id.to_string());
        }
        Health { alive: Ok(()), ready }
    }

    /// Whoever has stopped by permission is back, so that the next one need not wait for its end.
    fn give_back(&self, own: &str) {
        let who = self.get(STOPPING).wait_timeout(PATIENCE);
        if matches!(who, Some(Ok(Some(who))) if who == own.as_bytes()) {
            let _ = self.delete(STOPPING).wait_timeout(PATIENCE);
        }
    }

    /// For a pre-stop probe: whether the cluster works on without this instance. It allows one
    /// instance at a time to stop: of three that ask together one hears yes, and the others are
    /// told who may, and ask again. The permission ends after a minute, or when the instance is
    /// back and its [`health`](Self::health) is ready.
    ///
    /// # Errors
    ///
    /// Why not now. Takes three seconds at most.
    pub fn may_stop(&self) -> Result<(), String> {
        let status = self.client.status().wait_timeout(PATIENCE);
        let Some(Ok(status)) = status else { return Err("the node does not answer".to_owned()) };
        if !status.members.get(&status.id).is_some_and(|it| it.voter) {
            return Ok(());
        }
        self.is_back.store(true, Ordering::Relaxed);
        self.claim(&status.id.to_string())?;
        let others = self.others_suffice(&status);
        if others.is_err() {
            // It ends by itself, too.
            let _ = self.delete(STOPPING).wait_timeout(PATIENCE);
        }
        others
    }

    /// Takes the one permission that there is, or has it.
    fn claim(&self, own: &str) -> Result<(), String> {
        let failed = |error: Error| format!("the cluster does not answer: {error}");
        let late = || "the cluster does not answer in time".to_owned();
        let path = Path::new(STOPPING).map_err(|error| error.to_string())?;
        let parent = path.parent().ok_or_else(late)?;
        // It is there from the second time on.
        let _ = self.client.create(&parent, "", CreateMode::Persistent).wait_timeout(PATIENCE);
        let mode = CreateMode::Ttl(PERMISSION);
        let made = self.client.create(&path, own.to_owned(), mode).wait_timeout(PATIENCE);
        match made.ok_or_else(late)? {
            Ok(_) => Ok(()),
            Err(error) if matches!(error.op(), Some(OpError::NodeExists { .. })) => {
                let who = self.get(STOPPING).wait_timeout(PATIENCE).ok_or_else(late)?;
                match who.map_err(failed)? {
                    Some(who) if who == own.as_bytes() => Ok(()),
                    Some(who) => {
                        let who = String::from_utf8_lossy(&who).into_owned();
                        Err(format!("member {who} may stop now, and one does at a time: ask again"))
                    }
                    None => Err("ask again".to_owned()),
                }
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Whether the voters that are up and have caught up are a majority without this one, as the
    /// leader says.
    fn others_suffice(&self, status: &Status) -> Result<(), String> {
        let voters: Vec<_> =
            status.members.iter().filter(|it| it.1.voter).map(|it| *it.0).collect();
        let since = self.clock.now().mono;
        self.steward.lock().ask_all();
        while self.clock.now().mono - since < PATIENCE {
            let synced = self.steward.lock().synced(since);
            if let Some(synced) = synced {
                let is_up = |id: &&crate::NodeId| **id != status.id && synced.contains(id);
                let up = voters.iter().filter(is_up).count();
                return match up * 2 > voters.len() {
                    true => Ok(()),
                    false => Err(format!(
                        "only {up} of {} voters are up without this instance, which is no \
                         majority: start what is down first",
                        voters.len()
                    )),
                };
            }
            std::thread::park_timeout(LOOK);
        }
        Err("no leader says which voters are up: ask again".to_owned())
    }

    fn readiness(&self, status: &Status) -> Result<(), String> {
        let reason = |waiting: &Waiting| self.waiting().unwrap_or_else(|| waiting.to_string());
        if let Some(waiting) = &status.waiting {
            return Err(reason(waiting));
        }
        if !status.belongs {
            return Err("the instance is not a member yet".to_owned());
        }
        if status.leader.is_none() {
            return Err("no leader is known: an election takes a second or so".to_owned());
        }
        let behind = status.commit.saturating_sub(status.applied);
        if behind > LAG_MAX {
            return Err(format!("the instance is {behind} entries behind, and catches up"));
        }
        Ok(())
    }
}

/// How long a probe waits for the node.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often it is looked for an answer.
const LOOK: Duration = Duration::from_millis(10);
/// Who may stop: there for as long as that holds.
const STOPPING: &str = "/quorate/stopping";
const PERMISSION: Duration = Duration::from_secs(60);
/// Entries that an instance may have yet to apply.
const LAG_MAX: u64 = 1_000;
