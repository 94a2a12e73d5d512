//! The grid of a group's partitions, and the timeline of a schedule's runs.
//!
//! In the markup, `i` is a coloured square, and the numbers in the timeline are pixels.

use std::collections::BTreeMap;

use maud::{Markup, html};
use quorate::internal::operating::{Run, RunOutcome};

use super::holder_link;
use crate::{
    format,
    survey::{Claim, Job, ProblemKind, ScheduleState, Survey},
};

/// Renders the first `cells_max` partitions, with one colour for each owner.
pub(super) fn grid(job: &Job, count: u32, survey: &Survey, cells_max: u32) -> Markup {
    let owners = job.holders_by_session();
    let is_stalled = |claims: &[&Claim]| claims.iter().any(|claim| claim.stalled.is_some());
    // The index of each partition's owner, and its claim.
    let mut cells = BTreeMap::new();
    let mut classes = Vec::new();
    for (index, claims) in owners.values().enumerate() {
        // The classes `c0` and up are colours in style.css. An owner's partitions share a task, so
        // one that blocks stalls them all.
        classes.push(format!(
            "c{}{}",
            index % COLOURS,
            if is_stalled(claims) { " stalled" } else { "" }
        ));
        cells.extend(claims.iter().filter_map(|claim| Some((claim.partition?, (index, *claim)))));
    }
    let shown = count.min(cells_max);
    let is_numbered = shown <= NUMBERED_MAX;
    let partitions_with = |kind| {
        let problem = job.problems.iter().find(|problem| problem.kind == kind);
        problem.map_or(&[][..], |problem| &problem.partitions)
    };
    let vacant = partitions_with(ProblemKind::Vacant).len();
    let failed = partitions_with(ProblemKind::Failed);
    // The job's own page shows every partition, and lists every owner and range.
    let is_whole = cells_max == u32::MAX;
    let legend_max = if is_whole { usize::MAX } else { LEGEND_MAX };
    let ranges = |claims: &[&Claim]| {
        let partitions = claims.iter().filter_map(|claim| claim.partition);
        if is_whole {
            format::first_ranges(partitions, usize::MAX)
        } else {
            format::ranges(partitions)
        }
    };
    html! {
        .grid.dense[!is_numbered] role="img" aria-label="The partitions by owner" {
            @for partition in 0..shown {
                @let cell = cells.get(&partition);
                // A large grid omits the owner's name from each cell, to keep the page small.
                @let owner = if shown <= TITLED_MAX { cell } else { None };
                @let owner = owner.map(|(_, claim)| {
                    format!("{partition}: {}", survey.instances.label_of(claim))
                });
                @let class = cell.map_or("vacant", |(index, _)| &classes[*index]);
                i class=(if failed.binary_search(&partition).is_ok() { "failed" } else { class })
                    title=(owner.unwrap_or_else(|| partition.to_string())) {
                    @if is_numbered { (partition) }
                }
            }
        }
        @if shown < count { p.quiet { "The first " (shown) " of " (count) " partitions." } }
        ul.legend {
            @for (claims, class) in owners.values().zip(&classes).take(legend_max) {
                li {
                    i class=(class) {}
                    (holder_link(claims[0], survey))
                    b { (times(claims.len())) }
                    span.ranges { (ranges(claims)) }
                }
            }
            @if owners.len() > legend_max { li { "and " (owners.len() - legend_max) " more" } }
            @if !failed.is_empty() { li { i.failed {} "failed" b { (times(failed.len())) } } }
            @if vacant > 0 { li { i.vacant {} "no owner" b { (times(vacant)) } } }
        }
    }
}

/// Renders the recent runs, the present and the next due times, on one axis.
pub(super) fn timeline(job: &Job, schedule: &ScheduleState, now_ms: u64) -> Markup {
    // The age of the run in progress, which `schedule.runs` does not have yet.
    let running = job.holders.first().and_then(|claim| claim.running);
    let run_started_ms = running.map(|age| now_ms.saturating_sub(format::millis(age)));
    let upcoming: Vec<u64> = schedule.upcoming.iter().copied().take(UPCOMING_SHOWN).collect();
    let starts = schedule.runs.iter().map(|run| run.started_ms).chain(run_started_ms);
    let times = starts.chain(upcoming.iter().copied());
    // The axis includes the present, and at least the second before it.
    let first = times.clone().fold(now_ms.saturating_sub(1_000), u64::min);
    let last = times.fold(now_ms, u64::max);
    // `share` converts a span of milliseconds to a percentage of the width.
    let share = |span: u64| AXIS_PERCENT * span as f64 / (last - first).max(1) as f64;
    let position = |time: u64| format!("{:.2}%", MARGIN_PERCENT + share(time - first));
    let width = |span: u64| format!("{:.2}%", share(span).clamp(BAR_PERCENT_MIN, AXIS_PERCENT));
    html! {
        svg.timeline width="100%" height="58" role="img" aria-label="The recent and next runs" {
            line.axis x1="0" x2="100%" y1="22" y2="22" {}
            @for due in upcoming {
                circle.due cx=(position(due)) cy="22" r="5" { title { "due " (format::time(due)) } }
            }
            @for run in &schedule.runs {
                rect class=(outcome_class(run.outcome)) x=(position(run.started_ms)) y="10" rx="3"
                    width=(width(format::millis(run.duration))) height="24"
                    { title { (describe(run)) } }
            }
            @if let Some(started) = run_started_ms {
                rect.running x=(position(started)) y="10" rx="3"
                    width=(width(now_ms - started)) height="24" {
                    title { "running" }
                }
            }
            line.now x1=(position(now_ms)) x2=(position(now_ms)) y1="2" y2="40" { title { "now" } }
            text x="0" y="54" { (format::relative(first, now_ms)) }
            text x="100%" y="54" text-anchor="end" {
                @if last > now_ms { (format::relative(last, now_ms)) } @else { "now" }
            }
        }
        ul.legend {
            li { i.ok {} "ok" } li { i.failed {} "failed" } li { i.interrupted {} "interrupted" }
            li { i.running {} "running" } li { i.due {} "due" }
        }
    }
}

/// Formats a count after a multiplication sign.
fn times(count: usize) -> String {
    format!("\u{d7}{count}")
}

fn outcome_class(outcome: RunOutcome) -> &'static str {
    match outcome {
        RunOutcome::Ok => "ok",
        RunOutcome::Interrupted => "interrupted",
        RunOutcome::Failed | RunOutcome::TimedOut | RunOutcome::GivenUp => "failed",
    }
}

/// Returns the tooltip of a run: its row in the table, without the due time.
fn describe(run: &Run) -> String {
    crate::jobs::text::run_cells(run)[1..].join("  ")
}

/// The number of colours in style.css.
const COLOURS: usize = 16;
/// The number of partitions up to which the cells are large enough to show their numbers.
const NUMBERED_MAX: u32 = 256;
/// The number of partitions up to which each cell names its owner.
const TITLED_MAX: u32 = 1_024;
/// The number of owners that the legend lists.
const LEGEND_MAX: usize = 24;
const UPCOMING_SHOWN: usize = 3;
/// The share of a timeline's width that is left free on each side, for the marks at its ends.
const MARGIN_PERCENT: f64 = 2.0;
const AXIS_PERCENT: f64 = 100.0 - 2.0 * MARGIN_PERCENT;
/// The least width of a run, which keeps a short one visible.
const BAR_PERCENT_MIN: f64 = 1.2;
