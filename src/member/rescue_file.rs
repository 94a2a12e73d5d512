//! Rescue requests through the file `RESCUE`, and their outcome in `RESCUE.result`
//! (docs/design/storage.md, "Files").
//!
//! `quorate rescue` writes the request into the data directory, and polls for the outcome.
//!
//! A request is removed before it is acted on, so it can never take effect at a later time.

use std::{collections::BTreeSet, time::Duration};

use crossbeam_channel::Receiver;
use parking_lot::Mutex;
use slog::{Logger, info, warn};

use super::{
    controller::Controller,
    data_dir::{DataDir, RESCUED},
    rescue::RescueError,
};
use crate::{base::collections::CollectOrdered, storage::wal::WalError};

/// The rescues that were requested through the file, and whose outcome is not reported yet.
#[derive(Debug, Default)]
pub(super) struct RescueFile {
    requests: Vec<Request>,
    /// The time at which the data directory is checked again.
    next_poll: Duration,
    /// Whether the file was empty at the last poll. A shell creates it before it writes to it.
    was_empty: bool,
}

/// A request that has been passed to the controller.
#[derive(Debug)]
struct Request {
    lost: BTreeSet<String>,
    received_at: Duration,
    outcome: Receiver<Result<(), RescueError>>,
}

impl RescueFile {
    /// Refuses a request that predates this start, and closes the report of an interrupted one.
    pub(super) fn discard_stale(dir: &DataDir, logger: &Logger) -> Result<(), WalError> {
        // An unreadable report must not keep a stale request from being discarded.
        let result = dir.read_text(RESULT).unwrap_or(None).unwrap_or_default();
        if let Some(lost) = result.strip_prefix("pending\n").and_then(|rest| rest.lines().next()) {
            // The file `RESCUED` shows that the rescue had passed its checks, so this start
            // completes it. Reading 0 bytes only tests whether that file exists.
            let (state, detail) = match dir.read(RESCUED, 0)? {
                Some(_) => ("done", DONE),
                None => {
                    ("refused", "the instance was restarted during the rescue: check its status")
                }
            };
            report(dir, state, &parse(lost), detail)?;
        }

        let Some(request) = read_request(dir)? else { return Ok(()) };
        dir.remove(REQUEST)?;
        let reason =
            "the request predates this start of the instance: repeat it if it still applies";
        warn!(logger, "ignored a rescue request"; "why" => reason);
        report(dir, "refused", &parse(&request), reason)
    }

    /// Takes a new request, and reports on those in progress.
    pub(super) fn poll(
        &mut self,
        dir: &DataDir,
        controller: &Mutex<Controller>,
        logger: &Logger,
        now: Duration,
    ) -> Result<(), WalError> {
        if now < self.next_poll {
            return Ok(());
        }
        self.next_poll = now + POLL_INTERVAL;

        if let Some(lost) = self.take_request(dir)? {
            let (requester, outcome) = crossbeam_channel::bounded(1);
            controller.lock().request_rescue(lost.clone(), requester, now);
            self.requests.push(Request { lost, received_at: now, outcome });
        }

        // Each report overwrites the previous one, so only one is written per poll. That gives a
        // requester time to read it.
        match self.requests.iter().position(|request| !request.outcome.is_empty()) {
            Some(finished) => self.requests.remove(finished).report(dir, controller, logger),
            None => self.report_progress(dir, controller, now),
        }
    }

    /// Reports the progress of the oldest request, if there is one.
    fn report_progress(
        &self,
        dir: &DataDir,
        controller: &Mutex<Controller>,
        now: Duration,
    ) -> Result<(), WalError> {
        let Some(request) = self.requests.first() else { return Ok(()) };
        let progress = match controller.lock().waiting() {
            // The controller's reason is used only once it has had a turn with the request. Until
            // then, that reason would still recommend a rescue.
            Some(reason) if now > request.received_at => reason.to_owned(),
            _ => "checking the request".to_owned(),
        };
        // The changing time shows the requester that the instance is still running.
        let elapsed = now.saturating_sub(request.received_at).as_secs();
        report(dir, "pending", &request.lost, &format!("{progress}\n{elapsed} s elapsed"))
    }

    /// Removes the file `RESCUE`, and returns the members that it declares lost.
    fn take_request(&mut self, dir: &DataDir) -> Result<Option<BTreeSet<String>>, WalError> {
        let Some(text) = read_request(dir)? else {
            self.was_empty = false;
            return Ok(None);
        };
        let lost = parse(&text);
        // An empty file may not have been written yet, so it is taken only at the next poll.
        if lost.is_empty() && !self.was_empty {
            self.was_empty = true;
            return Ok(None);
        }

        self.was_empty = false;
        dir.remove(REQUEST)?;
        Ok(Some(lost))
    }
}

impl Request {
    /// Logs and reports the outcome, which must have arrived.
    fn report(
        self,
        dir: &DataDir,
        controller: &Mutex<Controller>,
        logger: &Logger,
    ) -> Result<(), WalError> {
        if let Ok(Err(error)) = self.outcome.try_recv() {
            warn!(logger, "refused a rescue request"; "why" => %error);
            return report(dir, "refused", &self.lost, &error.to_string());
        }
        info!(logger, "rescued the cluster");
        let has_anchor = controller.lock().settings().anchor.is_some();
        report(dir, "done", &self.lost, if has_anchor { FOUNDED } else { DONE })
    }
}

/// Reads the request. One that cannot be read is refused, so that it cannot take effect later.
fn read_request(dir: &DataDir) -> Result<Option<String>, WalError> {
    dir.read_text(REQUEST).or_else(|error| {
        dir.remove(REQUEST)?;
        report(dir, "refused", &BTreeSet::new(), &error.to_string())?;
        Err(error)
    })
}

/// Splits a request into addresses or ids. The file may be written by hand, so quotes and the byte
/// order mark of a Windows editor count as separators. The words are put in lowercase, like the
/// addresses with which they are compared.
fn parse(text: &str) -> BTreeSet<String> {
    text.split(is_separator).filter(|word| !word.is_empty()).map(str::to_lowercase).collect_set()
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || ",;\"'\u{feff}".contains(character)
}

/// Writes the state, the request and an explanation, one per line.
fn report(
    dir: &DataDir,
    state: &str,
    lost: &BTreeSet<String>,
    detail: &str,
) -> Result<(), WalError> {
    let lost = Vec::from_iter(lost.iter().map(String::as_str)).join(" ");
    dir.write(RESULT, format!("{state}\n{lost}\n{detail}\n").as_bytes())
}

/// The explanation of a success in a cluster with founders.
const DONE: &str = "a new cluster has started from this data";
/// The same in a cluster with an anchor, where any instance may have started the new cluster.
const FOUNDED: &str =
    "a new cluster has started; `/quorate/founded` says whether it has the old data";
const REQUEST: &str = "RESCUE";
const RESULT: &str = "RESCUE.result";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
