//! One job, with its queue, its partitions or its runs.

use maud::{Markup, html};
use quorate::{
    Path,
    service::{ScheduleEntry, ScheduleOutcome},
};

use super::{badge, charts, command, paginate, table};
use crate::{
    format,
    jobs::text::{OUTCOME_HEADS, QUEUE_HEADS, RUN_HEADS, outcome_cells, queue, run_cells},
    survey::{Job, Kind, Survey},
    ui::page::{Query, View},
};

pub(in crate::ui) fn render(survey: &Survey, query: &Query) -> Markup {
    let title = crate::print::line(&query.path);
    let Some(job) = Path::new(&query.path).ok().and_then(|path| survey.job(&path)) else {
        return html! { h1.path { (title) } p.quiet { "No job is at this path now." } };
    };
    let queue = queue(job, survey);
    let (rows, links) = paginate(&queue, View::Job, query);
    html! {
        h1 { span.path { (title) } span.kind { (job.kind.name()) } }
        p.quiet { (job.remarks(survey.now_ms).join(", ")) }
        @if !job.problems.is_empty() {
            section #problems { ul.problems {
                @for problem in &job.problems { li { (badge(problem)) span { (problem.detail) } } }
            } }
        }
        @match &job.kind {
            Kind::Partitions { count } => {
                section {
                    h2 { "Partitions" small { (count) } }
                    // Unlike the overview, this page shows every partition.
                    (charts::grid(job, *count, survey, u32::MAX))
                }
            }
            Kind::Schedule(schedule) => {
                section #outcomes {
                    h2 { "Outcomes" }
                    (table(&OUTCOME_HEADS, schedule.entries.iter().rev().map(outcome_cells)))
                }
                section {
                    h2 { "Runs" }
                    (charts::timeline(job, schedule, survey.now_ms))
                    (table(&RUN_HEADS, schedule.runs.iter().rev().map(run_cells)))
                }
            }
            _ => {}
        }
        section #queue {
            h2 {
                // Only a group that shares partitions has members.
                @if job.members.is_empty() { "Queue" } @else { "Members" }
                small { (queue.len()) }
            }
            (table(&QUEUE_HEADS, rows.iter().cloned()))
            (links)
        }
        section { h2 { "Commands" } ul.commands { (commands(job)) } }
    }
}

/// Renders the commands that an operator may need for this job. The page itself changes nothing.
fn commands(job: &Job) -> Markup {
    let path = job.path.as_str();
    // Of several holders, a stalled one, whose job blocks its task, is the likely target of an
    // eviction.
    let holder = job.holders.iter().find(|claim| claim.stalled.is_some()).or(job.holders.first());
    html! {
        @if let Kind::Schedule(schedule) = &job.kind {
            @if schedule.paused_ms.is_some() {
                li { span { "Resume it" } (command(&["schedule", "resume", path])) }
            } @else {
                li { span { "Pause it" } (command(&["schedule", "pause", path])) }
            }
            li { span { "Run it now" } (command(&["schedule", "run", path])) }
            @if let Some(loss) = schedule.entries.iter().rfind(|entry| is_loss(entry)) {
                @let due = format::exact_time(*loss.times.end());
                li {
                    span { "Repeat the last time that was lost" }
                    (command(&["schedule", "run", path, "--due", &due]))
                }
            }
        }
        @if let Some(session) = holder.and_then(|claim| claim.session) {
            li {
                span { "Take it from a holder that hangs" }
                (command(&["evict", path, "--instance", &session.to_string()]))
            }
        }
        li { span { "Follow it in a terminal" } (command(&["jobs", path, "--watch"])) }
    }
}

/// Returns whether the due times of `entry` had no successful run, other than because of a pause.
fn is_loss(entry: &ScheduleEntry) -> bool {
    !matches!(entry.outcome, ScheduleOutcome::Done | ScheduleOutcome::Paused)
}
