//! Saves records with the optional lines that release 0.8 has added, like the module `anchored`.
//! Each record has `commit` and `offer`, and in `schedules` the position of the paused schedule
//! `/app/schedule`.
//!
//! | stage | the record | the instance |
//! |---|---|---|
//! | `invited` | invites a process to a slow anchor | is the only voter |
//! | `voters` | lists two `voters`, and its offer is open | is one of them |
//! | `won` | has a winner in its offer | has won, and has demoted the other voter |
//! | `idle` | has `idle`, and an exact position | is the last voter, and waits for a successor |
//! | `closed` | is closed, and has an exact position | has stopped without a successor |
//!
//! In `voters` and `won`, `other-data` has the other instance. The first three stages are of a
//! cluster with automatic recovery, and the last two of another cluster without it.
//!
//! This module may only use the API of release 0.8.0.

use std::{path::Path as Dir, thread, time::Duration};

use quorate::{Member, service::Schedule};
use tokio::{select, sync::mpsc};

use crate::{
    anchored::{Stages, block_on, wait_until, write_data},
    common::Result,
};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let data = tempfile::tempdir()?;
    break_tie(&Stages::new(dir, data.path()))?;
    idle(&Stages::new(dir, data.path()))
}

fn break_tie(stages: &Stages) -> Result<()> {
    let start = |instance| {
        stages.builder(instance).recover_after(WAIT).outlast_anchor_outage(OUTAGE).start()
    };
    let first = start("first")?;
    fill(&first)?;

    // A new process waits for an invitation only if its calls take more than 500 ms.
    stages.set_delay(Duration::from_millis(700));
    stages.hold_line(Some(|line| line.starts_with("invited ") && line.split(' ').count() > 2));
    thread::sleep(RENEWALS);
    let second = start("second")?;
    stages.save("invited", "first")?;
    stages.set_delay(Duration::ZERO);
    stages.hold_line(None);

    second.ready().wait()?;
    wait_until(|| voters(&second) == Some(2));
    thread::sleep(RENEWALS);
    stages.save_two_voters("voters", &second)?;

    thread::sleep(RENEWALS);
    stages.hold_line(Some(|line| line.starts_with("offer ") && !line.ends_with(" open")));
    drop(first);
    wait_until(|| voters(&second) == Some(1));
    stages.save("won", "second")?;
    stages.copy_files("first", &stages.output.join("won/other-data"))
}

fn idle(stages: &Stages) -> Result<()> {
    let last = stages.builder("last").start()?;
    fill(&last)?;
    thread::sleep(RENEWALS);
    stages.hold_line(Some(|line| line.starts_with("idle ")));
    thread::scope(|scope| -> Result<()> {
        let leave = scope.spawn(|| last.leave(Duration::from_secs(40)));
        stages.save("idle", "last")?;
        stages.hold_line(None);
        Ok(leave.join().expect("leaving does not panic")?)
    })?;
    stages.hold(Some("closed"));
    stages.save("closed", "last")
}

/// Runs the schedule once and pauses it, and then writes the data of the other anchored stages.
fn fill(member: &Member) -> Result<()> {
    member.ready().wait()?;
    let (sender, mut runs) = mpsc::unbounded_channel();
    let job = move |_, _| async move { sender.send(()).expect("a receiver") };
    let schedule = Schedule::every(Duration::from_secs(1));
    block_on(async {
        let pause = async {
            runs.recv().await;
            member.schedule_control(SCHEDULE).pause().await?;
            // Lets the leader record its run, and notice the pause.
            member.sleep(Duration::from_secs(2)).await
        };
        select! {
            ended = member.schedule(SCHEDULE, schedule, job) => ended,
            paused = pause => paused,
        }
    })?;
    write_data(member)
}

fn voters(member: &Member) -> Option<usize> {
    let status = member.client().status().wait().ok()?;
    Some(status.members.values().filter(|member| member.voter).count())
}

const SCHEDULE: &str = "/app/schedule";
/// The wait of the listed voters before a recovery.
const WAIT: Duration = Duration::from_secs(20);
/// All other instances wait longer than this, which no test does.
const OUTAGE: Duration = Duration::from_secs(900);
/// The time for a renewal, which brings the record up to date, and a margin.
const RENEWALS: Duration = Duration::from_secs(8);
