//! The conformance check for implementations of [`Anchor`].
//!
//! Every record that it writes is unique, as those of a cluster are.

use std::{io, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{join, join_all},
};
use quorate::member::Anchor;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};

/// Checks that an [`Anchor`] fulfils its contract. Call this from a test, in a tokio runtime.
///
/// Each call of `open` must return another anchor for the same record, as another instance would
/// create it. The record must be missing at first, so that the check cannot overwrite that of a
/// cluster. `delete` must remove the record as an operator would, and leave the anchors usable.
///
/// The check covers exact comparison, special characters, the largest record, racing writers,
/// racing creators, writes after and during a deletion, and dropped calls. The server must be
/// healthy: no call may fail or take over 30 s. Reads may be stale for that long.
///
/// **The check does not detect a record that goes back** after a crash or a failover of the server,
/// and it can miss a rare race.
///
/// ```
/// use std::{io, sync::Arc};
///
/// use quorate::member::Anchor;
/// use tokio::sync::Mutex;
///
/// #[derive(Clone, Default)]
/// struct InMemory(Arc<Mutex<Option<String>>>);
///
/// impl Anchor for InMemory {
///     async fn read(&mut self) -> io::Result<Option<String>> {
///         Ok(self.0.lock().await.clone())
///     }
///
///     async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
///         let mut record = self.0.lock().await;
///         if record.as_deref() != old {
///             return Ok(false);
///         }
///         *record = Some(new.to_owned());
///         Ok(true)
///     }
/// }
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let anchor = InMemory::default();
/// let delete = async || {
///     *anchor.0.lock().await = None;
///     Ok(())
/// };
/// quorate_anchors::check(async || Ok(anchor.clone()), delete).await.unwrap();
/// # });
/// ```
///
/// # Errors
///
/// Returns the first step at which the anchor failed or gave a wrong result.
pub async fn check<A: Anchor>(
    mut open: impl AsyncFnMut() -> io::Result<A>,
    delete: impl AsyncFnMut() -> io::Result<()>,
) -> Result<(), CheckError> {
    let failed = |step| move |problem| CheckError { step, problem };
    let mut run = Run { anchors: Vec::new(), delete, record: None, serial: 0 };
    for _ in 0..ANCHORS {
        run.anchors.push(call("open", open()).await.map_err(failed("opening"))?);
    }
    run.missing_record().await.map_err(failed("a missing record"))?;
    run.contents().await.map_err(failed("the contents of records"))?;
    run.comparison().await.map_err(failed("comparing records"))?;
    run.racing_writers().await.map_err(failed("racing writers"))?;
    run.write_after_deletion().await.map_err(failed("a write after a deletion"))?;
    run.racing_creators().await.map_err(failed("racing creators"))?;
    run.write_during_deletion().await.map_err(failed("a write during a deletion"))?;
    run.dropped_calls().await.map_err(failed("dropped calls"))?;
    run.delete().await.map_err(failed("the last deletion"))
}

/// A violation of the contract of [`Anchor`], found by [`check`].
#[derive(Debug, Error)]
#[error("the anchor failed the check of {step}: {problem}")]
pub struct CheckError {
    step: &'static str,
    problem: Problem,
}

#[derive(Debug, Error)]
enum Problem {
    #[error("`{0}` failed: {1}")]
    Failed(&'static str, io::Error),
    #[error("`{0}` did not return within {TIMEOUT:?}")]
    TimedOut(&'static str),
    #[error("`read` returned {}: the record must be missing at first", summary(.0))]
    NotMissing(Option<String>),
    #[error("`read` returned {}, but must return {}", summary(.found), summary(.expected))]
    WrongRecord { found: Option<String>, expected: Option<String> },
    #[error("`replace` of {} succeeded, but the record was {}", summary(.old), summary(.record))]
    Accepted { old: Option<String>, record: Option<String> },
    #[error("`replace` of the current record never returned true")]
    Refused,
    #[error("{0} calls replaced the same record: the comparison and the write must be atomic")]
    SeveralWinners(usize),
}

/// The state of one check. Each step starts with the record that the previous one has left.
struct Run<A, D> {
    anchors: Vec<A>,
    delete: D,
    /// The record that a correct anchor has.
    record: Option<String>,
    /// The number of records that were generated, which makes each unique.
    serial: u32,
}

impl<A: Anchor, D: AsyncFnMut() -> io::Result<()>> Run<A, D> {
    /// Checks that the record is missing, and that a write which expects a record is refused.
    async fn missing_record(&mut self) -> Result<(), Problem> {
        for anchor in &mut self.anchors {
            let found = call("read", anchor.read()).await?;
            if found.is_some() {
                return Err(Problem::NotMissing(found));
            }
        }
        self.expect_refusal(Some("never written".to_owned())).await
    }

    /// Checks that special characters and the largest record are read back unchanged.
    async fn contents(&mut self) -> Result<(), Problem> {
        // These characters need escaping in SQL, JSON, XML or a URL, or may be trimmed.
        let special = "'single' \"double\" \\n \\' $1 %s {} <&> [::1]:7001 \u{e9}\u{1f512}\n\n\t ";
        self.write(1, special).await?;
        let padding = RECORD_BYTES_MAX - self.unique("").len();
        self.write(1, &"x".repeat(padding)).await
    }

    /// Checks that a write is refused unless it names exactly the current record.
    async fn comparison(&mut self) -> Result<(), Problem> {
        let earlier = self.record.clone();
        self.write(1, "text").await?;
        self.expect_refusal(None).await?;
        self.expect_refusal(earlier).await?;
        // The default collations of some databases ignore case and trailing whitespace. Every
        // record ends with a line break, so `trim_end` changes it.
        let current = self.record.clone().expect("it has just been written");
        for similar in [current.to_uppercase(), current.trim_end().to_owned(), current + " "] {
            self.expect_refusal(Some(similar)).await?;
        }
        Ok(())
    }

    async fn racing_writers(&mut self) -> Result<(), Problem> {
        for _ in 0..ROUNDS {
            self.write(ANCHORS, "").await?;
        }
        Ok(())
    }

    async fn write_after_deletion(&mut self) -> Result<(), Problem> {
        // Unlike `Self::delete`, this makes no anchor read after the deletion, so an anchor that
        // caches a version still has the old one.
        call("delete", (self.delete)()).await?;
        let deleted = self.record.take();
        self.expect_refusal(deleted.clone()).await?;
        self.write(1, "").await?;
        self.expect_refusal(deleted).await
    }

    async fn racing_creators(&mut self) -> Result<(), Problem> {
        for _ in 0..ROUNDS {
            self.delete().await?;
            self.write(ANCHORS, "").await?;
        }
        Ok(())
    }

    async fn write_during_deletion(&mut self) -> Result<(), Problem> {
        for _ in 0..ROUNDS {
            let old = self.record.take();
            let new = self.unique("");
            let write = call("replace", self.anchors[0].replace(old.as_deref(), &new));
            // The write may have any result, but in either order no record remains.
            let (_, deleted) = join(write, call("delete", (self.delete)())).await;
            deleted?;
            self.expect_record().await?;
            self.write(1, "").await?;
        }
        Ok(())
    }

    /// Checks that an anchor still works after its calls were dropped before their end.
    async fn dropped_calls(&mut self) -> Result<(), Problem> {
        for round in 0..ROUNDS {
            let new = self.unique("");
            let anchor = &mut self.anchors[0];
            // Neither call may change the record, however far it gets.
            let _ = anchor.read().now_or_never();
            let write = anchor.replace(Some("never written"), &new);
            // Each round drops the write a millisecond later, and so at another stage.
            let _ = timeout(Duration::from_millis(round), write).await;
            self.write(1, "").await?;
        }
        Ok(())
    }

    /// Lets `writers` anchors replace the record at the same time. Exactly one must succeed.
    async fn write(&mut self, writers: usize, content: &str) -> Result<(), Problem> {
        let records: Vec<String> = (0..writers).map(|_| self.unique(content)).collect();
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let old = self.record.as_deref();
            let pairs = self.anchors.iter_mut().zip(&records);
            let calls = pairs.map(|(anchor, new)| call("replace", anchor.replace(old, new)));
            let mut winners = Vec::new();
            for (is_replaced, new) in join_all(calls).await.into_iter().zip(&records) {
                if is_replaced? {
                    winners.push(new);
                }
            }
            match winners[..] {
                // An anchor may refuse because of a stale read of its own.
                [] => sleep(RETRY_INTERVAL).await,
                [winner] => {
                    self.record = Some(winner.clone());
                    return self.expect_record().await;
                }
                _ => return Err(Problem::SeveralWinners(winners.len())),
            }
        }
        Err(Problem::Refused)
    }

    async fn delete(&mut self) -> Result<(), Problem> {
        call("delete", (self.delete)()).await?;
        self.record = None;
        self.expect_record().await
    }

    /// Checks that no anchor replaces `old`, which is not the record.
    async fn expect_refusal(&mut self, old: Option<String>) -> Result<(), Problem> {
        let new = self.unique("");
        for anchor in &mut self.anchors {
            if call("replace", anchor.replace(old.as_deref(), &new)).await? {
                return Err(Problem::Accepted { old, record: self.record.clone() });
            }
        }
        self.expect_record().await
    }

    /// Waits until every anchor has read the expected record.
    async fn expect_record(&mut self) -> Result<(), Problem> {
        let deadline = Instant::now() + TIMEOUT;
        for anchor in &mut self.anchors {
            loop {
                let found = call("read", anchor.read()).await?;
                if found == self.record {
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(Problem::WrongRecord { found, expected: self.record.clone() });
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns a record with `content` that differs from all earlier ones. The serial number has a
    /// fixed width, so that `contents` can compute the size of the next record.
    fn unique(&mut self, content: &str) -> String {
        self.serial += 1;
        format!("check {:04}\n{content}\n", self.serial)
    }
}

async fn call<T>(
    name: &'static str,
    future: impl Future<Output = io::Result<T>>,
) -> Result<T, Problem> {
    let result = timeout(TIMEOUT, future).await.map_err(|_| Problem::TimedOut(name))?;
    result.map_err(|error| Problem::Failed(name, error))
}

fn summary(record: &Option<String>) -> String {
    let Some(record) = record else { return "None".to_owned() };
    let start: String = record.chars().take(SUMMARY_CHARS_MAX).collect();
    format!("{start:?} ({} bytes)", record.len())
}

/// The number of anchors that race for the record.
const ANCHORS: usize = 8;
/// The number of times that each race is repeated.
const ROUNDS: u64 = 10;
/// The largest record in the contract of [`Anchor`].
const RECORD_BYTES_MAX: usize = 16 << 10;
const SUMMARY_CHARS_MAX: usize = 80;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The time allowed for a call, and for stale reads to end. It is longer than the 5 s for which a
/// member waits for a call, so that a busy machine does not fail the check.
const TIMEOUT: Duration = Duration::from_secs(30);
