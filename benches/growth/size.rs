//! Measures one member while its state grows by factors of ten.

use std::{ops::Range, path::Path, thread, time::Duration};

use quorate::{client::Client, tree::Filter};

use crate::{
    Outcome, TTL, any_paths, cpu, create, is_writing_snapshot, members::members, path, pipeline,
    resident::resident_bytes,
};

pub(crate) fn sessions(dir: &Path, most: usize) -> Outcome {
    let mut sessions = Vec::new();
    grow("sessions", dir, most, |client, numbers| {
        pipeline(numbers.map(|_| client.open_session(TTL)), |it| sessions.push(it))?;
        Ok(0)
    })
}

/// Measures watches, each on its own path that is never written.
pub(crate) fn watches(dir: &Path, most: usize) -> Outcome {
    let mut watchers = Vec::new();
    grow("watches", dir, most, |client, numbers| {
        let watch = |n| client.watch(Filter::Node(path(ZNODES + n)), None);
        // The limit is one million watches, and the member uses one itself.
        pipeline(numbers.filter(|n| *n > 0).map(watch), |it| watchers.push(it))?;
        Ok(0)
    })
}

pub(crate) fn znodes(dir: &Path, most: usize) -> Outcome {
    grow("znodes", dir, most, |client, numbers| {
        create(client, ZNODES + numbers.start..ZNODES + numbers.end, VALUE)?;
        Ok(numbers.end)
    })
}

/// Measures each size. `add` creates the items with the given numbers, and returns the total number
/// of znodes that it has created.
fn grow(
    what: &str,
    dir: &Path,
    most: usize,
    mut add: impl FnMut(&Client, Range<usize>) -> Outcome<usize>,
) -> Outcome {
    let members = members(dir, 1)?;
    let client = members[0].client();
    create(client, 0..ZNODES, VALUE)?;
    // Fill the history and the log tail first, so that they do not count as growth.
    (0..3).try_for_each(|_| set_us(client, ZNODES).map(drop))?;
    println!(
        "{what:>10} {:>12} {:>11} {:>9} {:>8}",
        "one more us", "bytes each", "a set us", "quiet %"
    );
    let (mut count, resident) = (0, resident_bytes()?);
    for next in [most / 100, most / 10, most] {
        let before = cpu();
        let znodes = ZNODES + add(client, count..next)?;
        let more_us = (cpu() - before).as_secs_f64() * 1e6 / (next - count) as f64;
        let bytes = resident_bytes()?.saturating_sub(resident) / next as u64;
        let (quiet, set_us) = (quiet_percent(dir)?, set_us(client, znodes)?);
        println!("{next:>10} {more_us:>12.1} {bytes:>11} {set_us:>9.1} {quiet:>8.2}");
        count = next;
    }
    Ok(())
}

/// Returns the member's CPU use, in percent of a core, with no requests and no snapshot in
/// progress.
fn quiet_percent(dir: &Path) -> Outcome<f64> {
    // Each session is renewed once in this interval.
    let time = TTL / 3;
    loop {
        let was_staging = is_writing_snapshot(dir)?;
        let before = cpu();
        thread::sleep(time);
        if !was_staging && !is_writing_snapshot(dir)? {
            return Ok((cpu() - before).div_duration_f64(time) * 100.0);
        }
    }
}

/// Returns the CPU time of a write to a random znode, in microseconds.
fn set_us(client: &Client, znodes: usize) -> Outcome<f64> {
    let session = client.open_session(Duration::from_secs(60)).wait()?;
    let before = cpu();
    pipeline(any_paths(znodes).take(SETS).map(|path| session.set(&path, VALUE, None)), drop)?;
    Ok((cpu() - before).as_secs_f64() * 1e6 / SETS as f64)
}

const VALUE: &[u8] = &[7; 64];
/// The initial number of znodes.
const ZNODES: usize = 10_000;
const SETS: usize = 250_000;
