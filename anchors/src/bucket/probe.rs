//! The test that a store enforces the conditions of writes.
//!
//! Some servers and proxies accept the headers of a condition, and ignore them. The test makes
//! writes that must be refused, so it never uses the record itself.
//!
//! All instances test with one shared object, so that nothing needs to be deleted, even after a
//! kill. Each step therefore allows for the writes of other instances. Every write has a different
//! text, because an ETag may be a hash of the text. All texts have the same length, so that the
//! test catches an ETag that is made of only a size and a coarse time.
//!
//! The test makes writes that must be refused: the creation of an existing object, an update of a
//! missing one, one of two concurrent updates, and an update of an outdated version.

use std::{
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures_util::future::join;
use object_store::PutMode;
use tokio::time::sleep;

use super::object::{Contents, Object, Outcome, USE_ANOTHER};
use crate::report::with_causes;

/// The test of one store, and its result.
pub(super) struct Probe {
    object: Object,
    /// Whether a run has reached its end. A run that fails with an ordinary error is repeated.
    is_complete: AtomicBool,
    /// The first write that the store should have refused. This verdict is final, because a store
    /// that ignores only some conditions would pass if it were tested often enough.
    violation: OnceLock<&'static str>,
}

impl Probe {
    pub(super) fn beside(record: &Object) -> io::Result<Self> {
        let object = record.with_suffix(".probe")?;
        Ok(Self { object, is_complete: AtomicBool::new(false), violation: OnceLock::new() })
    }

    pub(super) fn has_passed(&self) -> bool {
        self.is_complete.load(Ordering::SeqCst) && self.violation.get().is_none()
    }

    /// Succeeds if the store has passed. Runs the test unless an earlier run has had a result.
    pub(super) async fn verify(&self) -> io::Result<()> {
        if !self.is_complete.load(Ordering::SeqCst) && self.violation.get().is_none() {
            self.run().await?;
            self.is_complete.store(true, Ordering::SeqCst);
        }
        match self.violation.get() {
            Some(violation) => Err(self.reject(violation)),
            None => Ok(()),
        }
    }

    /// Runs the test. It takes five round trips, and two more if no instance has run it before.
    async fn run(&self) -> io::Result<()> {
        let first = self.read_or_create().await?;
        let update = || PutMode::Update(first.version.clone());
        // This object must not exist. With a fixed name, a store that has wrongly created it in one
        // test would pass the next.
        let absent = self.object.with_suffix(&format!("-{}", random_text()))?;

        // Both writes must be refused. Running them together also opens two connections, so that
        // the racing writes below arrive at nearly the same time.
        let (created, updated) = join(
            self.expect_refusal(&self.object, PutMode::Create, CREATED_AGAIN),
            self.expect_refusal(&absent, update(), UPDATED_MISSING),
        )
        .await;
        created.and(updated)?;

        // Of two updates of the same version, at most one may succeed. Both are refused if another
        // instance has written first.
        let (left, right) =
            join(write(&self.object, update()), write(&self.object, update())).await;
        match (left?, right?) {
            (Outcome::Written(_), Outcome::Written(_)) => return Err(self.reject(UPDATED_TWICE)),
            (Outcome::Refused(why), Outcome::Refused(_)) => {
                self.expect_change(&first, &why).await?
            }
            (Outcome::Written(_), Outcome::Refused(_))
            | (Outcome::Refused(_), Outcome::Written(_)) => {}
        }

        // A collision with another instance's write looks like an enforced condition, and instances
        // often start together. The creation is therefore tried again at a random time.
        let spread = RandomState::new().hash_one(()) % SPREAD_MS;
        sleep(Duration::from_millis(spread)).await;
        self.expect_refusal(&self.object, PutMode::Create, CREATED_AGAIN).await?;

        // After the race, the version of `first` is outdated in any case.
        let outdated = self.expect_refusal(&self.object, update(), UPDATED_OUTDATED);
        let (outdated, found) = join(outdated, absent.get()).await;
        // The update of `absent` may have been accepted after all: if its response was lost, the
        // refusal was only that of the client's repetition.
        if found?.is_some() {
            return Err(self.reject(UPDATED_MISSING));
        }
        outdated
    }

    async fn read_or_create(&self) -> io::Result<Contents> {
        if let Some(contents) = self.object.get().await? {
            return Ok(contents);
        }
        // A refusal means that another instance was faster.
        write(&self.object, PutMode::Create).await?;
        self.object.get().await?.ok_or_else(|| {
            io::Error::other(format!("cannot test the store: {} was not created", self.object))
        })
    }

    async fn expect_refusal(
        &self,
        object: &Object,
        condition: PutMode,
        violation: &'static str,
    ) -> io::Result<()> {
        match write(object, condition).await? {
            Outcome::Refused(_) => Ok(()),
            Outcome::Written(_) => Err(self.reject(violation)),
        }
    }

    /// Checks that another instance's write explains the `refusal` of both racing updates.
    /// Otherwise, the version of `first` is still current, and the store would be blamed for
    /// accepting it in the last step of `run`.
    async fn expect_change(
        &self,
        first: &Contents,
        refusal: &object_store::Error,
    ) -> io::Result<()> {
        if self.object.get().await?.is_some_and(|now| now.text != first.text) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "cannot test the store: it has refused to replace the current version of {}; if this \
             persists, check for a retention policy, or a proxy that changes ETags: {}",
            self.object,
            with_causes(refusal)
        )))
    }

    /// Refuses the store for good, and returns the error that says so.
    fn reject(&self, violation: &'static str) -> io::Error {
        let violation = self.violation.get_or_init(|| violation);
        let message = format!(
            "the store ignores the conditions of writes, which would allow two clusters: in a test \
             with {}, it accepted {violation}; {USE_ANOTHER}, and restart this process",
            self.object
        );
        io::Error::new(ErrorKind::Unsupported, message)
    }
}

/// Writes a new text, and tries again after an error that may be throttling.
///
/// The test's own writes follow each other closely. If the store's client does not retry, a limit
/// on their rate would otherwise fail every run at the same step.
async fn write(object: &Object, condition: PutMode) -> io::Result<Outcome> {
    for _ in 0..THROTTLE_RETRIES {
        match object.put(random_text(), condition.clone()).await {
            Err(error) if error.kind() == ErrorKind::Other => sleep(THROTTLE_PAUSE).await,
            result => return result,
        }
    }
    object.put(random_text(), condition).await
}

fn random_text() -> String {
    // Each `RandomState` has other keys. The time separates the clones of a virtual machine.
    format!("{:016x}", RandomState::new().hash_one(SystemTime::now()))
}

// The violations, as they appear in the error.
const CREATED_AGAIN: &str = "the creation of an object that exists";
const UPDATED_MISSING: &str = "an update of an object that does not exist";
const UPDATED_TWICE: &str = "two concurrent updates of the same version";
const UPDATED_OUTDATED: &str = "an update of an outdated version";

/// Google Cloud Storage allows one write a second to an object. The further half second is for a
/// racing write that arrives later. The pause begins after the response, so a slow network only
/// widens the gap.
const THROTTLE_PAUSE: Duration = Duration::from_millis(1500);
/// A run that fails starts over and writes again, which throttles the other instances. With only
/// one retry, twenty instances can keep failing each other's runs. The pauses of two retries still
/// fit into one call of a member, so that it learns of a lasting error.
const THROTTLE_RETRIES: u32 = 2;
/// The range of the random pause, which is several times as long as a store takes for a write. The
/// network's delay does not matter, because a collision happens within the store.
const SPREAD_MS: u64 = 500;
