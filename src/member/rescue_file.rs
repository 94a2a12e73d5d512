//! Rescue requests through the file `RESCUE`, and their outcome in `RESCUE.result`.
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
use crate::wal::WalError;

#[derive(Debug, Default)]
pub(super) struct RescueFile {
    requests: Vec<Request>,
    next_poll: Duration,
    /// Whether the file was empty at the last poll. A shell creates it before it writes to it.
    was_empty: bool,
}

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
        // One report per poll, so that a requester has time to read it.
        let finished = self.requests.iter().position(|request| !request.outcome.is_empty());
        if let Some(request) = finished.map(|at| self.requests.remove(at)) {
            return match request.outcome.try_recv() {
                Ok(Err(error)) => {
                    warn!(logger, "refused a rescue request"; "why" => %error);
                    report(dir, "refused", &request.lost, &error.to_string())
                }
                _ => {
                    info!(logger, "rescued the cluster");
                    let has_anchor = controller.lock().settings().anchor.is_some();
                    report(dir, "done", &request.lost, if has_anchor { FOUNDED } else { DONE })
                }
            };
        }
        let Some(request) = self.requests.first() else { return Ok(()) };
        let progress = match controller.lock().waiting() {
            // Until the controller's next turn, the reason still recommends a rescue.
            Some(reason) if now > request.received_at => reason.to_owned(),
            _ => "checking the request".to_owned(),
        };
        // The changing time shows the requester that the instance is still running.
        let elapsed = now.saturating_sub(request.received_at).as_secs();
        report(dir, "pending", &request.lost, &format!("{progress}\n{elapsed} s elapsed"))
    }

    fn take_request(&mut self, dir: &DataDir) -> Result<Option<BTreeSet<String>>, WalError> {
        let lost = read_request(dir)?.map(|text| parse(&text));
        let is_empty = lost.as_ref().is_some_and(BTreeSet::is_empty);
        let may_be_incomplete = is_empty && !self.was_empty;
        self.was_empty = may_be_incomplete;
        if lost.is_none() || may_be_incomplete {
            return Ok(None);
        }
        dir.remove(REQUEST)?;
        Ok(lost)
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

fn parse(text: &str) -> BTreeSet<String> {
    let is_separator =
        |character: char| character.is_whitespace() || ",;\"'\u{feff}".contains(character);
    text.split(is_separator).filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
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

const DONE: &str = "a new cluster has started from this data";
const FOUNDED: &str =
    "a new cluster has started; `/quorate/founded` says whether it has the old data";
const REQUEST: &str = "RESCUE";
const RESULT: &str = "RESCUE.result";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
