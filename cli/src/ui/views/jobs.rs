//! The first page: the problems of jobs, the troubles of the cluster and the drained instances, and
//! then all jobs.

use maud::{Markup, html};

use super::{badge, charts, command, head, holder_link, job_link, paginate};
use crate::{
    format,
    jobs::text::oldest,
    print,
    status::troubles,
    survey::{Job, Kind, Survey},
    ui::{
        page::{Query, View},
        state::Latest,
    },
};

pub(in crate::ui) fn render(latest: &Latest, query: &Query) -> Markup {
    let statuses = latest.statuses.iter().flat_map(|statuses| statuses.value.all());
    let names = latest.member_names();
    let mut troubles: Vec<String> = statuses.flat_map(|status| troubles(status, &names)).collect();
    // Most troubles are reported by several members.
    troubles.sort();
    troubles.dedup();
    let survey = latest.survey.as_ref().map(|survey| &*survey.value);
    let Some(survey) = survey else { return cluster_problems(&troubles) };
    let needle = query.needle();
    let mut jobs: Vec<&Job> =
        survey.jobs.iter().filter(|job| matches(job, survey, &needle)).collect();
    // Jobs with problems come first, and then leaderships, schedules and partitions (`can_move`),
    // which thousands of locks must not bury.
    jobs.sort_by_key(|job| (job.problems.is_empty(), !job.can_move()));
    let (rows, links) = paginate(&jobs, View::Jobs, query);
    let charts: Vec<Markup> =
        rows.iter().filter_map(|job| chart(job, survey)).take(CHARTS_MAX).collect();
    html! {
        (problems(survey, &troubles, latest.staleness().is_none()))
        @if let Some(age) = survey.search_age {
            p #search-age .quiet {
                "The tree is large, so it was last searched for new jobs "
                (format::duration(age)) " ago."
            }
        }
        section #jobs {
            h2 { "Jobs" small { (jobs.len()) } }
            @if jobs.is_empty() {
                p.quiet {
                    @if query.filter.is_empty() { "No job is running or waiting." }
                    @else { "No job matches the filter." }
                }
            } @else {
                .scroll { table {
                    (head(&["Path", "Kind", "Holder", "Held", "Waiting", "Note"]))
                    tbody { @for job in rows { (row(job, survey)) } }
                } }
            }
            (links)
            @if survey.hidden.count > 0 {
                p.quiet { "ACLs hide the contents of " (survey.hidden.count) " znodes." }
            }
        }
        .cards { @for chart in charts { (chart) } }
    }
}

/// Returns whether the text in the search box selects `job`, by its path, kind or an instance.
fn matches(job: &Job, survey: &Survey, filter: &str) -> bool {
    let mut sessions = job.claims().filter_map(|claim| claim.session);
    job.path.as_str().to_lowercase().contains(filter)
        || job.kind.name() == filter
        || sessions.any(|session| survey.instances.mentions(session, filter))
}

/// Renders the list of problems. Without any, it says so only if the survey `is_fresh`.
fn problems(survey: &Survey, troubles: &[String], is_fresh: bool) -> Markup {
    let found =
        survey.jobs.iter().flat_map(|job| job.problems.iter().map(move |problem| (job, problem)));
    let mut found: Vec<_> = found.collect();
    // The kinds are ordered by urgency.
    found.sort_by_key(|(_, problem)| problem.kind);
    // A marker is the znode that `quorate drain` creates for an instance.
    let count = troubles.len() + found.len() + survey.markers.len();
    html! {
        @if count > 0 {
            section #problems {
                h2 { "Problems" small { (count) } }
                ul.problems {
                    (trouble_items(troubles))
                    @for (job, problem) in found.iter().take(PROBLEMS_MAX) {
                        li { (badge(problem)) (job_link(&job.path)) span { (problem.detail) } }
                    }
                    @if found.len() > PROBLEMS_MAX {
                        li {
                            "and " (found.len() - PROBLEMS_MAX) " more:"
                            (command(&["jobs", "--problems"]))
                        }
                    }
                    @for marker in survey.markers.iter().take(PROBLEMS_MAX) {
                        li {
                            span.badge.notice { "drained" }
                            b { (marker.label()) }
                            // After `--`, a name that starts with a hyphen is not taken for an
                            // option.
                            @match marker.scope.znode().filter(|path| !path.is_root()) {
                                Some(path) => {
                                    (command(&["undrain", "--", &marker.name, path.as_str()]))
                                }
                                None => (command(&["undrain", "--", &marker.name])),
                            }
                        }
                    }
                }
            }
        } @else if is_fresh && survey.hidden.count > 0 {
            p #problems .quiet { "No problems are visible, but ACLs may hide jobs from this page." }
        } @else if is_fresh {
            p #problems .healthy {
                "No problems: nothing is vacant, stalled, overdue, failed or paused."
            }
        }
    }
}

/// Renders the troubles alone, while there is no survey yet.
fn cluster_problems(troubles: &[String]) -> Markup {
    html! {
        @if !troubles.is_empty() {
            section #problems { h2 { "Problems" } ul.problems { (trouble_items(troubles)) } }
        }
    }
}

fn trouble_items(troubles: &[String]) -> Markup {
    html! {
        @for trouble in troubles {
            li { a.badge.bad href="cluster" { "cluster" } span { (print::line(trouble)) } }
        }
    }
}

fn row(job: &Job, survey: &Survey) -> Markup {
    let holders = job.holders_by_session();
    // The row shows only one holder, by its oldest claim, and counts the others.
    let first = holders.values().next().map(|claims| oldest(claims));
    let mut remarks = job.remarks(survey.now_ms);
    if let Kind::Partitions { count } = job.kind {
        remarks.push(format!("{} of {count} owned", job.holders.len()));
    }
    html! {
        tr {
            td { (job_link(&job.path)) }
            td { span.kind { (job.kind.name()) } }
            td.holder {
                @if let Some(claim) = first { (holder_link(claim, survey)) }
                @else { span.quiet { "nobody" } }
                @if holders.len() > 1 { span.quiet { " and " (holders.len() - 1) " more" } }
            }
            td.age { (first.map(|claim| claim.age_text(survey.now_ms)).unwrap_or_default()) }
            td.waiting {
                @if let Some(next) = job.waiters.first() {
                    (job.waiters.len()) span.quiet { " next: " (survey.instances.label_of(next)) }
                }
            }
            td {
                @for problem in &job.problems { (badge(problem)) " " }
                span.quiet { (remarks.join(", ")) }
            }
        }
    }
}

fn chart(job: &Job, survey: &Survey) -> Option<Markup> {
    let chart = match &job.kind {
        Kind::Partitions { count } => charts::grid(job, *count, survey, CELLS_MAX),
        Kind::Schedule(schedule) => charts::timeline(job, schedule, survey.now_ms),
        _ => return None,
    };
    Some(html! { section { h2 { (job_link(&job.path)) small { (job.kind.name()) } } (chart) } })
}

/// The most problems of jobs, and the most drained instances, that the page lists.
const PROBLEMS_MAX: usize = 20;
/// The most charts that the page shows below the table.
const CHARTS_MAX: usize = 12;
/// The number of partitions in a chart. The page of the job shows them all.
const CELLS_MAX: u32 = 1_024;
