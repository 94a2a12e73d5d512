//! The same work for every library. Each program implements [`Member`], and calls [`main`].
//!
//! `PROGRAM SETTING DIR PHASE..` starts three members in this process, and prints a JSON object for
//! each result. The phases are `rest`, `events`, and `read-N` and `write-N` with N calls in flight.

mod calls;
mod events;
mod process;

use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::mpsc::UnboundedSender, time::sleep};

use crate::calls::Call;

/// One member of a cluster of the library under test.
pub trait Member: Send + Sync + Sized + 'static {
    /// Starts member 1, 2 or 3 of a new cluster on the loopback interface.
    fn start(id: u16, dir: PathBuf, setting: String) -> impl Future<Output = Self> + Send;

    fn leads(&self) -> impl Future<Output = bool> + Send;

    /// Creates whatever `put` needs.
    fn prepare(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Writes the value of a key, which is an index into [`keys`].
    fn put(&self, key: usize, value: Vec<u8>) -> impl Future<Output = Result<(), String>> + Send;

    /// Makes the strongest read that the library has.
    fn get(&self, key: usize) -> impl Future<Output = Result<Vec<u8>, String>> + Send;

    /// From now on, sends the time at which each event of `announce` arrives at this member.
    fn watch(&self, arrivals: UnboundedSender<Instant>) -> impl Future<Output = ()> + Send;

    /// Makes a write that causes an event.
    fn announce(&self, value: Vec<u8>) -> impl Future<Output = Result<(), String>> + Send {
        self.put(0, value)
    }
}

/// Runs the phases that the command line names, and exits.
pub fn main<M: Member>() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [setting, dir, phases @ ..] = &arguments[..] else { panic!("usage: SETTING DIR PHASE..") };
    tokio::runtime::Runtime::new().expect("threads are left").block_on(async {
        let members = cluster::<M>(setting, dir.as_ref()).await;
        for phase in phases {
            let leader = leader(&members).await;
            let in_flight = |text: &str| text.parse().expect("a number follows the hyphen");
            let member = &members[leader];
            match phase.split_once('-').unwrap_or((phase, "")) {
                ("rest", _) => process::at_rest().await,
                ("events", _) => events::measure(&**member, &members[(leader + 1) % 3]).await,
                ("read", count) => calls::measure(member, Call::Read, in_flight(count)).await,
                ("write", count) => calls::measure(member, Call::Write, in_flight(count)).await,
                _ => panic!("unknown phase {phase:?}"),
            }
        }
        // The libraries differ in how they stop, which is not measured.
        std::process::exit(0)
    });
}

/// Returns the names of all keys.
pub fn keys() -> Vec<String> {
    (0..KEYS).map(|key| format!("/keys/{key:04}")).collect()
}

/// Returns bytes that do not compress, and that differ for each seed.
pub fn value(seed: usize) -> Vec<u8> {
    let mut state = (seed as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(VALUE_BYTES);
    while bytes.len() < VALUE_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes());
    }
    bytes
}

/// Starts three members, and writes all keys.
async fn cluster<M: Member>(setting: &str, dir: &Path) -> Vec<Arc<M>> {
    let start = |id: u16| tokio::spawn(M::start(id, dir.join(id.to_string()), setting.into()));
    let mut members = Vec::new();
    for member in [1, 2, 3].map(start) {
        members.push(Arc::new(member.await.expect("the member starts")));
    }
    members[leader(&members).await].prepare().await;
    for key in 0..KEYS {
        while members[leader(&members).await].put(key, value(key)).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
    assert_eq!(members[leader(&members).await].get(7).await, Ok(value(7)));
    members
}

/// Waits for a leader, and returns its index.
async fn leader<M: Member>(members: &[Arc<M>]) -> usize {
    loop {
        for (index, member) in members.iter().enumerate() {
            if member.leads().await {
                return index;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the time for which each phase is measured.
fn phase_time() -> Duration {
    let seconds = env::var("SECONDS_PER_PHASE").unwrap_or("5".into());
    Duration::from_secs_f64(seconds.parse().expect("SECONDS_PER_PHASE is a number"))
}

/// Formats the median and the 99th percentile as JSON fields.
fn percentiles(mut millis: Vec<f64>) -> String {
    millis.sort_by(f64::total_cmp);
    let at = |share: f64| match millis.get((millis.len() as f64 * share) as usize) {
        Some(millis) => format!("{millis:.4}"),
        None => "null".to_owned(),
    };
    format!(r#""p50_ms": {}, "p99_ms": {}"#, at(0.5), at(0.99))
}

/// Returns the milliseconds between two times, which are negative if `to` is the earlier one.
fn millis(from: Instant, to: Instant) -> f64 {
    ((to - from).as_secs_f64() - (from - to).as_secs_f64()) * 1e3
}

const KEYS: usize = 1000;
const VALUE_BYTES: usize = 256;
const WARM_UP: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(20);
