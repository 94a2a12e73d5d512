//! The `ui` command: a read-only page about a cluster (docs/design/operating.md, "The page").
//!
//! The server renders all HTML with the template crate `maud`, which escapes text. The page's
//! script builds no markup: it only fetches the page again periodically, and replaces the content.
//! One thread of the server polls the cluster on behalf of all browsers.
//!
//! `quorate ui` uses the same small HTTP server as `quorate serve`. It uses no HTTP crate, because
//! the maintained ones need an async runtime or do not bound their connections.

mod access;
mod metrics;
mod page;
mod state;
mod views;

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use clap::Args;
use serde_json::json;

use self::{
    access::Token,
    page::{Query, View},
    state::State,
};
use crate::{
    cluster::Cluster,
    failure::Failure,
    fleet::Fleet,
    http::{self, Request, Response, Server},
    print,
};

#[derive(Args)]
pub(crate) struct Ui {
    /// Loopback address to listen on; use an SSH tunnel to reach it from another machine
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    #[arg(value_parser = access::loopback)]
    listen: SocketAddr,
    /// File with the secret part of the URL, of at least 16 letters and digits [default: random]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Further address, such as 0.0.0.0:7081, that serves only /metrics, without authentication.
    /// The metrics contain the paths of jobs that have problems
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
}

impl Ui {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let token = self.token_file.as_deref().map_or_else(Token::random, Token::read)?;
        // A fleet is the command's own client, and further ones for particular members.
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let failed = |error| Failure::failed(format!("cannot listen on {}: {error}", self.listen));
        let listener = http::bind(self.listen).map_err(failed)?;
        let url = format!("http://{}/{}/", listener.local_addr().map_err(failed)?, token.as_str());
        let state = Arc::new(State::new(fleet.client.clone(), cluster.addresses().join(", ")));
        let shared = Arc::clone(&state);
        let handler = move |request: &Request| Response {
            headers: HEADERS,
            ..answer(request, &token, &shared)
        };
        Server::new(handler).spawn(listener).map_err(failed)?;
        let mut urls = json!({ "url": url });
        if let Some(address) = self.metrics_listen {
            let bound = metrics::serve(address, Arc::clone(&state))
                .map_err(|error| Failure::failed(format!("cannot listen on {address}: {error}")))?;
            let metrics_url = format!("http://{bound}/metrics");
            print::note(format_args!("serving metrics at {metrics_url}"));
            urls["metrics_url"] = metrics_url.into();
        }
        print::result(cluster.json, &urls, &url)?;
        // This thread keeps the data up to date from here on, and never returns.
        state.poll(&mut fleet)
    }
}

/// Serves a page or one of its files, to a request whose path starts with the token.
fn answer(request: &Request, token: &Token, state: &State) -> Response {
    let Some(target) = token.admit(request) else {
        return Response::text("403 Forbidden", "use the URL that `quorate ui` has printed\n");
    };
    let (name, query) = target.split_once('?').unwrap_or((target, ""));
    let ok =
        |content_type, body: String| Response { content_type, ..Response::text("200 OK", body) };
    match (name, View::named(name)) {
        (_, Some(view)) => ok(
            "text/html; charset=utf-8",
            page::render(view, &Query::parse(query), state).into_string(),
        ),
        ("style.css", _) => ok("text/css; charset=utf-8", include_str!("style.css").to_owned()),
        ("refresh.js", _) => {
            ok("text/javascript; charset=utf-8", include_str!("refresh.js").to_owned())
        }
        ("icon.svg", _) => ok("image/svg+xml", include_str!("icon.svg").to_owned()),
        ("metrics", _) => Response::text("200 OK", metrics::render(&state.latest())),
        _ => Response::text("404 Not Found", "there is no such page\n"),
    }
}

/// The page uses only its own files, and cannot be framed. The browser neither caches it nor sends
/// its URL, which contains the token, as a referrer.
const HEADERS: &str = "Content-Security-Policy: default-src 'none'; style-src 'self'; \
    script-src 'self'; connect-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'\r\nX-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n\
    Cross-Origin-Resource-Policy: same-origin\r\nCache-Control: no-store\r\n";
