//! The frame of each page, and its address.

use maud::{DOCTYPE, Markup, html};

use super::{
    state::{Latest, State},
    views,
};
use crate::format;

/// A kind of page. `Job` shows one job, and belongs to the tab of `Jobs`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    Jobs,
    Job,
    Instances,
    Tree,
    Cluster,
}

/// The parameters of a page. Each view uses some of them.
#[derive(Default)]
pub(super) struct Query {
    pub(super) path: String,
    pub(super) filter: String,
    /// On the tree's page, the name after which the list of children continues.
    pub(super) after: Option<String>,
    /// Counted from 0.
    pub(super) page: usize,
    /// Whether the tree's page shows the znode's value. It may be secret, so that takes a click.
    pub(super) shows_value: bool,
}

impl View {
    pub(super) fn named(name: &str) -> Option<Self> {
        let all = [Self::Jobs, Self::Job, Self::Instances, Self::Tree, Self::Cluster];
        all.into_iter().find(|view| view.name() == name || (name.is_empty() && *view == Self::Jobs))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Job => "job",
            Self::Instances => "instances",
            Self::Tree => "tree",
            Self::Cluster => "cluster",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Jobs | Self::Job => "Jobs",
            Self::Instances => "Instances",
            Self::Tree => "Tree",
            Self::Cluster => "Cluster",
        }
    }

    /// Returns a link to this view. It is relative, and so keeps the access token at the start of
    /// the page's path.
    pub(super) fn link(self, parameters: &[(&str, &str)]) -> String {
        let query =
            form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        format!("{}?{query}", self.name())
    }
}

impl Query {
    /// Returns the filter as it is compared: in lower case, and without the spaces of a paste.
    pub(super) fn needle(&self) -> String {
        self.filter.trim().to_lowercase()
    }

    pub(super) fn parse(text: &str) -> Self {
        let mut query = Self::default();
        for (key, value) in form_urlencoded::parse(text.as_bytes()) {
            match &*key {
                "path" => query.path = value.into_owned(),
                "q" => query.filter = value.into_owned(),
                "after" => query.after = Some(value.into_owned()),
                "page" => query.page = value.parse().unwrap_or(0),
                "value" => query.shows_value = true,
                _ => {}
            }
        }
        query
    }
}

pub(super) fn render(view: View, query: &Query, state: &State) -> Markup {
    let latest = state.latest();
    let survey = latest.survey.as_ref().map(|survey| &*survey.value);
    let content = match (view, survey) {
        (View::Jobs, _) => views::jobs::render(&latest, query),
        (View::Job, Some(survey)) => views::job::render(survey, query),
        (View::Instances, Some(survey)) => views::instances::render(survey, &latest, query),
        (View::Job | View::Instances, None) => html! {},
        (View::Tree, _) => views::tree::render(state, query),
        (View::Cluster, _) => views::cluster::render(&latest),
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (view.title()) " - quorate" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="style.css";
                script src="refresh.js" defer {}
            }
            body {
                header {
                    a.brand href="jobs" {
                        img src="icon.svg" alt="" width="22" height="22";
                        "quorate"
                    }
                    nav {
                        @for tab in [View::Jobs, View::Instances, View::Tree, View::Cluster] {
                            @let is_current = tab.title() == view.title();
                            a href=(tab.name()) aria-current=[is_current.then_some("page")] {
                                (tab.title())
                            }
                        }
                    }
                    @if matches!(view, View::Jobs | View::Instances) {
                        form action=(view.name()) role="search" {
                            input type="search" name="q" value=(query.filter)
                                placeholder="Filter by path or instance" aria-label="Filter";
                        }
                    }
                    // The addresses in `--connect`, cut after 60 characters.
                    span.address { (format::text(&state.addresses, 60)) }
                }
                // refresh.js shows this if it cannot load the page again.
                p #offline .banner role="alert" hidden {
                    "This page is stale: " code { "quorate ui" } " does not answer."
                }
                // refresh.js reloads the pages with this attribute. The tree's page lacks it,
                // because each load costs a scan.
                main data-refresh[view != View::Tree] {
                    (banner(&latest))
                    (content)
                }
            }
        }
    }
}

/// Renders the notice that the data is missing or out of date, if it is.
fn banner(latest: &Latest) -> Markup {
    let why = latest.error.as_deref().unwrap_or("the cluster has not answered");
    html! {
        @if let Some(age) = latest.staleness() {
            p #stale .banner role="alert" {
                "This data is stale: it is " (format::duration(age)) " old, because " (why) "."
            }
        } @else if latest.survey.is_none() && latest.error.is_some() {
            p #stale .banner role="alert" { "There is no data yet, because " (why) "." }
        } @else if latest.survey.is_none() {
            p.quiet { "Reading the cluster..." }
        }
    }
}
