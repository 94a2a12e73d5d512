//! The number of watch events that the members of this process have delivered.

use std::{
    sync::{Arc, LazyLock, atomic::Ordering},
    time::Duration,
};

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    atomics::AtomicU64,
};
use tokio::time::sleep;

use crate::Outcome;

static EVENTS: LazyLock<Arc<AtomicU64>> = LazyLock::new(Arc::default);

/// A recorder that discards all other metrics.
struct EventRecorder;

pub(crate) fn install() -> Outcome {
    Ok(metrics::set_global_recorder(EventRecorder).map_err(|_| "a recorder is already set")?)
}

/// Waits until no more events are delivered, and returns the total.
pub(crate) async fn total() -> u64 {
    loop {
        let before = EVENTS.load(Ordering::Relaxed);
        sleep(PUBLICATION_DELAY).await;
        if EVENTS.load(Ordering::Relaxed) == before {
            return before;
        }
    }
}

impl Recorder for EventRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "quorate_watch_events_total" => Counter::from_arc(Arc::<AtomicU64>::clone(&EVENTS)),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Members publish their metrics once per second.
const PUBLICATION_DELAY: Duration = Duration::from_millis(1_500);
