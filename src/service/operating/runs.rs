//! The list of a schedule's recent runs, which the schedule's leader stores for the command line
//! (docs/design/operating.md, "The znodes").

use std::{str, time::Duration};

use bytes::Bytes;

/// One attempt at a due time. It is stored as one line, with tabs between its fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The due time, in milliseconds since the Unix epoch.
    pub due_ms: u64,
    /// The time at which it has started, on the same scale.
    pub started_ms: u64,
    /// The time that it has taken.
    pub duration: Duration,
    /// The way in which it has ended.
    pub outcome: RunOutcome,
    /// Whether an operator has requested it.
    pub is_requested: bool,
    /// The name of the instance.
    pub instance: String,
    /// The start of the error message, with control characters escaped.
    pub message: String,
}

/// The way in which a run has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunOutcome {
    /// The job has returned.
    Ok,
    /// The job has panicked, or reported an error.
    Failed,
    /// The job has exceeded its timeout.
    TimedOut,
    /// The job has been told to stop, or has lost its term.
    Interrupted,
    /// The attempts for the due time were used up, so it was skipped without starting the job.
    GivenUp,
}

impl Run {
    /// Reads a list, oldest first. It leaves out the lines that it does not understand.
    pub fn parse_all(data: &[u8]) -> Vec<Self> {
        let lines = str::from_utf8(data).ok().and_then(|text| text.strip_prefix(HEADER));
        // Any client may have written the znode, so the limits apply to reading too. The newest
        // runs are last.
        let lines = lines.unwrap_or_default().lines().rev().take(RUNS_MAX);
        let mut runs: Vec<Self> = lines.filter_map(Self::parse).collect();
        runs.reverse();
        runs
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split('\t');
        Some(Self {
            due_ms: fields.next()?.parse().ok()?,
            started_ms: fields.next()?.parse().ok()?,
            duration: Duration::from_millis(fields.next()?.parse().ok()?),
            outcome: RunOutcome::parse(fields.next()?)?,
            is_requested: fields.next()? == "requested",
            instance: fields.next()?.chars().take(TEXT_CHARS_MAX).collect(),
            message: fields.next()?.chars().take(TEXT_CHARS_MAX).collect(),
        })
    }

    /// Adds this run to a list, and returns the list's data.
    pub(in crate::service) fn append_to(mut self, runs: &mut Vec<Self>) -> Bytes {
        // A tab or a line break in the message would add a field or a run to the list.
        self.message = self.message.chars().flat_map(escape_control).take(TEXT_CHARS_MAX).collect();
        runs.push(self);
        runs.drain(..runs.len().saturating_sub(RUNS_MAX));
        let lines: String = runs.iter().map(Self::line).collect();
        format!("{HEADER}{lines}").into()
    }

    fn line(&self) -> String {
        let Self { due_ms, started_ms, instance, message, .. } = self;
        let duration = self.duration.as_millis();
        let outcome = self.outcome.name();
        let origin = if self.is_requested { "requested" } else { "due" };
        format!("{due_ms}\t{started_ms}\t{duration}\t{outcome}\t{origin}\t{instance}\t{message}\n")
    }
}

impl RunOutcome {
    /// Returns its name in the list, in metrics and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::Interrupted => "interrupted",
            Self::GivenUp => "given_up",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|outcome| outcome.name() == name)
    }

    pub(in crate::service) const ALL: [Self; 5] =
        [Self::Ok, Self::Failed, Self::TimedOut, Self::Interrupted, Self::GivenUp];
}

/// Returns the escape sequence of a control character, and any other character as it is.
fn escape_control(character: char) -> Vec<char> {
    if character.is_control() { character.escape_default().collect() } else { vec![character] }
}

/// The first line of the list.
const HEADER: &str = "quorate:runs\n";
/// The number of runs that the list keeps.
const RUNS_MAX: usize = 10;
/// The longest name of an instance, and the longest message.
const TEXT_CHARS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_keeps_ten_runs_and_a_message_cannot_add_one() {
        let text = "quorate:runs\n1000\t1005\t20\ttimed_out\trequested\tweb 1\t\n";
        let mut runs = Run::parse_all(text.as_bytes());
        let first = runs[0].clone();
        assert_eq!((first.outcome, first.is_requested), (RunOutcome::TimedOut, true));
        assert_eq!(first.clone().append_to(&mut Vec::new()), text);
        // Ten further runs push out the first. Each message has a line that looks like a run, and
        // exceeds `TEXT_CHARS_MAX`.
        for due_ms in 1..=10 {
            let message = format!("a\n{text}{}", "x".repeat(1_000));
            let data = Run { due_ms, message, ..first.clone() }.append_to(&mut runs);
            assert_eq!(Run::parse_all(&data), runs);
        }
        assert_eq!(runs.iter().map(|run| run.due_ms).collect::<Vec<_>>(), Vec::from_iter(1..=10));
        assert_eq!(runs[0].message.len(), 200);
    }
}
