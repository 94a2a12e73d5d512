//! The `watch` command.

use std::time::{Duration, Instant};

use clap::Args;
use quorate::{
    Consistency, Path,
    client::{Changes, Client, Completion, Error},
    tree::{Detail, EventKind, Filter, Stat, WatchEnd},
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path},
    failure::Failure,
    print,
};

#[derive(Args)]
pub(crate) struct Watch {
    /// Path of the znode
    #[arg(value_parser = path)]
    path: Path,
    /// Also watch all descendants
    #[arg(long, short)]
    recursive: bool,
}

impl Watch {
    /// Prints every change until the process is stopped, and warns if any were missed.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let filter = if self.recursive {
            Filter::Subtree(self.path.clone())
        } else {
            Filter::Node(self.path.clone())
        };
        let mut watch = quorate::tree::Watch::of(filter, BUFFERED_EVENTS_MAX);
        // Each event then has the data that the znode has after the change.
        watch.detail = Detail::After;
        let mut watcher = client.watch_with(watch.clone()).wait()?;
        if client.exists(&self.path, Consistency::Linearizable).wait()?.is_none() {
            print::note(format_args!("znode {} does not exist yet", self.path));
        }
        let mut monitor = ConnectionMonitor::new(&client);
        loop {
            match watcher.next_timeout(POLL_INTERVAL) {
                Some(Ok(changes)) => print_changes(&changes, cluster.json)?,
                // The watch cannot continue without a gap, usually because the member's history no
                // longer has the next changes. Start again from the present.
                Some(Err(Error::WatchEnded(cause))) => {
                    print::note(gap_warning(cause));
                    watcher = client.watch_with(watch.clone()).wait()?;
                }
                Some(Err(error)) => return Err(error.into()),
                None => {}
            }
            monitor.poll();
        }
    }
}

/// Returns the warning that the watch starts again, after it has ended for `cause`.
fn gap_warning(cause: WatchEnd) -> &'static str {
    match cause {
        WatchEnd::Compacted { .. } => {
            "warning: the watch fell too far behind; some changes were missed"
        }
        WatchEnd::RolledBack => {
            "warning: the cluster was rolled back to an earlier state; some of the changes above \
             are lost"
        }
        _ => "warning: the watch was interrupted; some changes may have been missed",
    }
}

fn print_changes(changes: &Changes, json: bool) -> Result<(), Failure> {
    for event in &changes.events {
        let data = event.after.as_deref().map(|content| &content.data[..]);
        let kind = kind(event.kind);
        print::say(&if json {
            print::json(&json!({
                "zxid": event.zxid.as_u64(),
                // Many JSON parsers round large numbers.
                "zxid_text": event.zxid.as_u64().to_string(),
                "kind": kind,
                "path": event.path.as_str(),
                "data": data.map(print::json_data),
            }))
        } else {
            let data = data.map(|bytes| print::line(&String::from_utf8_lossy(bytes)));
            let path = print::line(event.path.as_str());
            format!("{kind:<8} {path} {}", data.unwrap_or_default()).trim_end().into()
        })?;
    }
    Ok(())
}

/// Reports when the cluster stops and resumes responding. A watch itself is silent meanwhile.
struct ConnectionMonitor<'a> {
    client: &'a Client,
    /// The read in flight, which only a quorum can answer.
    probe: Option<Completion<Option<Stat>>>,
    last_response: Instant,
    /// The time of the first probe that has not been answered.
    waiting_since: Option<Instant>,
    /// The state that was last reported to the user.
    connected: bool,
}

impl<'a> ConnectionMonitor<'a> {
    fn new(client: &'a Client) -> Self {
        let last_response = Instant::now();
        Self { client, probe: None, last_response, waiting_since: None, connected: true }
    }

    fn poll(&mut self) {
        if let Some(result) = self.probe.as_mut().and_then(Completion::try_take) {
            self.probe = None;
            // A denial by the root's ACL is an answer too.
            if crate::status::is_answered(&result) {
                self.last_response = Instant::now();
                self.waiting_since = None;
            }
        }
        let connected = self.waiting_since.is_none_or(|since| since.elapsed() < PROBE_TIMEOUT);
        match (self.connected, connected) {
            (true, false) => {
                print::note("warning: disconnected: no member with a leader responds; retrying");
            }
            (false, true) => print::note("reconnected"),
            _ => {}
        }
        self.connected = connected;
        if self.probe.is_none() && self.last_response.elapsed() >= PROBE_INTERVAL {
            self.probe = Some(self.client.exists(&Path::root(), Consistency::Linearizable));
            self.waiting_since.get_or_insert_with(Instant::now);
        }
    }
}

fn kind(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Created => "created",
        EventKind::DataChanged => "changed",
        EventKind::Deleted => "deleted",
        // The ACL has changed.
        _ => "rights",
    }
}

/// The maximum number of events that wait to be printed.
const BUFFERED_EVENTS_MAX: u32 = 1_024;
/// The longest wait for an event, after which the [`ConnectionMonitor`] is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time from a response of the cluster to the next probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The time without a response after which the cluster counts as disconnected. A failover to
/// another member usually takes less, and is not reported.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compacted_watch_is_said_to_be_behind() {
        let compacted = WatchEnd::Compacted { resume_at: quorate::Zxid::default() };
        assert!(gap_warning(compacted).contains("behind"));
        assert!(gap_warning(WatchEnd::RolledBack).contains("rolled back"));
        assert!(gap_warning(WatchEnd::NodeEnded).contains("interrupted"));
    }
}
