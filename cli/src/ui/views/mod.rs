//! The content of each page, and the elements that they share.
//!
//! `maud` escapes all text. Nothing here may use `PreEscaped`.

mod charts;
pub(super) mod cluster;
pub(super) mod instances;
pub(super) mod job;
pub(super) mod jobs;
pub(super) mod tree;

use maud::{Markup, html};
use quorate::Path;

use super::page::{Query, View};
use crate::{
    format,
    survey::{Claim, Problem, ProblemKind, Survey},
};

fn head(names: &[&str]) -> Markup {
    html! { thead { tr { @for name in names { th { (name) } } } } }
}

/// Renders a table of text.
fn table(heads: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Markup {
    html! {
        .scroll { table {
            (head(heads))
            tbody { @for row in rows { tr { @for cell in row { td { (cell) } } } } }
        } }
    }
}

/// Returns the part of `items` that `query` selects, and the links to the other parts.
fn paginate<'a, T>(items: &'a [T], view: View, query: &Query) -> (&'a [T], Markup) {
    let last = items.len().saturating_sub(1) / PAGE_ROWS;
    let page = query.page.min(last);
    let rows = page * PAGE_ROWS..items.len().min((page + 1) * PAGE_ROWS);
    let link = |page: usize| {
        view.link(&[("path", &query.path), ("q", &query.filter), ("page", &page.to_string())])
    };
    let links = html! {
        @if last > 0 {
            p.pages {
                @if page > 0 { a href=(link(page - 1)) { "Previous" } }
                span { (rows.start + 1) " to " (rows.end) " of " (items.len()) }
                @if page < last { a href=(link(page + 1)) { "Next" } }
            }
        }
    };
    (&items[rows], links)
}

fn job_link(path: &Path) -> Markup {
    let link = View::Job.link(&[("path", path.as_str())]);
    html! { a.path href=(link) { (format::text(path.as_str(), 100)) } }
}

/// Renders the name of a claim's owner, as a link to the instances filtered by its session.
fn holder_link(claim: &Claim, survey: &Survey) -> Markup {
    let session = claim.session.map(|session| session.to_string()).unwrap_or_default();
    let link = View::Instances.link(&[("q", &session)]);
    html! { a href=(link) { (survey.instances.label_of(claim)) } }
}

fn badge(problem: &Problem) -> Markup {
    // These are classes in style.css. A pause is an operator's own choice, so it is no alarm.
    let severity = if problem.kind == ProblemKind::Paused { "notice" } else { "bad" };
    html! { span.badge.(severity) { (problem.kind.name()) } }
}

/// Renders a command for the operator to copy.
fn command(words: &[&str]) -> Markup {
    let words: Vec<String> = words.iter().map(|word| format::shell_word(word)).collect();
    html! { code.command { "quorate " (words.join(" ")) } }
}

const PAGE_ROWS: usize = 100;
