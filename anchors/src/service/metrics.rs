//! The metrics of the process, as an HTTP route.

use std::time::Duration;

use axum::{Router, routing::get};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

use super::error::SetupError;

/// Installs a Prometheus exporter as the process's recorder, and returns the route `GET /metrics`.
///
/// **Call this before the member starts**, because a member reports the units and descriptions of
/// its metrics only at its start. Serve the route on a private port. It also exports the metrics
/// that the application records with version 0.25 of the crate `metrics`. All histograms have
/// buckets from 1 ms to 5 s. For other settings, install an exporter yourself.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let metrics = quorate_anchors::prometheus()?;
/// let member = std::sync::Arc::new(quorate::Member::standalone().start()?);
/// let private_routes = quorate_anchors::probes(&member).merge(metrics);
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Fails if the process already has a recorder.
///
/// # Panics
///
/// Panics outside a tokio runtime.
pub fn prometheus() -> Result<Router, SetupError> {
    let exporter = PrometheusBuilder::new()
        .set_buckets(&BUCKETS_SECONDS)
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| SetupError::Metrics { why: error.to_string() })?;
    let handle = exporter.clone();
    // Without this, the samples of the histograms would pile up while no Prometheus scrapes them.
    tokio::spawn(async move {
        loop {
            sleep(UPKEEP_INTERVAL).await;
            handle.run_upkeep();
        }
    });
    Ok(Router::new().route("/metrics", get(move || async move { exporter.render() })))
}

/// Without buckets, the exporter renders summaries, which quorate's alerts cannot use.
const BUCKETS_SECONDS: [f64; 7] = [0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 5.0];

/// The exporter's own default. It limits only the memory between two scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
