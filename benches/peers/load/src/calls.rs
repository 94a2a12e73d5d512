//! The rate and the latency of reads and of writes.

use std::{
    sync::Arc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use tokio::time::sleep_until;

use crate::{KEYS, Member, VALUE_BYTES, WARM_UP, millis, percentiles, phase_time, process, value};

#[derive(Clone, Copy)]
pub(crate) enum Call {
    Read,
    Write,
}

/// The results of the calls that have ended in the measured time.
#[derive(Default)]
struct Tally {
    done: usize,
    failed: usize,
    latencies_ms: Vec<f64>,
}

/// Lets each of `in_flight` tasks make one call after another, and prints the results.
pub(crate) async fn measure<M: Member>(member: &Arc<M>, call: Call, in_flight: usize) {
    let from = Instant::now() + WARM_UP;
    let until = from + phase_time();
    let start = |first| {
        let numbers = (first..).step_by(in_flight);
        tokio::spawn(repeat(Arc::clone(member), call, numbers, from, until))
    };
    let tasks: Vec<_> = (0..in_flight).map(start).collect();

    sleep_until(from.into()).await;
    let wall_from = wall_clock();
    let cpu_before = process::cpu_time();
    let sleeps_before = process::sleeps();
    let allocations_before = process::allocations();
    sleep_until(until.into()).await;
    let allocations = process::allocations() - allocations_before;
    let cpu = process::cpu_time() - cpu_before;
    let sleeps = process::sleeps() - sleeps_before;
    let wall_until = wall_clock();

    let mut total = Tally::default();
    for task in tasks {
        let tally = task.await.expect("the task does not panic");
        total.done += tally.done;
        total.failed += tally.failed;
        total.latencies_ms.extend(tally.latencies_ms);
    }
    let Tally { done, failed, latencies_ms } = total;
    let name = match call {
        Call::Read => "read",
        Call::Write => "write",
    };
    let fields = [
        format!(r#""phase": "{name}-{in_flight}", "done": {done}, "failed": {failed}"#),
        format!(r#""per_second": {:.0}"#, done as f64 / phase_time().as_secs_f64()),
        percentiles(latencies_ms),
        format!(r#""cpu_us": {:.1}"#, cpu.as_secs_f64() * 1e6 / done.max(1) as f64),
        format!(r#""wakeups": {:.2}"#, sleeps / done.max(1) as f64),
        format!(r#""allocations": {:.1}"#, allocations as f64 / done.max(1) as f64),
        format!(r#""from": {wall_from}, "until": {wall_until}"#),
    ];
    println!("{{{}}}", fields.join(", "));
}

async fn repeat<M: Member>(
    member: Arc<M>,
    call: Call,
    numbers: impl Iterator<Item = usize>,
    from: Instant,
    until: Instant,
) -> Tally {
    let mut tally = Tally::default();
    for number in numbers {
        let began = Instant::now();
        let key = number % KEYS;
        let is_done = match call {
            Call::Read => member.get(key).await.is_ok_and(|bytes| bytes.len() == VALUE_BYTES),
            Call::Write => member.put(key, value(number)).await.is_ok(),
        };
        let ended = Instant::now();
        if ended > until {
            break;
        }
        if ended >= from && is_done {
            // A sample, so that the latencies add little to the memory.
            if tally.done % 7 == 0 {
                tally.latencies_ms.push(millis(began, ended));
            }
            tally.done += 1;
        } else if ended >= from {
            tally.failed += 1;
        }
        // A read that never waits must not starve the other tasks.
        tokio::task::consume_budget().await;
    }
    tally
}

/// Returns the seconds by which `strace` dates a system call.
fn wall_clock() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs_f64()
}
