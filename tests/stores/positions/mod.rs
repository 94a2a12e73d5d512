//! Saves two stages with the positions of four schedules, like the module `anchored`.
//!
//! | stage | the record | the instance |
//! |---|---|---|
//! | `closed` | is closed, and has the four positions | has stopped without a successor |
//! | `deleted` | is running | has inherited them in a new tree, and has deleted three schedules |
//!
//! | schedule | its deletion, which is only in the log |
//! |---|---|
//! | `/by-path` | deletes that subtree, which the new tree lacks |
//! | `/by-ancestor/schedule` | deletes the subtree `/by-ancestor`, which it lacks too |
//! | `/by-marker` | creates the znode with the marker of a schedule, and deletes that znode |
//! | `/waiting/schedule` | none |
//!
//! Under the rules of 0.8, all positions stay. Those of 0.9 delete three. From that release on, a
//! position also lists the ancestors of its schedule. `deleted/expected` has the status of a node
//! that has opened the store.
//!
//! This module may only use the API of release 0.8.0.

use std::{fs, path::Path as Dir, thread, time::Duration};

use quorate::{ClusterId, Config, Member, Op, Txn, service::Schedule};
use tokio::{select, sync::mpsc};

use crate::{
    anchored::{Stages, block_on},
    common::{Result, path, write_expected_status},
};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let data = tempfile::tempdir()?;
    let stages = Stages::new(dir, data.path());
    let first = stages.builder("first").start()?;
    first.ready().wait()?;
    for schedule in ["/by-path", "/by-ancestor/schedule", "/by-marker", "/waiting/schedule"] {
        run_and_pause(&first, schedule)?;
    }
    first.close().wait()?;
    thread::sleep(RENEWALS);
    first.leave(Duration::from_secs(40))?;
    stages.hold(Some("closed"));
    stages.save("closed", "first")?;
    stages.hold(None);

    let second = stages.builder("second").start()?;
    second.ready().wait()?;
    delete_schedules(&second)?;
    thread::sleep(RENEWALS);
    stages.hold(Some("running"));
    stages.save("deleted", "second")?;

    // The expected status must be that of the saved files, so they are saved again at rest.
    let id = second.client().status().wait()?.id;
    // Unlike a stop, a drop does not close the cluster.
    drop(second);
    let saved = dir.join("deleted/data");
    fs::remove_dir_all(&saved)?;
    stages.copy_files("second", &saved)?;
    fs::rename(data.path().join("second"), data.path().join(id.to_string()))?;
    let config = Config::founding(ClusterId::named("anchored"), id, [id]).build()?;
    write_expected_status(data.path(), vec![config])?;
    fs::copy(data.path().join("expected"), dir.join("deleted/expected"))?;
    Ok(())
}

fn run_and_pause(member: &Member, path: &str) -> Result<()> {
    let (sender, mut runs) = mpsc::unbounded_channel();
    let job = move |_, _| async move { sender.send(()).expect("a receiver") };
    let pause = async {
        runs.recv().await;
        member.schedule_control(path).pause().await?;
        // Lets the leader record its run, and notice the pause.
        member.sleep(Duration::from_secs(2)).await
    };
    Ok(block_on(async {
        select! {
            ended = member.schedule(path, Schedule::every(Duration::from_secs(1)), job) => ended,
            paused = pause => paused,
        }
    })?)
}

fn delete_schedules(member: &Member) -> Result<()> {
    let client = member.client();
    for subtree in ["/by-path", "/by-ancestor"] {
        // Release 0.8 fails with `NoNode`, but the command is in its log all the same.
        println!("{subtree}: {:?}", client.delete_tree(&path(subtree)).wait());
    }
    // In one transaction, the leader cannot take the marker for a schedule that has started.
    let create = Op::Put { path: path("/by-marker"), data: "quorate:schedule".into() };
    client.txn(Txn::all([create, Op::DeleteIfPresent { path: path("/by-marker") }])).wait()?;
    // This write shows that the commit index is beyond the deletions.
    member.put("/last", "").wait()?;
    Ok(())
}

/// The time for a renewal, which brings the record up to date, and a margin.
const RENEWALS: Duration = Duration::from_secs(8);
