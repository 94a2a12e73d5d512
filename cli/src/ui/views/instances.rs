//! The instances with their claims, and the clients with their load.

use std::collections::BTreeMap;

use maud::{Markup, html};
use quorate::tree::SessionId;

use super::{command, head, job_link, paginate, table};
use crate::{
    clients::Rate,
    format,
    survey::{Job, Survey},
    ui::{
        page::{Query, View},
        state::Latest,
    },
};

/// The jobs of one session.
#[derive(Default)]
struct Work<'a> {
    /// The jobs that it holds, each with its number of claims.
    held: Vec<(&'a Job, usize)>,
    /// The number of queues in which it waits.
    waits: usize,
    /// Whether one of its jobs blocks its task without yielding.
    is_stalled: bool,
}

pub(in crate::ui) fn render(survey: &Survey, latest: &Latest, query: &Query) -> Markup {
    let instances = &survey.instances;
    let needle = query.needle();
    let is_selected = |(session, work): &(SessionId, Work<'_>)| {
        instances.mentions(*session, &needle)
            || work.held.iter().any(|(job, _)| job.path.as_str().to_lowercase().contains(&needle))
    };
    let mut selected: Vec<_> = work(survey).into_iter().filter(is_selected).collect();
    // The instances that hold something come first.
    selected.sort_by_cached_key(|(session, work)| {
        (work.held.is_empty(), instances.label(Some(*session)))
    });
    let (rows, links) = paginate(&selected, View::Instances, query);
    html! {
        section #instances {
            h2 { "Instances" small { (selected.len()) } }
            .scroll { table {
                (head(&["Instance", "Holds", "Waits", "TTL", "Version", "Session"]))
                tbody { @for (session, work) in rows { (row(*session, work, survey)) } }
            } }
            (links)
            // The commands are offered once the filter has selected a single instance.
            @if let [(session, _)] = rows {
                ul.commands {
                    @if let Some(report) = instances.report(*session) {
                        li {
                            span { "Move its work away" }
                            // After `--`, a name that starts with a hyphen is not taken for an
                            // option.
                            (command(&["drain", "--", &report.name]))
                        }
                    }
                    li {
                        span { "Take its claims if it hangs" }
                        (command(&["evict", "--instance", &session.to_string()]))
                    }
                }
            }
        }
        section #clients {
            h2 { "Busiest clients" }
            @let names = latest.member_names();
            @let busiest = latest.rates.iter().take(CLIENTS_MAX);
            (table(&Rate::HEADS, busiest.map(|rate| rate.cells(instances, &names))))
            @for missing in &latest.missing_rates { p.quiet { (missing) } }
        }
    }
}

/// Returns the jobs of each session that has published its name, holds a job or waits for a job.
fn work(survey: &Survey) -> BTreeMap<SessionId, Work<'_>> {
    let mut sessions: BTreeMap<SessionId, Work<'_>> =
        survey.instances.reports().map(|(session, _)| (session, Work::default())).collect();
    for job in &survey.jobs {
        for (session, claims) in job.holders_by_session() {
            let Some(session) = session else { continue };
            let work = sessions.entry(session).or_default();
            work.held.push((job, claims.len()));
            work.is_stalled |= claims.iter().any(|claim| claim.stalled.is_some());
        }
        for session in job.waiters.iter().filter_map(|claim| claim.session) {
            sessions.entry(session).or_default().waits += 1;
        }
    }
    for work in sessions.values_mut() {
        // Leaderships, schedules and partitions come before locks, because a row lists only a few.
        work.held.sort_by_key(|(job, _)| !job.can_move());
    }
    sessions
}

fn row(session: SessionId, work: &Work<'_>, survey: &Survey) -> Markup {
    let report = survey.instances.report(session);
    // A marker is the znode that `quorate drain` creates for an instance.
    let is_drained = |name: &str| survey.markers.iter().any(|marker| marker.name == name);
    html! {
        tr {
            td {
                a href=(View::Instances.link(&[("q", &session.to_string())])) {
                    (survey.instances.label(Some(session)))
                }
                @if work.is_stalled { " " span.badge.bad { "stalled" } }
                @if report.is_some_and(|report| is_drained(&report.name)) {
                    " " span.badge.notice { "drained" }
                }
            }
            td.claims {
                @for (job, claims) in work.held.iter().take(HELD_MAX) {
                    span {
                        (job_link(&job.path))
                        @if *claims > 1 { span.quiet { " \u{d7}" (claims) } }
                    }
                }
                @if work.held.len() > HELD_MAX {
                    a href=(View::Jobs.link(&[("q", &session.to_string())])) {
                        "and " (work.held.len() - HELD_MAX) " more"
                    }
                }
            }
            td { (work.waits) }
            td { (report.map(|report| format::duration(report.ttl)).unwrap_or_default()) }
            td { (report.map(|report| crate::print::line(&report.version)).unwrap_or_default()) }
            td.path { (session) }
        }
    }
}

/// The number of rows in the table of the busiest clients.
const CLIENTS_MAX: usize = 20;
/// The number of jobs that the row of an instance lists.
const HELD_MAX: usize = 6;
