//! Reports why the member waits or has stopped, with the commands that help.

use std::time::Duration;

use quorate::status::{DiskFault, Ended, Status, Waiting};

use super::{Options, existing::ZooKeeperData, numbered::Stop};
use crate::console;
use crate::status::LOST_QUORUM;

/// Prints the reason for a wait whenever it changes.
pub(super) struct WaitReporter<'a> {
    options: &'a Options,
    /// ZooKeeper's data in the data directory, if the member waits to join because a bootstrap
    /// would serve an empty tree in its place. It displays as instructions for the import.
    unimported: Option<ZooKeeperData>,
    /// Short waits at the start are normal, and are not reported.
    quiet_until: Duration,
    /// The last reason that was printed, while the wait lasts.
    reported: Option<String>,
}

impl<'a> WaitReporter<'a> {
    pub(super) fn new(
        options: &'a Options,
        unimported: Option<ZooKeeperData>,
        now: Duration,
    ) -> Self {
        Self { options, unimported, quiet_until: now + QUIET_START, reported: None }
    }

    pub(super) fn report(&mut self, status: &Status, now: Duration) {
        if now < self.quiet_until {
            return;
        }
        let text = status.waiting.as_ref().map(|waiting| self.describe(waiting, status));
        match (&self.reported, &text) {
            (reported, Some(text)) if reported.as_ref() != Some(text) => console::log(text),
            (Some(_), None) => console::log("no longer waiting"),
            _ => {}
        }
        self.reported = text;
    }

    fn describe(&self, waiting: &Waiting, status: &Status) -> String {
        let id = status.id;
        let add = format!(
            "run `quorate members add {id}` and `quorate members promote {id}`, or \
             send ZooKeeper's `reconfig`"
        );
        // `Admission` means that the leader has yet to add this member as a learner.
        match (waiting, &self.unimported) {
            (Waiting::Admission, Some(data)) => {
                format!(
                    "waiting to join the server that has imported the data, or restored a backup. \
                     If this cluster has run on quorate before, do not import again: ZooKeeper's \
                     files lack all later writes. Otherwise, {data}"
                )
            }
            (Waiting::Admission, None) if self.options.is_observer(id) => format!(
                "waiting to be added as an observer: the leader does so if its own configuration \
                 lists server {id}, unless that was removed. Otherwise, send ZooKeeper's \
                 `reconfig`, or run `quorate members add {id}`"
            ),
            // The member id differs from the server's number once the server has replaced its
            // store.
            (Waiting::Admission, None) if Some(id) != self.options.id => format!(
                "waiting for the leader to replace the previous member of this server. If another \
                 process has the same id, give this one its own. If that member was removed: \
                 {add}. {LOST_QUORUM}"
            ),
            (Waiting::Admission, None) => format!("{waiting}; {add}"),
            // The other founders do not list this server. If their cluster is running, it can join
            // them.
            (Waiting::Unlisted(_), _) => {
                let mut others = self.options.voters();
                others.remove(&id);
                let others: Vec<_> =
                    others.iter().map(|(id, address)| format!("{id}={address}")).collect();
                let others = others.join(",");
                format!(
                    "{waiting}. To join, restart this server with `--join {others}`; then, {add}"
                )
            }
            // There is no quorum without some voters that do not respond.
            (Waiting::Voters(_), _) => format!("{waiting}. {LOST_QUORUM}"),
            (Waiting::RestoredVoters { voters, required }, _) => format!(
                "this cluster was imported or restored from a backup, and accepts no writes until \
                 it has {required} voters (it has {voters}): start the other servers, without a \
                 quorate store. Import or restore on one server only"
            ),
            _ => waiting.to_string(),
        }
    }
}

/// Returns the error message for a server that stops.
pub(super) fn stopped(stop: &Stop, options: &Options) -> String {
    // The other case is `Stop::Unreachable`: the store waits to join a cluster, but the server does
    // not listen for peers.
    let Stop::Ended(why) = stop else {
        return format!(
            "the store in {} waits to join a cluster that it has met: configure that cluster's \
             servers, or move the directory away to start a new cluster",
            options.data.clone().unwrap_or_default().display()
        );
    };
    if let (Ended::StaleImport { .. }, Some(data)) = (why, &options.data) {
        if let Ok(Some(zookeeper)) = ZooKeeperData::find(options) {
            return format!("{why}. {}", zookeeper.steps_after_stale_import(data));
        }
    }
    // The store was lost, was rolled back, lacks entries that the member has confirmed (`Forgot`),
    // was removed from the cluster or is damaged, so a restart on it would fail again.
    let is_store_unusable = matches!(
        why,
        Ended::Wiped { .. }
            | Ended::RolledBack { .. }
            | Ended::Forgot { .. }
            | Ended::Removed { .. }
            | Ended::DiskFailed { fault: DiskFault::Damaged, .. }
    );
    match &options.data {
        Some(data) if is_store_unusable && options.has_other_servers() => format!(
            "the member has stopped: {why}. This server takes a new id by itself if you move {} \
             away and start it again",
            data.display()
        ),
        _ => format!("the member has stopped: {why}"),
    }
}

const QUIET_START: Duration = Duration::from_secs(1);
