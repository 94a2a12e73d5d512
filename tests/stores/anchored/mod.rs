//! Saves the stages in the life of a cluster with an anchor. Each has the anchor's `record`, and in
//! `data` the files of one instance, without the subdirectories to which it has moved obsolete
//! stores. The file `FOUNDING` has the lineage that the instance tries to found, and `SURVIVOR` the
//! state of a cluster that has ended.
//!
//! | stage | state of the record | the instance |
//! |---|---|---|
//! | `blank` | `blank` | has tried to found a cluster, without effect |
//! | `founding` | `founding` | has the file `FOUNDING`, and has not started its node |
//! | `running` | `running` | is the only voter, and has used the recipes |
//! | `two-voters`, from 0.7 on | `running` | is one of two voters; `other-data` has the other |
//! | `rescuing` | `rescuing` | is one of two voters, of which the other is lost |
//! | `survivor` | `founding` | has won that rescue, and has only `SURVIVOR` and `FOUNDING` |
//! | `rescuing-or-empty` | `rescuing-or-empty` | is empty, and all others are lost |
//! | `closing` | `running` | has stopped as the last voter, which only its `SURVIVOR` says |
//! | `closed` | `closed` | has recorded that stop in the anchor |
//!
//! This module may only use the API of release 0.6.0.

use std::{
    fs, io,
    path::{Path as Dir, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use quorate::{
    Member,
    member::{Anchor, Builder},
};

use crate::common::{Result, compress_log, use_recipes};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let data = tempfile::tempdir()?;
    let stages = Stages::new(dir, data.path());
    stages.found()?;
    stages.rescue_with_survivor()?;
    let last = stages.rescue_without_survivor()?;
    stages.close(&last)
}

/// The anchor and the directories with which the stages are made, and saved below `output`.
pub(crate) struct Stages {
    pub(crate) output: PathBuf,
    /// The parent of the directories of the instances.
    pub(crate) data: PathBuf,
    anchor: Shared,
}

/// An anchor in memory, which all instances share.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Register>>);

#[derive(Default)]
struct Register {
    record: Option<String>,
    /// The state in which the record stays. The write that enters it loses its response, and later
    /// writes fail, so the instance cannot go on to the next stage.
    held_state: Option<&'static str>,
    /// Recognizes a line with which the record stays. The write that adds it succeeds, and later
    /// writes fail.
    held_line: Option<fn(&str) -> bool>,
    /// The time that each call takes.
    delay: Duration,
}

impl Stages {
    pub(crate) fn new(output: &Dir, data: &Dir) -> Self {
        Self { output: output.into(), data: data.into(), anchor: Shared::default() }
    }

    fn found(&self) -> Result<()> {
        self.hold(Some("blank"));
        let founder = self.start("first")?;
        self.save("blank", "first")?;
        self.hold(Some("founding"));
        self.save("founding", "first")?;

        self.hold(None);
        founder.ready().wait()?;
        write_data(&founder)?;
        self.hold(Some("running"));
        self.save("running", "first")?;

        self.hold(None);
        Ok(())
    }

    fn rescue_with_survivor(&self) -> Result<()> {
        // `found` has dropped the founder, so this restarts it on its data.
        let lost = self.start("first")?;
        let survivor = self.start("second")?;
        self.save_two_voters("two-voters", &survivor)?;
        let survivor = self.lose_partner(lost, survivor, self.builder("second"))?;

        self.hold(Some("rescuing"));
        let rescue = thread::spawn(move || survivor.rescue::<&str>([]));
        self.save("rescuing", "second")?;
        self.hold(Some("founding"));
        wait_until(|| self.data.join("second/SURVIVOR").exists());
        self.save("survivor", "second")?;
        self.hold(None);
        Ok(rescue.join().expect("the rescue does not panic")?)
    }

    fn rescue_without_survivor(&self) -> Result<Member> {
        let empty = self.start("third")?;
        self.hold(Some("rescuing-or-empty"));
        let rescue = thread::spawn(move || empty.rescue_allowing_empty().map(|()| empty));
        self.save("rescuing-or-empty", "third")?;
        self.hold(None);
        Ok(rescue.join().expect("the rescue does not panic")?)
    }

    fn close(&self, last: &Member) -> Result<()> {
        // Every saved tree has `/app/id`, whose absence shows the readers that a tree is new.
        last.put("/app/id", "ends with the cluster").wait()?;
        self.hold(Some("running"));
        thread::scope(|scope| -> Result<()> {
            let leave = scope.spawn(|| last.leave(Duration::from_secs(20)));
            wait_until(|| self.data.join("third/SURVIVOR").exists());
            self.save("closing", "third")?;
            self.hold(Some("closed"));
            Ok(leave.join().expect("leaving does not panic")?)
        })?;
        self.save("closed", "third")
    }

    fn start(&self, instance: &str) -> Result<Member> {
        Ok(self.builder(instance).start()?)
    }

    pub(crate) fn builder(&self, instance: &str) -> Builder {
        Member::builder("anchored")
            .data(self.data.join(instance))
            .listen("127.0.0.1:0")
            .found_at_once(true)
            .anchor(self.anchor.clone(), |calls| thread::spawn(|| block_on(calls)))
    }

    /// Makes the record stay in `state` once it is there. `None` lets it go on.
    pub(crate) fn hold(&self, state: Option<&'static str>) {
        self.anchor.lock().held_state = state;
    }

    /// Makes the record stay once it has a line that `is_held` accepts. `None` lets it go on.
    pub(crate) fn hold_line(&self, is_held: Option<fn(&str) -> bool>) {
        self.anchor.lock().held_line = is_held;
    }

    /// Makes each call to the anchor take this time.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.anchor.lock().delay = delay;
    }

    /// Leaves one of two voters without a quorum. From release 0.8 on, the `survivor` would win a
    /// tie-break, so it is replaced by a process of `builder`, which no confirmation names.
    pub(crate) fn lose_partner(
        &self,
        lost: Member,
        survivor: Member,
        builder: Builder,
    ) -> Result<Member> {
        self.hold(Some("running"));
        drop(lost);
        drop(survivor);
        self.hold(None);
        let survivor = builder.start()?;
        wait_until(|| survivor.client().status().wait().is_ok());
        Ok(survivor)
    }

    /// Waits until the `second` instance votes, and saves it together with the first.
    pub(crate) fn save_two_voters(&self, stage: &str, second: &Member) -> Result<()> {
        second.ready().wait()?;
        // In release 0.7, the second instance becomes a voter only after a minute.
        wait_until(|| {
            let status = second.client().status().wait();
            status.is_ok_and(|status| status.members.values().filter(|m| m.voter).count() == 2)
        });
        // A linearizable read ensures that the second instance has caught up before it is saved.
        second.get("/app/id").wait()?;
        self.hold(Some("running"));
        self.save(stage, "second")?;
        self.copy_files("first", &self.output.join(stage).join("other-data"))?;
        self.hold(None);
        Ok(())
    }

    /// Waits until the record is held, and copies it and the files of `instance`.
    pub(crate) fn save(&self, stage: &str, instance: &str) -> Result<()> {
        wait_until(|| self.anchor.lock().is_held());
        // Lets the instance finish its writes. Nothing signals their end, so the time is generous.
        thread::sleep(Duration::from_secs(3));
        let copy = self.output.join(stage).join("data");
        self.copy_files(instance, &copy)?;
        let record = self.anchor.lock().record.clone().expect("it is held");
        Ok(fs::write(copy.with_file_name("record"), record)?)
    }

    pub(crate) fn copy_files(&self, instance: &str, copy: &Dir) -> Result<()> {
        fs::create_dir_all(copy)?;
        for entry in fs::read_dir(self.data.join(instance))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                fs::copy(entry.path(), copy.join(entry.file_name()))?;
            }
        }
        compress_log(copy)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Register> {
        self.0.lock().expect("no thread panics with it")
    }

    /// Blocks the thread that makes the calls of one instance.
    fn delay(&self) {
        let delay = self.lock().delay;
        thread::sleep(delay);
    }
}

impl Anchor for Shared {
    async fn read(&mut self) -> io::Result<Option<String>> {
        self.delay();
        Ok(self.lock().record.clone())
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        self.delay();
        let mut register = self.lock();
        if register.is_held() || register.record.as_deref() != old {
            return Ok(false);
        }
        register.record = Some(new.to_owned());
        // The write that enters the held state is applied, but reported as failed.
        Ok(!register.is_in_held_state())
    }
}

impl Register {
    fn is_held(&self) -> bool {
        let mut lines = self.record.iter().flat_map(|record| record.lines());
        self.is_in_held_state() || self.held_line.is_some_and(|is_held| lines.any(is_held))
    }

    fn is_in_held_state(&self) -> bool {
        let (Some(record), Some(state)) = (&self.record, self.held_state) else { return false };
        record.contains(&format!("\nstate {state}\n"))
    }
}

/// Uses the recipes, and stores an id in `/app/id`, which later ids must exceed. Closes the service
/// of `member`, so that no session remains.
pub(crate) fn write_data(member: &Member) -> Result<()> {
    block_on(use_recipes(member))?;
    let id = member.ids("/app/ids", 1).next().wait()?;
    member.put("/app/id", id.to_string()).wait()?;
    Ok(member.close().wait()?)
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
}

pub(crate) fn wait_until(is_done: impl Fn() -> bool) {
    while !is_done() {
        thread::sleep(Duration::from_millis(100));
    }
}
