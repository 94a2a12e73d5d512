//! Jobs as tables.
//!
//! A terminal gets the jobs with problems first, and a coloured row for each problem. A pipe gets
//! them in the order of their paths. The page of `quorate ui` reuses the cells.

use anstyle::{AnsiColor, Style};
use quorate::{
    internal::operating::{Run, outcome_name},
    service::ScheduleEntry,
};

use super::terminal::{Row, Terminal};
use crate::{
    failure::Failure,
    format, print,
    survey::{Claim, Job, Kind, Problem, ProblemKind, Survey},
};

pub(crate) fn table(jobs: &[&Job], survey: &Survey) -> Result<(), Failure> {
    let Some(terminal) = Terminal::detect() else {
        let rows: Vec<_> = jobs.iter().flat_map(|job| piped_rows(job, survey)).collect();
        return print::table(&JOB_HEADS, &rows);
    };
    let mut jobs = jobs.to_vec();
    // The kinds of problems, and a job's problems, are ordered by urgency.
    jobs.sort_by_key(|job| (job.problems.is_empty(), job.problems.first().map(|first| first.kind)));
    let mut rows = Vec::new();
    for job in jobs {
        rows.extend(holder_rows(job, survey).into_iter().map(Row::plain));
        for problem in &job.problems {
            let cells = row(String::new(), String::new(), problem_note(problem));
            rows.push(Row { cells, style: style(problem.kind) });
        }
    }
    terminal.table(&JOB_HEADS, rows)
}

/// A pause is an operator's own choice, so it gets a milder colour than other problems.
fn style(kind: ProblemKind) -> Style {
    let colour = if kind == ProblemKind::Paused { AnsiColor::Yellow } else { AnsiColor::Red };
    colour.on_default()
}

fn problem_note(problem: &Problem) -> String {
    format!("{} {}", problem.kind.name().to_uppercase(), problem.detail)
}

/// Returns the rows of the holders, and one for each problem. If the job has a single row without a
/// note, the first problem goes there, so that `grep` finds it together with the path.
fn piped_rows(job: &Job, survey: &Survey) -> Vec<Vec<String>> {
    let mut rows = holder_rows(job, survey);
    for note in job.problems.iter().map(problem_note) {
        match &mut rows[..] {
            [only] if only[NOTE].is_empty() => only[NOTE] = note,
            _ => rows.push(row(String::new(), String::new(), note)),
        }
    }
    rows
}

/// Returns a row under [`JOB_HEADS`], without the cells that only a job's first row has.
fn row(holder: String, held: String, note: String) -> Vec<String> {
    vec![String::new(), String::new(), holder, held, String::new(), note]
}

/// Returns one row for each session that holds the job, and at least one.
fn holder_rows(job: &Job, survey: &Survey) -> Vec<Vec<String>> {
    let holders = job.holders_by_session();
    let mut rows: Vec<_> = holders
        .values()
        .take(HOLDERS_MAX)
        .map(|claims| {
            let oldest = oldest(claims);
            row(
                survey.instances.label_of(oldest),
                oldest.age_text(survey.now_ms),
                share(job, claims),
            )
        })
        .collect();
    if holders.len() > HOLDERS_MAX {
        rows.push(row(
            format!("and {} more", holders.len() - HOLDERS_MAX),
            String::new(),
            String::new(),
        ));
    }
    if rows.is_empty() {
        // An idle lock is normal, but a leadership, a schedule or a partition (the jobs that
        // `can_move`) should have a holder.
        let nobody = if job.can_move() { "NOBODY" } else { "-" };
        rows.push(row(nobody.to_owned(), String::new(), String::new()));
    }
    let first = &mut rows[0];
    first[PATH] = format::text(job.path.as_str(), PATH_CHARS);
    first[KIND] = job.kind.name().to_owned();
    // Partitions are assigned to the members of a group, so there is no queue.
    if !matches!(job.kind, Kind::Partitions { .. }) {
        first[WAITING] = job.waiters.len().to_string();
    }
    let notes = [first[NOTE].clone()].into_iter().chain(job.remarks(survey.now_ms));
    first[NOTE] = notes.filter(|note| !note.is_empty()).collect::<Vec<_>>().join(", ");
    rows
}

pub(crate) fn oldest<'a>(claims: &[&'a Claim]) -> &'a Claim {
    claims.iter().min_by_key(|claim| claim.since_ms).expect("a holder has a claim")
}

/// Describes the part of a job that one holder has.
pub(crate) fn share(job: &Job, claims: &[&Claim]) -> String {
    match job.kind {
        Kind::Partitions { count } => {
            let partitions = format::ranges(claims.iter().filter_map(|claim| claim.partition));
            format!("{} of {count}: {partitions}", claims.len())
        }
        Kind::Semaphore { .. } if claims.len() > 1 => format::count(claims.len(), "permit"),
        Kind::ReadWriteLock => mode(claims[0]).to_owned(),
        _ => String::new(),
    }
}

/// Returns the side of a read-write lock that a claim is for, which its znode's name shows.
fn mode(claim: &Claim) -> &'static str {
    let contender = quorate::internal::operating::Contender::parse(claim.path.name());
    if contender.is_some_and(|contender| contender.is_reader) { "read" } else { "write" }
}

/// Prints the queue or the members of a job, and its recent outcomes and runs.
pub(crate) fn details(job: &Job, survey: &Survey) -> Result<(), Failure> {
    let queue = queue(job, survey);
    if !queue.is_empty() {
        print::say("")?;
        plain_table(&QUEUE_HEADS, queue)?;
    }
    let Kind::Schedule(schedule) = &job.kind else { return Ok(()) };
    if !schedule.entries.is_empty() {
        let rows: Vec<_> = schedule.entries.iter().rev().map(outcome_cells).collect();
        print::say("")?;
        plain_table(&OUTCOME_HEADS, rows)?;
    }
    print::say("")?;
    if schedule.runs.is_empty() {
        return print::say("no run is recorded yet");
    }
    plain_table(&RUN_HEADS, schedule.runs.iter().rev().map(run_cells).collect())
}

fn plain_table(heads: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
    match Terminal::detect() {
        Some(terminal) => terminal.table(heads, rows.into_iter().map(Row::plain).collect()),
        None => print::table(heads, &rows),
    }
}

/// Returns the holders and waiters in order, or the members of a group.
pub(crate) fn queue(job: &Job, survey: &Survey) -> Vec<Vec<String>> {
    let row = |state: String, claim: &Claim| {
        let mode = if matches!(job.kind, Kind::ReadWriteLock) {
            format!(" ({})", mode(claim))
        } else {
            String::new()
        };
        let session = claim.session.map_or("-".to_owned(), |session| session.to_string());
        vec![
            state + &mode,
            survey.instances.label_of(claim),
            claim.age_text(survey.now_ms),
            session,
        ]
    };
    // The owners of partitions are listed once, as members.
    let holders = job.holders.iter().filter(|claim| claim.partition.is_none());
    let waiters = job.waiters.iter().zip(1..);
    holders
        .map(|claim| row("holds".to_owned(), claim))
        .chain(waiters.map(|(claim, place)| row(format!("waits {place}"), claim)))
        .chain(job.members.iter().map(|claim| row("member".to_owned(), claim)))
        .collect()
}

pub(crate) fn outcome_cells(entry: &ScheduleEntry) -> Vec<String> {
    let mut times = format::exact_time(*entry.times.start());
    if entry.times.start() != entry.times.end() {
        times = format!("{times} to {}", format::exact_time(*entry.times.end()));
    }
    if entry.is_requested {
        times.push_str(" (requested)");
    }
    vec![times, outcome_name(entry.outcome).replace('_', " ")]
}

pub(crate) fn run_cells(run: &Run) -> Vec<String> {
    vec![
        format::time(run.due_ms) + if run.is_requested { " (requested)" } else { "" },
        format::time(run.started_ms),
        format::duration(run.duration),
        print::line(&run.instance),
        run.outcome.name().replace('_', " "),
        print::line(&run.message),
    ]
}

const JOB_HEADS: [&str; 6] = ["PATH", "KIND", "HOLDER", "HELD", "WAITING", "NOTE"];
// The positions of columns in `JOB_HEADS`.
const PATH: usize = 0;
const KIND: usize = 1;
const WAITING: usize = 4;
const NOTE: usize = 5;

pub(crate) const QUEUE_HEADS: [&str; 4] = ["STATE", "INSTANCE", "FOR", "SESSION"];
pub(crate) const OUTCOME_HEADS: [&str; 2] = ["DUE", "OUTCOME"];
pub(crate) const RUN_HEADS: [&str; 6] = ["DUE", "STARTED", "TOOK", "INSTANCE", "OUTCOME", "ERROR"];
/// The number of holders of one job that get a row.
const HOLDERS_MAX: usize = 16;
const PATH_CHARS: usize = 100;
