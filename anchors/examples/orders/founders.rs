//! The service `orders` with founders in place of an anchor. Only its builder differs.
//!
//! ```text
//! orders-founders HOST:PORT DIRECTORY FOUNDER,FOUNDER,.. [leave]
//! ```
//!
//! quorate's manual explains it in docs/deploying.md, and `secrets_from_env` lists its variables.

mod app;

use std::{env, sync::Arc, time::Duration};

use quorate::{Member, member::Builder};
use quorate_anchors::{Lifecycle, listen, probes, prometheus, secrets_from_env};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let metrics = prometheus()?;
    let mut lifecycle = Lifecycle::until_sigterm()?;
    let member = Arc::new(builder()?.start()?);

    lifecycle.spawn(axum::serve(listen("PROBES", 8080).await?, probes(&member).merge(metrics)));
    let server = axum::serve(listen("HTTP", 8000).await?, app::routes(&member));
    lifecycle.serve(|stopping| server.with_graceful_shutdown(stopping));
    app::spawn_jobs(&member, &mut lifecycle)?;
    Ok(lifecycle.run(&member).await?)
}

fn builder() -> anyhow::Result<Builder> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (listen, data, founders, leaves) = match &arguments[..] {
        [listen, data, founders] => (listen, data, founders, false),
        [listen, data, founders, last] if last == "leave" => (listen, data, founders, true),
        _ => anyhow::bail!("the arguments must be: HOST:PORT DIRECTORY FOUNDER,FOUNDER,.. [leave]"),
    };
    let mut builder = Member::builder(env::var("CLUSTER_NAME").unwrap_or("orders".to_owned()))
        .data(data)
        .listen(listen)
        .founders(founders.split(','));
    if let Ok(address) = env::var("ADVERTISE") {
        builder = builder.advertise(address);
    }
    if leaves {
        builder = builder.leave_on_stop(Duration::from_secs(30));
    }
    Ok(secrets_from_env(builder)?)
}
