//! The probes of an orchestrator, as HTTP routes.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use quorate::Member;

/// Returns the routes that answer the probes of `member`.
///
/// `GET /alive` answers with [`Health::alive`], `GET /ready` with [`Health::has_been_ready`],
/// `GET /quorum` with [`Health::ready`], and `POST /may_stop` with [`Member::may_stop`]. Each
/// responds with 200, or with 503 and the reason. quorate's manual says which route to use for
/// which probe (docs/deploying.md, "Probes").
///
/// **Serve them on a private port.** They have no authentication, and `/may_stop` reserves the
/// right to stop, which keeps other voters from getting it.
///
/// ```no_run
/// # async fn example(member: std::sync::Arc<quorate::Member>) -> std::io::Result<()> {
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
/// axum::serve(listener, quorate_anchors::probes(&member)).await
/// # }
/// ```
///
/// [`Health::alive`]: quorate::driver::Health::alive
/// [`Health::has_been_ready`]: quorate::driver::Health::has_been_ready
/// [`Health::ready`]: quorate::driver::Health::ready
pub fn probes(member: &Arc<Member>) -> Router {
    Router::new()
        .route("/alive", get(alive))
        .route("/ready", get(ready))
        .route("/quorum", get(quorum))
        .route("/may_stop", post(may_stop))
        .with_state(Arc::clone(member))
}

async fn alive(member: State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.health_async().await.alive)
}

async fn ready(member: State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.health_async().await.has_been_ready)
}

async fn quorum(member: State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.health_async().await.ready)
}

async fn may_stop(member: State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.may_stop_async().await)
}

fn respond(result: Result<(), String>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "yes\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}
