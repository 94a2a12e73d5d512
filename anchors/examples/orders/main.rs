//! A complete service, with a leader, a lock for each customer, a nightly job and partitions.
//!
//! It runs in a pod of quorate's Helm chart, or alone with `STANDALONE=yes`. quorate's guide,
//! docs/service.md, explains it.

mod app;

use std::sync::Arc;

use quorate_anchors::{Lifecycle, listen, pod_builder, probes, prometheus};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let metrics = prometheus()?;
    let mut lifecycle = Lifecycle::until_sigterm()?;
    let member = Arc::new(pod_builder("orders", &[]).await?.start()?);

    lifecycle.spawn(axum::serve(listen("PROBES", 8080).await?, probes(&member).merge(metrics)));
    let server = axum::serve(listen("HTTP", 8000).await?, app::routes(&member));
    lifecycle.serve(|stopping| server.with_graceful_shutdown(stopping));
    app::spawn_jobs(&member, &mut lifecycle)?;
    Ok(lifecycle.run(&member).await?)
}
