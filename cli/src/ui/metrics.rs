//! The problems of jobs in Prometheus's format. They are read from the cluster, so they are
//! reported even if every instance of the application is dead.

use std::{fmt::Write as _, io, net::SocketAddr, sync::Arc};

use metrics_exporter_prometheus::formatting::{
    sanitize_label_value, write_help_line, write_type_line,
};

use super::state::{Latest, State};
use crate::http::{self, Request, Response, Server};

/// Serves `/metrics` and nothing else, until the process exits. Returns the bound address.
pub(super) fn serve(address: SocketAddr, state: Arc<State>) -> io::Result<SocketAddr> {
    let listener = http::bind(address)?;
    let bound = listener.local_addr()?;
    // The metrics have a server of their own, so that a request at this address can neither reach
    // the web page of `quorate ui` nor use up that page's connections.
    let server = Server::new(move |request: &Request| match request.target.split('?').next() {
        Some("/metrics") => Response::text("200 OK", render(&state.latest())),
        _ => Response::text("404 Not Found", "use /metrics\n"),
    });
    server.spawn(listener)?;
    Ok(bound)
}

pub(super) fn render(latest: &Latest) -> String {
    let mut text = String::new();
    // A stale survey is left out, so that alerts do not act on problems that may have ended.
    let survey = if latest.staleness().is_none() { latest.survey.as_ref() } else { None };
    let mut gauge = |name: &str, help: &str, samples: Vec<(String, u64)>| {
        write_help_line(&mut text, name, None, None, help);
        write_type_line(&mut text, name, None, None, "gauge");
        for (labels, value) in samples {
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    };
    let is_fresh = vec![(String::new(), survey.is_some().into())];
    gauge("quorate_jobs_fresh", "1 while the state of the jobs is up to date", is_fresh);
    let hidden = survey.iter().map(|survey| (String::new(), survey.value.hidden.count));
    gauge(
        "quorate_jobs_hidden_znodes",
        "znodes whose subtrees ACLs hide, with any jobs in them",
        hidden.collect(),
    );
    let search_ages = survey.iter().map(|survey| {
        let age = survey.value.search_age.unwrap_or_default() + survey.taken_at.elapsed();
        (String::new(), age.as_secs())
    });
    gauge(
        "quorate_jobs_search_age_seconds",
        "time since the whole tree was searched for new jobs",
        search_ages.collect(),
    );
    let jobs = survey.iter().flat_map(|survey| &survey.value.jobs);
    let problems = jobs.flat_map(|job| job.problems.iter().map(move |problem| (job, problem)));
    let problems = problems.take(SERIES_MAX).map(|(job, problem)| {
        // `sanitize_label_value` takes a backslash for the start of an escape, so double it first.
        let path = sanitize_label_value(&job.path.as_str().replace('\\', "\\\\"));
        (format!("{{path=\"{path}\",problem=\"{}\"}}", problem.kind.name()), 1)
    });
    gauge("quorate_job_problem", "1 for each problem of a job", problems.collect());
    text
}

/// The limit on the series of problems, so that an outage of many jobs cannot overload Prometheus.
const SERIES_MAX: usize = 1_000;
