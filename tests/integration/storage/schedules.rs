//! The schedules that the program `tests/stores/schedules/mod.rs` left behind continue as they do
//! with the release that wrote them.
//!
//! That program is the *writer*. The file `continued` has the runs and the recorded outcomes with
//! which the writer went on from its own store. This build runs the same schedules over the same
//! virtual times, and must produce the same lines.

use std::{
    fs,
    sync::mpsc,
    time::{Duration, SystemTime},
};

use futures_util::future::try_join_all;
use quorate::{ClusterId, Config, Error, NodeId, Service, options::Release, service::Schedule};
use tokio::select;

use super::releases::{check_recovered, copy, open, stores};

for_releases!(V0_7.., schedules_keep_their_pauses_and_their_changes_of_times);

fn schedules_keep_their_pauses_and_their_changes_of_times(release: Release) {
    let stored = stores(release).join("schedules");
    let data = tempfile::tempdir().expect("a directory");
    copy(&stored.join("1"), data.path());
    let id = NodeId::new(1).expect("not 0");
    let config = Config::founding(ClusterId::named("schedules"), id, [id]).build();
    let mut cluster = open([config.expect("in range")], |_| data.path().into());
    // `open` fixes the wall time. The writer's wall time was its virtual time, which `None`
    // selects.
    cluster.wall_ms = None;
    // Before any time passes, the member's status must equal the one that the writer has saved.
    check_recovered(&mut cluster, release, &stored);
    cluster.run_for(START);

    let service = Service::new(cluster.client(id));
    let expected = fs::read_to_string(stored.join("continued")).expect("the runs and entries");
    let expected: Vec<&str> = expected.lines().collect();
    let lines = try_join_all(expected.iter().map(|line| resume(&service, line)));
    assert_eq!(cluster.finish(lines).expect("the schedules work"), expected);
}

/// Runs the schedule that the `expected` line names, and formats its line as the writer does: the
/// path, the interval, the due times that have run, and each recorded range of due times with its
/// outcome. All numbers are seconds.
async fn resume(service: &Service, expected: &str) -> Result<String, Error> {
    let mut words = expected.split(' ');
    let path = words.next().expect("a path");
    let interval = words.next().and_then(|word| word.parse().ok()).expect("an interval");
    let (sender, runs) = mpsc::channel();
    let job = move |due, _| async move { sender.send(seconds(due)).expect("a receiver") };
    select! {
        ended = service.schedule(path, Schedule::every(Duration::from_secs(interval)), job) => {
            panic!("the schedule ended: {ended:?}")
        }
        slept = service.sleep(LENGTH) => slept?,
    }

    let runs: Vec<u64> = runs.try_iter().collect();
    let mut line = format!("{path} {interval} {runs:?}");
    for entry in service.schedule_control(path).status().await?.entries {
        let [first, last] = [*entry.times.start(), *entry.times.end()].map(seconds);
        line += &format!(" {first}-{last}:{:?}", entry.outcome);
    }
    Ok(line)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs()
}

/// The virtual time at which the writer continued the schedules.
const START: Duration = Duration::from_secs(135);
/// The time for which the writer then ran the schedules.
const LENGTH: Duration = Duration::from_secs(30);
