//! The time from a write on the leader to its result, and to its event on two members.

use std::time::{Duration, Instant};

use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{sleep, timeout},
};

use crate::{Member, WARM_UP, millis, percentiles, phase_time, value};

struct Watch {
    place: &'static str,
    arrivals: UnboundedReceiver<Instant>,
    after_call_ms: Vec<f64>,
    after_result_ms: Vec<f64>,
    missed: usize,
}

/// Makes each write after a pause, and only when the events of the previous one have arrived.
pub(crate) async fn measure<M: Member>(leader: &M, follower: &M) {
    let mut watches = [Watch::new("leader", leader).await, Watch::new("follower", follower).await];
    let mut writes_ms = Vec::new();
    let from = Instant::now() + WARM_UP;
    let until = from + phase_time();
    for number in (0..).take_while(|_| Instant::now() < until) {
        // The pauses are irregular, so that the writes do not keep step with a heartbeat.
        sleep(Duration::from_millis(2 + number as u64 * 7 % 11)).await;
        for watch in &mut watches {
            while watch.arrivals.try_recv().is_ok() {}
        }

        let began = Instant::now();
        let result = leader.announce(value(number)).await;
        let ended = Instant::now();
        let is_measured = began >= from && result.is_ok();
        if is_measured {
            writes_ms.push(millis(began, ended));
        }
        for watch in &mut watches {
            match timeout(EVENT_TIMEOUT, watch.arrivals.recv()).await {
                Ok(Some(arrived)) if is_measured => {
                    watch.after_call_ms.push(millis(began, arrived));
                    watch.after_result_ms.push(millis(ended, arrived));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => watch.missed += 1,
            }
        }
    }

    println!(r#"{{"phase": "write after a pause", {}}}"#, percentiles(writes_ms));
    for Watch { place, after_call_ms, after_result_ms, missed, .. } in watches {
        for (origin, times) in [("call", after_call_ms), ("result", after_result_ms)] {
            let phase = format!("from the {origin} to the event on the {place}");
            println!(r#"{{"phase": "{phase}", "failed": {missed}, {}}}"#, percentiles(times));
        }
    }
}

impl Watch {
    async fn new(place: &'static str, member: &impl Member) -> Self {
        let (sender, arrivals) = unbounded_channel();
        member.watch(sender).await;
        Self { place, arrivals, after_call_ms: Vec::new(), after_result_ms: Vec::new(), missed: 0 }
    }
}

const EVENT_TIMEOUT: Duration = Duration::from_secs(2);
