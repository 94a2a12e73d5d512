//! A remote worker that returns from `main` without closing anything, for
//! `tests/integration/service/remote.rs`.
//!
//! `returning_worker STYLE ADDRESS PATH TTL_SECONDS` creates one ephemeral znode below `PATH`,
//! prints `holding`, and returns when its standard input is closed.
//!
//! `STYLE` selects what owns the znode: a lock's `guard`, a `task` on a tokio runtime, or a
//! registration beside a `blocking` job.

use std::{env, error::Error, future::pending, io, sync::mpsc, time::Duration};

use quorate::{client::Client, service::Service};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [style, address, path, ttl] = &arguments[..] else {
        return Err("usage: returning_worker guard|task|blocking ADDRESS PATH TTL_SECONDS".into());
    };
    let ttl = Duration::from_secs(ttl.parse()?);
    let client = Client::connect([address]).start()?;
    match style.as_str() {
        "guard" => {
            let _guard = Service::with_ttl(client, ttl).lock(path).acquire().wait()?;
            hold()?;
        }
        "task" => {
            let runtime = tokio::runtime::Runtime::new()?;
            let (started, has_started) = mpsc::channel();
            runtime.spawn(Service::with_ttl(client, ttl).lead(path, move |_| {
                let _ = started.send(());
                pending::<()>()
            }));
            has_started.recv()?;
            hold()?;
        }
        "blocking" => {
            let service = Service::with_ttl(client, ttl);
            let _registration = service.register(path, "worker").wait()?;
            // The election has another path, so that the registration is the only znode below
            // `PATH`.
            service.lead_blocking(format!("{path}-leader"), |_| hold())?;
        }
        other => return Err(format!("unknown style {other:?}").into()),
    }
    Ok(())
}

/// Tells the test that the znode exists, and blocks until standard input is closed.
fn hold() -> io::Result<()> {
    println!("holding");
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
