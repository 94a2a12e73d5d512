//! The replicated systems. Each has three members, and one client on each member.

use std::{fs, path::Path, process::Stdio, time::Duration};

use quorate::Member;

use crate::{
    Outcome,
    ensemble::Ensemble,
    etcd::{Etcd, Message},
    load::Figures,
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

/// Uses etcd's lock service, which needs one request to acquire and one to release.
pub(crate) fn etcd(dir: &Path, window: Duration) -> Outcome<Figures> {
    let members = Etcd::cluster(3, dir)?;
    let mut clients = Vec::new();
    for member in &members {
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
    Figures::measure(&mut clients, window)
}

pub(crate) fn zookeeper(dir: &Path, window: Duration) -> Outcome<Figures> {
    let ports = [(); 9].map(|()| testkit::ports::port());
    let ensemble = Ensemble::start(dir, &ports)?
        .ok_or("install Debian's zookeeper and libcurator-recipes-java, and a JDK")?;
    let source = dir.join("Locks.java");
    fs::write(&source, include_str!("Locks.java"))?;
    let mut program = ensemble.program(&source);
    let output = program.arg(window.as_millis().to_string()).stderr(Stdio::inherit()).output()?;
    let text = String::from_utf8(output.stdout)?;
    let [used, new, handovers] = text.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("Curator failed: {}", output.status).into());
    };
    let samples = |line: &str| line.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>();
    Ok(Figures { used_ns: samples(used)?, new_ns: samples(new)?, handovers: handovers.parse()? })
}
