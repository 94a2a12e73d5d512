//! Saves the stages in the life of a cluster with automatic recovery, like the module `anchored`.
//! The *setting* is the `recover_after` that the cluster has replicated. The file `FOUNDING` has
//! the lineage that an instance tries to found, and `SURVIVOR` the state of a cluster that has
//! ended.
//!
//! `Stages::hold` keeps the record in a state once it is there, and `Stages::save` waits for that
//! and saves the record with the files of the named instance.
//!
//! | stage | state of the record | the instance |
//! |---|---|---|
//! | `founding` | `founding` | has `FOUNDING` with the suffix `recovers`, and no node yet |
//! | `running` | `running` | is the only voter, and has a setting of 20 s in its first snapshot |
//! | `changed` | `running` | has changed the setting to 24 s, which is only in its log |
//! | `two-voters` | `running` | has that change in a snapshot; `other-data` has the other voter |
//! | `marked` | `rescuing-or-empty` | has lost the other voter, and has marked the record |
//! | `survivor` | `founding` | has won that recovery, and has only `SURVIVOR` and `FOUNDING` |
//! | `recovered` | `running` | continues the tree of its predecessor; `backup` is its image |
//! | `recovered-empty` | `running` | has replaced that cluster without its tree |
//! | `turned-off` | `running` | has removed the setting, which only its log says |
//!
//! Where the record is `running`, `expected` has the status of a node that has opened the store.
//! The suffix `recovers` makes `FOUNDING` unreadable for release 0.6, which has no recovery.
//!
//! This module may only use the API of release 0.7.0, because it runs in a checkout of that
//! release.

use std::{
    fs::{self, File},
    io,
    path::Path as Dir,
    thread,
    time::Duration,
};

use flate2::read::GzDecoder;
use quorate::{ClusterId, Config, Identities, Member};

use crate::{
    anchored::{Stages, wait_until, write_data},
    common::{Result, write_expected_status},
};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let data = tempfile::tempdir()?;
    let stages = Stages::new(dir, data.path());
    found(&stages)?;
    let first = restart(&stages, "first", Some(LATER_WAIT))?;
    save_running(&stages, "changed", "first", &first)?;
    recover_with_survivor(&stages, first)?;

    let empty = restart(&stages, "third", Some(LATER_WAIT))?;
    save_running(&stages, "recovered-empty", "third", &empty)?;
    drop(empty);
    let without_setting = restart(&stages, "third", None)?;
    save_running(&stages, "turned-off", "third", &without_setting)
}

fn found(stages: &Stages) -> Result<()> {
    stages.hold(Some("founding"));
    let founder = stages.builder("first").recover_after(FIRST_WAIT).start()?;
    stages.save("founding", "first")?;

    stages.hold(None);
    founder.ready().wait()?;
    write_data(&founder)?;
    save_running(stages, "running", "first", &founder)
}

fn recover_with_survivor(stages: &Stages, lost: Member) -> Result<()> {
    let survivor = stages.builder("second").recover_after(LATER_WAIT).start()?;
    stages.save_two_voters("two-voters", &survivor)?;
    write_status(&stages.output.join("two-voters"), &survivor)?;
    let builder = stages.builder("second").recover_after(LATER_WAIT);
    let survivor = stages.lose_partner(lost, survivor, builder)?;

    stages.hold(Some("rescuing-or-empty"));
    stages.save("marked", "second")?;
    stages.hold(Some("founding"));
    wait_until(|| stages.data.join("second/SURVIVOR").exists());
    stages.save("survivor", "second")?;

    stages.hold(None);
    wait_until(|| survivor.get("/app/id").wait().is_ok());
    let image = survivor.client().with_identities(Identities::superuser()).image().wait()?;
    save_running(stages, "recovered", "second", &survivor)?;
    let backup: Vec<u8> = image.chunks().flatten().collect();
    Ok(fs::write(stages.output.join("recovered/backup"), backup)?)
}

/// Starts an instance, and waits until its cluster serves with `wait` as its setting.
fn restart(stages: &Stages, instance: &str, wait: Option<Duration>) -> Result<Member> {
    let mut builder = stages.builder(instance);
    if let Some(wait) = wait {
        builder = builder.recover_after(wait);
    }
    let member = builder.start()?;
    wait_until(|| member.get("/app/id").wait().is_ok());
    wait_until(|| member.client().status().wait().is_ok_and(|status| status.recover_after == wait));
    Ok(member)
}

fn save_running(stages: &Stages, stage: &str, instance: &str, member: &Member) -> Result<()> {
    // The leader renews the record every 2 s. This leaves it several renewals to write its latest
    // setting there, and to complete a change of that setting.
    thread::sleep(Duration::from_secs(8));
    stages.hold(Some("running"));
    stages.save(stage, instance)?;
    stages.hold(None);
    write_status(&stages.output.join(stage), member)
}

/// Writes the file `expected` for the store of `member` that is saved in `stage`.
fn write_status(stage: &Dir, member: &Member) -> Result<()> {
    let id = member.client().status().wait()?.id;
    let copy = tempfile::tempdir()?;
    let store = copy.path().join(id.to_string());
    fs::create_dir(&store)?;
    for entry in fs::read_dir(stage.join("data"))? {
        let entry = entry?;
        let target = store.join(entry.file_name());
        if target.extension().is_some_and(|extension| extension == "gz") {
            let mut decoder = GzDecoder::new(File::open(entry.path())?);
            io::copy(&mut decoder, &mut File::create(target.with_extension(""))?)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    let name = ClusterId::named("anchored");
    // In this stage, the saved store is that of the second voter, which is not a founder.
    let has_joined = stage.ends_with("two-voters");
    let config =
        if has_joined { Config::joining(name, id) } else { Config::founding(name, id, [id]) };
    write_expected_status(copy.path(), vec![config.build()?])?;
    fs::copy(copy.path().join("expected"), stage.join("expected"))?;
    Ok(())
}

/// The setting with which the cluster is founded.
const FIRST_WAIT: Duration = Duration::from_secs(20);
/// The setting from the stage `changed` on.
const LATER_WAIT: Duration = Duration::from_secs(24);
