//! Tests that acknowledged writes survive a power failure at every disk operation.
//!
//! Each test runs a random `script` of writes until a fault, and then requires the reopened log to
//! hold one of the states that the `Model` allows. The lower bounds on the number of operations
//! only check that a script is long enough to prove something.

use testkit::length;

use super::{
    dir,
    model::{Model, draw, script},
    open_small, run_chores,
};
use crate::{
    core::node::Write,
    storage::wal::{Fault, Fs, Keep, MemoryFs, memory::Unsynced},
};

/// The distance between the disk operations at which a fault is injected. A run at full length hits
/// every operation, and the default run only a sample.
fn stride() -> usize {
    length::pick(37, 1)
}

/// Runs the script until the fault occurs, with chores after every third write. Returns the states
/// that the disk may then hold, or `None` if the script finished without an error.
fn run_until(fs: &MemoryFs, writes: &[Write], fault: Fault) -> Option<Vec<Model>> {
    fs.arm(&[fault]);
    let mut model = Model::default();
    let Ok((mut wal, restored)) = open_small(fs) else {
        return Some(vec![model]);
    };
    assert!(model.is(&restored), "{restored:?}");
    for (nth, write) in writes.iter().enumerate() {
        if wal.persist(write).is_err() {
            return Some(model.through(write));
        }
        model = model.through(write).pop().expect("there is a last state");
        if nth % 3 == 0 {
            while let Some(chore) = wal.chore() {
                if wal.chore_done(chore.run()).is_err() {
                    return Some(vec![model]);
                }
            }
        }
    }
    None
}

/// Opens the disk after a crash. It must contain one of `states`, which is returned.
pub(super) fn check(fs: &MemoryFs, states: &[Model], what: &str) -> Model {
    let (mut wal, restored) = match open_small(fs) {
        Ok(opened) => opened,
        Err(error) => panic!("{what}: {error}"),
    };
    let Some(found) = states.iter().rev().find(|state| state.is(&restored)) else {
        panic!("{what}: restored {restored:#?}, possible were {states:#?}");
    };
    // The log must accept further writes.
    let mut model = found.clone();
    // Term 99 is above all terms of the scripts.
    let next = super::entries(model.last_index() + 1..=model.last_index() + 2, 99);
    wal.persist(&next).expect("the disk is sound again");
    model.batch(&next);
    run_chores(&mut wal);
    drop(wal);
    fs.crash(Keep::Nothing);
    let (_, restored) = open_small(fs).expect("what was just written");
    assert!(model.is(&restored), "{what}: lost after going on");
    found.clone()
}

/// Returns the variants of what a crash keeps of the unsynced data. `cut` seeds the random ones.
fn keeps(cut: u64) -> [Keep; 4] {
    [Keep::Nothing, Keep::Everything, Keep::Random { seed: cut }, Keep::Random { seed: !cut }]
}

#[test]
fn power_cut_at_every_operation_loses_nothing() {
    for seed in 0..2 {
        let writes = script(seed, 200);
        for cut in (1..).step_by(stride()) {
            let fs = MemoryFs::new();
            let Some(states) = run_until(&fs, &writes, Fault::PowerCut(cut)) else {
                assert!(cut > 1000, "the script ended after {cut} operations");
                break;
            };
            for keep in keeps(cut) {
                let fs = fs.fork();
                fs.crash(keep);
                check(&fs, &states, &format!("seed {seed}, cut {cut}, {keep:?}"));
            }
        }
    }
}

/// After an error the process keeps running, and must do no harm. The page cache either survives,
/// or is lost in a later power failure.
///
/// Storage rule S1: an error poisons the log, unless durable data is certainly unaffected.
#[test]
fn an_error_at_every_operation_loses_nothing() {
    for seed in 0..2 {
        let writes = script(seed, 120);
        let mut survived = 0;
        for nth in (1..).step_by(stride()) {
            let fs = MemoryFs::new();
            let Some(states) = run_until(&fs, &writes, Fault::Fail(nth)) else {
                // Either the fault lies beyond the end of the script, or the log has ignored the
                // error.
                if fs.operations() < nth {
                    assert!(nth > 400, "the script ended after {nth} operations");
                    break;
                }
                survived += 1;
                continue;
            };
            check(&fs.fork(), &states, &format!("seed {seed}, error {nth}"));
            for keep in keeps(nth) {
                let fs = fs.fork();
                fs.crash(keep);
                check(&fs, &states, &format!("seed {seed}, error {nth}, {keep:?}"));
            }
        }
        // Failures to rename or remove a file are harmless, and are not reported. The bound is
        // loose, and only checks that the log does not ignore errors in general.
        assert!(survived < 60, "{survived} errors were not told");
    }
}

/// Checks that the test disk behaves as documented.
#[test]
fn any_prefix_of_unsynced_data_can_be_kept() {
    let fs = MemoryFs::new();
    fs.record();
    let (path, other) = (dir().join("a"), dir().join("b"));
    let file = fs.create(&path).expect("a sound disk");
    fs.sync_dir(dir()).expect("a sound disk");
    file.write_at(&[1; 600], 0).expect("a sound disk");
    file.sync_data().expect("a sound disk");
    file.write_at(&[2; 1024], 512).expect("a sound disk");
    file.write_at(&[3; 512], 0).expect("a sound disk");
    fs.create(&other).expect("a sound disk");
    // After `record`, the disk keeps a copy of itself from after each change, until they are taken.
    assert_eq!(fs.recorded().len(), 7, "one after each change");
    assert!(fs.recorded().is_empty());
    let unsynced = fs.unsynced();
    // Three sectors of 512 bytes and the name of the second file have not been synced.
    assert_eq!((unsynced.sectors, unsynced.names), (3, 1));
    // The number of unsynced sectors that survive, in the order of writing, and the resulting file
    // as runs of a byte and its count.
    for (sectors, runs) in [
        (0, &[(1, 600)][..]),
        (1, &[(1, 512), (2, 512)]),
        (2, &[(1, 512), (2, 1024)]),
        (3, &[(3, 512), (2, 1024)]),
    ] {
        for names in 0..=1 {
            let fork = fs.fork();
            fork.crash(Keep::First { sectors, names });
            let bytes = runs.iter().flat_map(|&(byte, count)| vec![byte; count]);
            assert_eq!(fork.contents(&path), Some(bytes.collect()), "{sectors}");
            assert_eq!(fork.contents(&other).is_some(), names == 1);
            assert_eq!(fork.unsynced(), Unsynced::default());
        }
    }
}

#[test]
fn power_cut_during_recovery_loses_nothing() {
    let rounds = length::pick(6, 60);
    let mut random = 5;
    for round in 0..rounds {
        let writes = script(round, 60);
        // The first power cut hits a random operation of the script.
        let cut = 20 + draw(&mut random, 500);
        let fs = MemoryFs::new();
        let Some(states) = run_until(&fs, &writes, Fault::PowerCut(cut)) else {
            continue;
        };
        let seed = draw(&mut random, u64::MAX);
        fs.crash(Keep::Random { seed });
        // The second hits each operation of the recovery in turn, until the recovery completes.
        for again in 1.. {
            let fs = fs.fork();
            fs.arm(&[Fault::PowerCut(again)]);
            let ended = open_small(&fs).is_ok();
            fs.crash(Keep::Random { seed: again });
            check(&fs, &states, &format!("round {round}, again {again}"));
            if ended {
                break;
            }
        }
    }
}

/// Storage rule S1: a failed sync poisons the log, which then refuses all writes.
#[test]
fn after_a_failed_sync_only_durable_data_counts() {
    for seed in 0..4 {
        let writes = script(seed, 60);
        for nth in 1.. {
            let fs = MemoryFs::new();
            let mut model = Model::default();
            let (mut wal, _) = open_small(&fs).expect("a new store");
            fs.arm(&[Fault::FailSync(nth)]);
            let failed = writes.iter().find_map(|write| {
                let states = model.through(write);
                if wal.persist(write).is_err() {
                    return Some(states);
                }
                model = states.last()?.clone();
                None
            });
            let Some(states) = failed else {
                assert!(nth > 50);
                break;
            };
            assert!(wal.persist(&writes[0]).is_err(), "poisoned for good");
            drop(wal);
            // The pages can still be read from the cache. The state that the reopened log returns
            // must survive the next power failure.
            fs.arm(&[]);
            let (wal, restored) = open_small(&fs).expect("after a failed sync");
            let told = states.iter().rev().find(|state| state.is(&restored));
            let told = told.unwrap_or_else(|| panic!("sync {nth}: {restored:#?}"));
            drop(wal);
            fs.crash(Keep::Nothing);
            check(&fs, std::slice::from_ref(told), &format!("seed {seed}, sync {nth}"));
        }
    }
}

#[test]
fn a_disk_that_lies_about_syncs_is_noticed_by_the_test() {
    // With a missing or ineffective fsync, acknowledged writes are lost. The tests above must be
    // able to detect that.
    let writes = script(1, 60);
    let mut lost = 0;
    // From the `nth` on, all syncs report success without persisting anything.
    for nth in 5..30 {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        fs.arm(&[Fault::LieSync(nth)]);
        let mut model = Model::default();
        for write in &writes {
            // The log can notice the lie itself, because it reads a snapshot back from the disk
            // before it deletes the previous one.
            if wal.persist(write).is_err() {
                break;
            }
            model = model.through(write).pop().expect("there is a last state");
        }
        drop(wal);
        fs.crash(Keep::Nothing);
        let intact = open_small(&fs).is_ok_and(|(_, restored)| model.is(&restored));
        lost += u32::from(!intact);
    }
    // Each of the 25 lies must cause a loss.
    assert_eq!(lost, 25);
}
