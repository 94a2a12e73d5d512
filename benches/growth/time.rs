//! Measures three members under a constant load for a long time.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crate::{
    Outcome, TTL, any_paths, cpu, create,
    members::{leader, members},
    pipeline,
    resident::resident_bytes,
};

/// Measures an idle cluster that holds some data, and then the same with 100 idle sessions with a
/// TTL of 10 s.
pub(crate) fn quiet(dir: &Path, time: Duration) -> Outcome {
    let members = members(dir, MEMBERS)?;
    let client = members[leader(&members)?].client();
    create(client, 0..10 * ZNODES, VALUE)?;
    println!("{:>10} {:>20} {:>10}", "sessions", "cpu of a member, %", "entries/s");
    let mut sessions = Vec::new();
    for count in [0, 100] {
        let open = |n: usize| members[n % MEMBERS].client().open_session(Duration::from_secs(10));
        pipeline((0..count).map(open), |it| sessions.push(it))?;
        // Members compare their states 10 s after a change.
        thread::sleep(time / 2);
        let (first, before) = (client.status().wait()?.last_index, cpu());
        thread::sleep(time);
        let percent = (cpu() - before).div_duration_f64(time) * 100.0 / MEMBERS as f64;
        let entries = (client.status().wait()?.last_index - first) as f64 / time.as_secs_f64();
        println!("{count:>10} {percent:>20.2} {entries:>10.2}");
    }
    Ok(())
}

/// Makes ten writes every 10 ms, and prints a row for each sixth of `time`.
pub(crate) fn steady(dir: &Path, time: Duration) -> Outcome {
    let members = members(dir, MEMBERS)?;
    let client = members[leader(&members)?].client();
    create(client, 0..ZNODES, VALUE)?;
    let session = client.open_session(TTL).wait()?;
    let head = ["minute", "writes/s", "cpu us/op", "memory MiB", "disk MiB"];
    println!("{}", head.map(|it| format!("{it:>11}")).concat());
    let (mut paths, mut due) = (any_paths(ZNODES), Instant::now());
    for row in 1..=6 {
        let (began, before, mut writes) = (Instant::now(), cpu(), 0.0);
        while began.elapsed() < time / 6 {
            let sets = paths.by_ref().take(10).map(|path| session.set(&path, VALUE, None));
            pipeline(sets, |_| writes += 1.0)?;
            due += Duration::from_millis(10);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        let disk = client.status().wait()?.disk;
        let cells = [
            (time * row / 6).as_secs_f64() / 60.0,
            writes / began.elapsed().as_secs_f64(),
            (cpu() - before).as_secs_f64() * 1e6 / writes,
            (resident_bytes()? >> 20) as f64 / MEMBERS as f64,
            ((disk.log_bytes + disk.snapshot_bytes) >> 20) as f64,
        ];
        println!("{}", cells.map(|it| format!("{it:>11.1}")).concat());
    }
    Ok(())
}

const MEMBERS: usize = 3;
const ZNODES: usize = 10_000;
const VALUE: &[u8] = &[7; 256];
