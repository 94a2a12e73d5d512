//! Writes the store `1` of a single member, with at-least-once schedules whose next leader needs
//! something that release 0.7 has added to their progress. All clocks start at the Unix epoch.
//!
//! | schedule | its progress |
//! |---|---|
//! | `/paused` | lists two pauses that no leader has seen |
//! | `/converted` | lists two pauses that a leader has converted to its clock |
//! | `/backdated` | was set back to before its creation, and a leader has noted that |
//! | `/untried` | has changed its times, of which none has run |
//! | `/dropped` | is within a change that postpones the next run, and so enters a time as missed |
//! | `/rolled-back` | is within a change back to its old times, before any new one has run |
//!
//! `expected` has the status of the member after it is opened. `continued` has a line for each
//! schedule: its path, its interval, and the runs and entries after 0.7 has run it on a copy of the
//! store from 135 s to 165 s. All of its numbers are seconds.
//!
//! This module may only use the API of release 0.7.0.
//!
//! Of a schedule's znodes, `last` has the last due time in milliseconds, `quorate-outcomes` the
//! outcomes and flags, and `quorate-pauses` the pauses. A *change* is a leader with another
//! interval than the one before.

use std::{
    fs,
    future::pending,
    path::Path as Dir,
    sync::mpsc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use quorate::{ClusterId, Config, Service, service::Schedule};
use tokio::{select, try_join};

use crate::common::{Cluster, Result, copy_stores, node_id, write_expected_status};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let mut cluster = open(dir)?;
    let service = Service::new(cluster.hosts[0].client());
    cluster.wait(leave_records(&service))?;
    cluster.wait(service.close())?;
    // Lets the member record the commit index.
    cluster.run(Duration::from_secs(2));
    drop(cluster);
    write_expected_status(dir, configs()?)?;

    let copy = copy_stores(dir, &configs()?)?;
    let mut cluster = open(copy.path())?;
    let service = Service::new(cluster.hosts[0].client());
    let lines = cluster.wait(async {
        try_join!(
            resume(&service, "/paused", 10),
            resume(&service, "/converted", 10),
            resume(&service, "/backdated", 10),
            resume(&service, "/untried", 20),
            resume(&service, "/dropped", 110),
            resume(&service, "/rolled-back", 20),
        )
    })?;
    Ok(fs::write(dir.join("continued"), <[String; 6]>::from(lines).concat())?)
}

fn open(dir: &Dir) -> Result<Cluster> {
    let mut cluster = Cluster::in_directories(dir, configs()?)?;
    cluster.wall_start_ms = 0;
    Ok(cluster)
}

fn configs() -> Result<Vec<Config>> {
    let id = node_id(1);
    Ok(vec![Config::founding(ClusterId::named("schedules"), id, [id]).found_at_once(true).build()?])
}

async fn leave_records(service: &Service) -> Result<()> {
    let converted = async {
        pause_twice(service, "/converted").await?;
        // This leader converts the pauses. Its job hangs, so the schedule does not move past them.
        hang(service, "/converted", 10, [101, 105]).await
    };
    let backdated = async {
        run(service, "/backdated", 10, [41, 55]).await?;
        sleep_until(service, 57).await?;
        // This sets the schedule back to 10 s, although it was created at 41 s.
        service.put("/backdated/last", 10_000_u64.to_be_bytes().to_vec()).await?;
        hang(service, "/backdated", 10, [58, 62]).await
    };
    let untried = async {
        run(service, "/untried", 20, [41, 65]).await?;
        run(service, "/untried", 1_000, [67, 71]).await.map(drop)
    };
    // A change is in progress until the overdue times of the old schedule have run, so a job that
    // hangs keeps it in progress. Here the old time 90 s hangs. The new time 110 s has passed
    // before the change, and takes the place of the old time 120 s, so that run is lost.
    let dropped = async {
        run(service, "/dropped", 30, [41, 65]).await?;
        hang(service, "/dropped", 110, [113, 117]).await
    };
    // The time 100 s of the second interval hangs, so the change back stays in progress.
    let rolled_back = async {
        run(service, "/rolled-back", 20, [41, 65]).await?;
        run(service, "/rolled-back", 100, [67, 71]).await?;
        hang(service, "/rolled-back", 20, [123, 127]).await
    };
    try_join!(
        pause_twice(service, "/paused"),
        converted,
        backdated,
        untried,
        dropped,
        rolled_back
    )?;

    for (path, flag) in FLAGS {
        let outcomes = service.get(format!("{path}/quorate-outcomes")).await?.ok_or(path)?;
        if outcomes[FLAGS_OFFSET] & flag == 0 {
            return Err(format!("{path} lacks the flag {flag}: {outcomes:?}").into());
        }
    }
    for (path, is_converted) in [("/paused", false), ("/converted", true)] {
        let pauses = service.get(format!("{path}/quorate-pauses")).await?.ok_or(path)?;
        // The fourth word is the number of listed times that a leader has converted.
        if (String::from_utf8_lossy(&pauses).split(' ').nth(3) != Some("0")) != is_converted {
            return Err(format!("{path} has the wrong list: {pauses:?}").into());
        }
    }
    Ok(())
}

/// Leaves the times 60 s and 80 s overdue, and 70 s and 90 s within pauses.
async fn pause_twice(service: &Service, path: &str) -> Result<()> {
    run(service, path, 10, [41, 55]).await?;
    let control = service.schedule_control(path);
    for start in [65, 85] {
        sleep_until(service, start).await?;
        control.pause().await?;
        sleep_until(service, start + 10).await?;
        control.resume().await?;
    }
    Ok(())
}

/// Continues a schedule, and returns its line of the file `continued`.
async fn resume(service: &Service, path: &str, interval: u64) -> Result<String> {
    let runs = run(service, path, interval, [135, 165]).await?;
    let mut line = format!("{path} {interval} {runs:?}");
    for entry in service.schedule_control(path).status().await?.entries {
        let [first, last] = [*entry.times.start(), *entry.times.end()].map(seconds);
        line += &format!(" {first}-{last}:{:?}", entry.outcome);
    }
    Ok(line + "\n")
}

/// Takes part in a schedule between two times, and returns the due times that it has run. The
/// interval and the times are in seconds.
async fn run(service: &Service, path: &str, interval: u64, times: [u64; 2]) -> Result<Vec<u64>> {
    sleep_until(service, times[0]).await?;
    let (sender, runs) = mpsc::channel();
    let job = move |due, _| async move { sender.send(seconds(due)).expect("a receiver") };
    select! {
        biased;
        ended = service.schedule(path, every(interval), job) => ended?,
        slept = sleep_until(service, times[1]) => slept?,
    }
    Ok(runs.try_iter().collect())
}

/// Takes part in a schedule between two times, with a job that never ends. The interval and the
/// times are in seconds.
async fn hang(service: &Service, path: &str, interval: u64, times: [u64; 2]) -> Result<()> {
    sleep_until(service, times[0]).await?;
    select! {
        biased;
        ended = service.schedule(path, every(interval), |_, _| pending()) => Ok(ended?),
        slept = sleep_until(service, times[1]) => slept,
    }
}

async fn sleep_until(service: &Service, time: u64) -> Result<()> {
    Ok(service.sleep(Duration::from_secs(time).saturating_sub(service.now())).await?)
}

fn every(interval: u64) -> Schedule {
    Schedule::every(Duration::from_secs(interval))
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs()
}

/// The flag that each record must have (docs/design/schedules.md, "The list of outcomes").
const FLAGS: [(&str, u8); 4] =
    [("/dropped", 8), ("/backdated", 16), ("/rolled-back", 32), ("/untried", 64)];
/// The position of the byte with the flags in the data of `quorate-outcomes`.
const FLAGS_OFFSET: usize = 61;
