//! The `rescue` command, which talks to a running `Member` through files in its data directory
//! (docs/design/instances.md, "Rescue").
//!
//! The request ends with the command (docs/design/storage.md, "Requests of commands"). The instance
//! reports in `RESCUE.result`.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::internal::{
    Fs as _, OsFs,
    numbered::{COMMAND_MARK, CommandRequest},
};

use crate::{cluster::directory, failure::Failure, input, print};

#[derive(Args)]
pub(crate) struct Rescue {
    /// Data directory of the running survivor that has the most recent log. With an anchor, that
    /// of any running instance
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Addresses of all permanently lost members. If one of them is only partitioned, this causes
    /// split brain. Required, unless the cluster has an anchor
    #[arg(value_name = "HOST:PORT", value_delimiter = ',')]
    lost: Vec<String>,
    /// With an anchor: start with an empty tree if no instance with data answers
    #[arg(long, conflicts_with = "lost")]
    allow_empty: bool,
}

impl Rescue {
    /// Submits the request, and waits for its outcome.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let request = self.request()?;
        let dir = directory(&self.data)?;
        let result = dir.join("RESCUE.result");
        // The result of an earlier, equal request must not be taken for that of this one.
        remove(&result)?;
        let submitted = CommandRequest::submit(dir, "RESCUE", &request)
            .map_err(|error| cannot_request(dir, &error))?;
        wait_until_taken(dir, || submitted.is_taken())?;
        follow(&result, &request)
    }

    /// Returns the text of the request, as the instance repeats it in its reports.
    fn request(&self) -> Result<String, Failure> {
        if self.lost.is_empty() {
            // An instance with an anchor keeps this file in its directory.
            if !self.data.join("ANCHORED").exists() {
                return Err(Failure::usage(format!(
                    "{} is not the data directory of an instance with an anchor, so the addresses \
                     of the lost members are required: add them as HOST:PORT",
                    self.data.display()
                )));
            }
            // Without addresses the request is a keyword, because an instance takes an empty file
            // for an unfinished request.
            return Ok(if self.allow_empty { "allow-empty" } else { "anchor" }.to_owned());
        }
        // The instance repeats the addresses sorted and in lower case, and `follow` compares them.
        let words = self.lost.iter().flat_map(|list| list.split_whitespace());
        let lost: BTreeSet<String> = words.map(str::to_lowercase).collect();
        Ok(lost.into_iter().collect::<Vec<_>>().join(" "))
    }
}

/// Waits until a member in `dir` has taken a request.
pub(crate) fn wait_until_taken(dir: &Path, is_taken: impl Fn() -> bool) -> Result<(), Failure> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_taken() {
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!(
                "no instance took the request within {TIMEOUT:?}: check that a member is running \
                 in {}",
                dir.display()
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub(crate) fn cannot_request(dir: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write or lock the request in {}: {error}", dir.display()))
}

/// Prints the progress that the instance reports, until it reports an outcome.
fn follow(result: &Path, request: &str) -> Result<(), Failure> {
    let mut last_text = String::new();
    let mut shown_detail = String::new();
    let mut deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let bytes = input::read_small(result).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        match text.lines().collect::<Vec<_>>()[..] {
            // This report is about another request.
            [_, lost, ..] if !repeats(lost, request) => {}
            ["done", _, detail, ..] => {
                print::note(detail);
                return Ok(());
            }
            ["refused", _, detail, ..] => {
                return Err(Failure::failed(format!("rescue refused: {detail}")));
            }
            // The rescue is pending, and its explanation has changed.
            [_, _, detail, ..] if detail != shown_detail => {
                print::note(detail);
                detail.clone_into(&mut shown_detail);
            }
            _ => {}
        }
        // Any change of the file shows that the instance is still at work.
        if text != last_text {
            deadline = Instant::now() + if text.is_empty() { TIMEOUT } else { PROGRESS_TIMEOUT };
            last_text = text;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::failed(format!(
        "the instance took the request, but reports no further progress. The request is withdrawn, \
         unless the new cluster is already starting: see the instance's log, and {}",
        result.display()
    )))
}

/// Returns whether `lost`, the second line of a report, repeats `request`.
fn repeats(lost: &str, request: &str) -> bool {
    // An instance of release 0.10 also repeats the mark of the command.
    lost.split(' ').filter(|word| *word != COMMAND_MARK).eq(request.split(' '))
}

fn remove(file: &Path) -> Result<(), Failure> {
    match OsFs.remove(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::failed(format!("cannot remove {}: {error}", file.display())))
        }
        _ => Ok(()),
    }
}

/// The time for the instance to take the request, and then for its first report. The instance looks
/// for a request at least every 2 s.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The longest time between two reports. The instance makes no report while it rewrites its state,
/// which can be large.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
