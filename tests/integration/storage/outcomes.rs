//! The schedule that `tests/stores/outcomes/mod.rs` left behind keeps its outcomes and commands.
//!
//! The stored schedule is paused, and has an operator's pending request to run its oldest listed
//! time again. `releases.rs` calls this check on the stores that earlier releases have written.

use std::time::{Duration, SystemTime};

use quorate::{
    Error, Service,
    service::{Schedule, ScheduleEntry, ScheduleOutcome},
};
use tokio::{select, sync::mpsc};

/// Checks the stored entries, and then leads the schedule until the request has an outcome.
/// `is_restored` says whether the cluster was restored from a backup.
pub(crate) async fn check(service: &Service, is_restored: bool) -> Result<(), Error> {
    let control = service.schedule_control(PATH);
    let stored = control.status().await?;
    let expected = service.get("/outcomes/expected").await?.expect("the list of entries");
    assert_eq!(stored.entries.iter().map(line).collect::<String>(), expected);
    assert!(stored.is_paused);

    // A leader takes the stored request, and adds its outcome to the stored ones.
    let requested = *stored.entries[0].times.start();
    let has_outcome = async {
        loop {
            let entries = control.status().await?.entries;
            let added = entries.strip_prefix(&stored.entries[..]).expect("the old entries stay");
            if let Some(entry) = added.iter().find(|entry| entry.is_requested) {
                return Ok::<_, Error>(entry.clone());
            }
            service.sleep(INTERVAL).await?;
        }
    };
    let (sender, mut runs) = mpsc::unbounded_channel();
    let job = move |due, _| async move { sender.send(due).expect("the receiver outlives the job") };
    // These are the options with which the stored schedule was written.
    let schedule = Schedule::every(INTERVAL).at_most_once().max_delay(INTERVAL);
    let entry = select! {
        ended = service.schedule(PATH, schedule, job) => panic!("the schedule ended: {ended:?}"),
        entry = has_outcome => entry?,
    };
    assert_eq!(entry.times, requested..=requested);
    if is_restored {
        // The original cluster may have made the run after the backup, so an at-most-once schedule
        // must not make it again.
        assert_eq!(entry.outcome, ScheduleOutcome::Unknown);
    } else {
        assert_eq!(entry.outcome, ScheduleOutcome::Done);
        assert_eq!(runs.try_recv(), Ok(requested));
    }
    assert!(runs.try_recv().is_err(), "a time was run during the pause");
    Ok(())
}

/// Formats an entry as `tests/stores/outcomes/mod.rs` does in `/outcomes/expected`.
fn line(entry: &ScheduleEntry) -> String {
    let [first_ms, last_ms] = [entry.times.start(), entry.times.end()]
        .map(|time| time.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_millis());
    format!("{first_ms} {last_ms} {:?} {}\n", entry.outcome, entry.is_requested)
}

const PATH: &str = "/outcomes/schedule";
const INTERVAL: Duration = Duration::from_secs(1);
