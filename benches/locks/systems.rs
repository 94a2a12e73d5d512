//! The replicated systems. Each has three members, among which its clients are divided.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use fixtures::etcd::{Etcd, Message};
use quorate::Member;

use crate::{
    Outcome,
    ensemble::Ensemble,
    handlers::{Load, Row, Stopwatch, Throughput},
    load::Figures,
    memory,
};

pub(crate) fn quorate(dir: &Path, window: Duration) -> Outcome<Figures> {
    let members = ready_members(dir)?;
    let mut clients = Vec::new();
    for member in &members {
        clients.push(move |name: &str| -> Outcome {
            // Unlike a drop, this waits until the release has committed, as the other systems do.
            Ok(member.lock(name).acquire().wait()?.release().wait()?)
        });
    }
    Figures::measure(&mut clients, window)
}

pub(crate) fn ready_members(dir: &Path) -> Outcome<Vec<Member>> {
    let members = fixtures::bench::members::members(dir, 3).map_err(|error| error.to_string())?;
    for member in &members {
        member.ready().wait()?;
    }
    Ok(members)
}

pub(crate) fn etcd(dir: &Path, window: Duration) -> Outcome<Figures> {
    let members = Etcd::cluster(3, dir)?;
    Figures::measure(&mut etcd_clients(&members, 3)?, window)
}

pub(crate) fn etcd_handlers(dir: &Path, load: Load) -> Outcome<Row> {
    let members = Etcd::cluster(3, dir)?;
    let mut clients = etcd_clients(&members, load.handlers)?;
    Throughput::of_threads(&mut clients, "/warm-up/", load.window / 5)?;
    let throughput = Throughput::of_threads(&mut clients, "/locks/", load.window)?;
    Ok(Row { throughput, memory_bytes: memory::mean_peak_of_servers(dir)? })
}

/// Returns clients of etcd's lock service, which needs one request to acquire and one to release.
fn etcd_clients(
    members: &[Etcd],
    count: usize,
) -> Outcome<Vec<impl FnMut(&str) -> Outcome + Send + use<>>> {
    let mut clients = Vec::new();
    for member in members.iter().cycle().take(count) {
        let mut connection = member.connect()?;
        let ttl_seconds = Message::new().number(1, 600);
        let lease = connection.call("Lease/LeaseGrant", &ttl_seconds)?.number(2);
        clients.push(move |name: &str| -> Outcome {
            let request = Message::new().bytes(1, name).number(2, lease);
            let key = connection.call("Lock/Lock", &request)?.get(2).0;
            connection.call("Lock/Unlock", &Message::new().bytes(1, key))?;
            Ok(())
        });
    }
    Ok(clients)
}

pub(crate) fn zookeeper(dir: &Path, window: Duration) -> Outcome<Figures> {
    let (_ensemble, mut program) = curator(dir, window)?;
    let output = program.output()?;
    let text = String::from_utf8(output.stdout)?;
    let [used, new, handovers] = text.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("Curator failed: {}", output.status).into());
    };
    Ok(Figures { used_ns: samples(used)?, new_ns: samples(new)?, handovers: handovers.parse()? })
}

pub(crate) fn curator_handlers(dir: &Path, load: Load) -> Outcome<Row> {
    let (_ensemble, mut program) = curator(dir, load.window)?;
    let mut program = program.arg(load.handlers.to_string()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(program.stdout.take().ok_or("no pipe")?).lines();
    let mut next_line = || -> Outcome<String> { Ok(lines.next().ok_or("Curator failed")??) };
    // The program marks the start and the end of its measurement with a line each.
    next_line()?;
    let stopwatch = Stopwatch::start()?;
    next_line()?;
    let elapsed = stopwatch.stop()?;
    let samples_ns = samples(&next_line()?)?;
    program.wait()?;
    let memory_bytes = memory::mean_peak_of_servers(dir)?;
    Ok(Row { throughput: Throughput { elapsed, samples_ns }, memory_bytes })
}

/// Starts ZooKeeper, and returns the command that runs `Locks.java` against it.
fn curator(dir: &Path, window: Duration) -> Outcome<(Ensemble, Command)> {
    let ports = [(); 9].map(|()| testkit::ports::port());
    let ensemble = Ensemble::start(dir, &ports)?
        .ok_or("install Debian's zookeeper and libcurator-recipes-java, and a JDK")?;
    let source = dir.join("Locks.java");
    fs::write(&source, include_str!("Locks.java"))?;
    let mut program = ensemble.program(&source);
    program.arg(window.as_millis().to_string()).stderr(Stdio::inherit());
    Ok((ensemble, program))
}

fn samples(line: &str) -> Outcome<Vec<u64>> {
    Ok(line.split(' ').map(str::parse).collect::<Result<_, _>>()?)
}
