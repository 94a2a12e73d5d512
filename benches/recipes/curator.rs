//! Curator's semaphore on three ZooKeeper servers, under the load of the row `saturated`.

use std::{fs, path::Path, time::Duration};

use crate::{
    Outcome,
    ensemble::Ensemble,
    free_ports,
    recipe::{LIMITS, contenders, job},
};

/// Prints one row for each limit, after measuring it for `time`.
pub(crate) fn measure(dir: &Path, time: Duration) -> Outcome {
    let Some(ensemble) = Ensemble::start(dir, &free_ports(9)?)? else {
        println!("curator: skipped; it needs zookeeper, libcurator-recipes-java and a JDK");
        return Ok(());
    };
    let source = dir.join("Permits.java");
    fs::write(&source, include_str!("Permits.java"))?;
    println!("curator: a job under one permit of InterProcessSemaphoreV2, on ZooKeeper");
    let status = ensemble
        .program(&source)
        .arg(time.as_millis().to_string())
        .args(
            LIMITS.map(|limit| format!("{limit}:{}:{}", contenders(limit), job(limit).as_millis())),
        )
        .status()?;
    if status.success() { Ok(()) } else { Err(format!("Curator failed: {status}").into()) }
}
