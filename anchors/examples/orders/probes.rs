//! The probes and the metrics. Keep their port private, because `/may_stop` makes a reservation.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};
use quorate::Member;
use tokio::{spawn, time::sleep};

pub(crate) fn routes(member: &Arc<Member>, metrics: PrometheusHandle) -> Router {
    Router::new()
        .route("/{probe}", get(probe))
        .route("/may_stop", post(may_stop))
        .route("/metrics", get(move || async move { metrics.render() }))
        .with_state(Arc::clone(member))
}

async fn probe(member: State<Arc<Member>>, name: Path<String>) -> (StatusCode, String) {
    let health = member.health_async().await;
    match name.as_str() {
        "alive" => respond(health.alive),
        "ready" => respond(health.has_been_ready),
        "quorum" => respond(health.ready),
        _ => (StatusCode::NOT_FOUND, "unknown probe\n".to_owned()),
    }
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

/// Call this before the member starts.
pub(crate) fn install_exporter() -> Result<PrometheusHandle, BuildError> {
    let buckets = [0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 5.0];
    let metrics = PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
    let handle = metrics.clone();
    spawn(async move {
        loop {
            sleep(Duration::from_secs(5)).await;
            handle.run_upkeep();
        }
    });
    Ok(metrics)
}
