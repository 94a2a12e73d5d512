//! Rescue requests through the file `RESCUE`, and their outcome in `RESCUE.result`
//! (docs/design/storage.md, "Files").
//!
//! `quorate rescue` writes the request into the data directory, and polls for the outcome.
//!
//! A request is removed before it is acted on, so it can never take effect at a later time. That of
//! a command is withdrawn when the command ends. One that was written by hand has no such end.

use std::{collections::BTreeSet, time::Duration};

use crossbeam_channel::Receiver;
use parking_lot::Mutex;
use slog::{Logger, info, warn};

use super::{
    controller::Controller,
    data_dir::{DataDir, RESCUED},
    rescue::RescueError,
    rescue_request::Requester,
};
use crate::{
    base::collections::CollectOrdered,
    driver::numbered::{COMMAND_MARK, command_request::TakenRequest},
    storage::wal::WalError,
};

/// The rescues that were requested through the file, and whose outcome is not reported yet.
#[derive(Debug, Default)]
pub(super) struct RescueFile {
    requests: Vec<Request>,
    /// The time at which the data directory is checked again.
    next_poll: Duration,
    /// Whether the file was empty at the last poll. A shell creates it before it writes to it.
    was_empty: bool,
    /// Whether the file `RESCUE.result` may describe a request that has been withdrawn.
    is_report_outdated: bool,
}

/// A request that has been passed to the controller.
#[derive(Debug)]
struct Request {
    lost: BTreeSet<String>,
    received_at: Duration,
    requester: Requester,
    outcome: Receiver<Result<(), RescueError>>,
    /// The command that has made the request, for as long as its end would withdraw it.
    command: Option<TakenRequest>,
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
        let mut lost = parse(&request);
        if lost.remove(COMMAND_MARK) {
            // The next notice would otherwise revive these requests.
            take_commands(dir)?;
        }
        let reason =
            "the request predates this start of the instance: repeat it if it still applies";
        warn!(logger, "ignored a rescue request"; "why" => reason);
        report(dir, "refused", &lost, reason)
    }

    /// Withdraws the requests whose commands have ended.
    pub(super) fn withdraw_ended(&mut self, controller: &Mutex<Controller>, logger: &Logger) {
        self.requests.retain_mut(|request| {
            let has_ended = request.command.take_if(|command| command.has_ended()).is_some();
            if !has_ended || !request.outcome.is_empty() {
                return true;
            }
            if !controller.lock().withdraw_rescue(&request.requester) {
                warn!(logger, "the command has ended, but its rescue is too far along to stop");
                return true;
            }
            warn!(logger, "withdrew a rescue request, because its command has ended");
            self.is_report_outdated = true;
            false
        });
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

        // A withdrawal gets no report, which a repeated command would take for its own outcome.
        if self.is_report_outdated {
            dir.remove(RESULT)?;
            self.is_report_outdated = false;
        }
        match self.take_request(dir)? {
            Some(notice) if notice.contains(COMMAND_MARK) => {
                for (lost, command) in take_commands(dir)? {
                    self.pass_on(lost, Some(command), controller, now);
                }
            }
            Some(lost) => self.pass_on(lost, None, controller, now),
            None => {}
        }

        // Each report overwrites the previous one, so only one is written per poll. That gives a
        // requester time to read it.
        match self.requests.iter().position(|request| !request.outcome.is_empty()) {
            Some(finished) => self.requests.remove(finished).report(dir, controller, logger),
            None => self.report_progress(dir, controller, now),
        }
    }

    fn pass_on(
        &mut self,
        lost: BTreeSet<String>,
        command: Option<TakenRequest>,
        controller: &Mutex<Controller>,
        now: Duration,
    ) {
        let (requester, outcome) = crossbeam_channel::bounded(1);
        controller.lock().request_rescue(lost.clone(), requester.clone(), now);
        self.requests.push(Request { lost, received_at: now, requester, outcome, command });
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

/// Takes the requests of the commands that still run, each with the members that it declares lost.
fn take_commands(dir: &DataDir) -> Result<Vec<(BTreeSet<String>, TakenRequest)>, WalError> {
    let failed = |error| WalError::io("read the requests in", &dir.path, error);
    let mut requests = Vec::new();
    for command in TakenRequest::take_all(&dir.path, REQUEST).map_err(failed)? {
        requests.push((parse(&command.read_text().map_err(failed)?), command));
    }
    Ok(requests)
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
