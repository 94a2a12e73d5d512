//! A service whose instances discover each other, share a setting, and elect one to run a job.
//!
//! Start each instance with the same list, in a terminal of its own:
//!
//! ```console
//! founders=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
//! cargo run -p service -- 127.0.0.1:7001 data-1 $founders
//! cargo run -p service -- 127.0.0.1:7002 data-2 $founders
//! cargo run -p service -- 127.0.0.1:7003 data-3 $founders
//! ```
//!
//! A terminated instance remains a member, and resumes when it is restarted. With `leave` as the
//! last argument, it leaves the cluster permanently when it stops.
//!
//! The environment variable `SECRET_FILE` names a file with the cluster's secret, and `PROBES` is
//! the listen address for health probes (see docs/deploying.md). `ADVERTISE` is the `host:port`
//! address at which the other instances reach this one. The module `credentials` lists the
//! variables for further secrets and for the superuser.

mod credentials;
mod probes;

use std::{env, error::Error, process::ExitCode, sync::Arc, time::Duration};

use quorate::{
    Member,
    client::Error as Refused,
    service::{FailurePolicy, Service, Term},
};
use tokio::{
    select,
    signal::unix::{SignalKind, signal},
    task::spawn,
    time::sleep,
};

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [listen, data, founders, rest @ ..] = &arguments[..] else {
        return Err("usage: service HOST:PORT DIRECTORY FOUNDER,FOUNDER,.. [leave]".into());
    };
    let mut terminated = signal(SignalKind::terminate())?;

    let mut builder =
        Member::builder("example").data(data).listen(listen).founders(founders.split(','));
    if rest.first().is_some_and(|argument| argument == "leave") {
        // The duration is the timeout for leaving.
        builder = builder.leave_on_stop(Duration::from_secs(30));
    }
    builder = credentials::configure(builder)?;
    if let Some(address) = env::var("ADVERTISE").ok().filter(|address| !address.is_empty()) {
        builder = builder.advertise(address);
    }
    let member = Arc::new(builder.start()?);
    // The tests of the other safeguards need the worst operator, who asks at every start.
    member.found();
    if let Some(address) = env::var("PROBES").ok().filter(|address| !address.is_empty()) {
        probes::serve(&address, &member)?;
    }
    // Prints why the instance cannot take part yet, until it can.
    while let Some(why) = member.waiting() {
        println!("{why}");
        select! {
            () = sleep(Duration::from_secs(1)) => {}
            _ = terminated.recv() => return Ok(member.shutdown().await?),
        }
    }
    // The instance is listed below `/instances` for as long as this handle lives.
    let _here = member.register("/instances", listen.clone()).await?;
    let living = member.living("/instances").await?;

    // Campaign for leadership, and run the job while this instance is the leader.
    let service = member.service().clone();
    let jobs = member.with_failure_policy(FailurePolicy::restart(|why| eprintln!("{why}")));
    let job = spawn(jobs.lead("/leader", move |term| work(term, service.clone())));

    loop {
        select! {
            living = living.changed() => println!("{} instances live", living?.len()),
            _ = terminated.recv() => break,
        }
    }
    job.abort();
    Ok(member.shutdown().await?)
}

/// Increments a counter. The future is dropped as soon as this instance loses leadership.
async fn work(term: Term, service: Service) {
    loop {
        match count(&term, &service).await {
            Ok(count) => println!("counted {count}"),
            Err(why) => eprintln!("{why}"),
        }
        // `/config/pace` is the pause in milliseconds. It is read in each round, so a change needs
        // no restart, whichever instance leads.
        let pace = service.get("/config/pace").await.ok().flatten();
        let pace = pace.and_then(|data| String::from_utf8_lossy(&data).parse().ok());
        sleep(Duration::from_millis(pace.unwrap_or(100))).await;
    }
}

async fn count(term: &Term, service: &Service) -> Result<u64, Refused> {
    let last = service.get("/count").await?;
    let last = last.and_then(|data| String::from_utf8_lossy(&data).parse().ok());
    let next = last.unwrap_or(0) + 1;
    // Fenced: this fails once another instance is the leader, even if this one has not noticed yet.
    term.put("/count", next.to_string()).await?;
    Ok(next)
}
