//! The conformance check accepts correct anchors, and names the fault of others.

use std::{future::pending, io, mem, sync::Arc};

use quorate::member::Anchor;
use quorate_anchors::{CheckError, check};
use tokio::{sync::Mutex, task::yield_now};

#[tokio::test(start_paused = true)]
async fn correct_anchors_pass_and_leave_no_record() {
    for behavior in [Behavior::Correct, Behavior::ReadsStale] {
        let record = Arc::default();
        check_with(behavior, &record).await.unwrap();
        assert_eq!(*record.lock().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn each_fault_is_found_by_its_step() {
    // `expected` is a part of the error. The check lets 8 calls race, of which only one may win.
    for (behavior, expected) in [
        (Behavior::Fails, "a missing record: `read` failed: no route"),
        (Behavior::Upserts, "a missing record: `replace` of \"never written\""),
        (Behavior::Trims, "the contents of records: `read` returned"),
        (Behavior::Truncates, "(4096 bytes), but must return"),
        (Behavior::NeverConfirms, "never returned true"),
        (Behavior::CreatesOverRecord, "comparing records: `replace` of None"),
        (Behavior::IgnoresCase, "comparing records: `replace` of \"CHECK"),
        (Behavior::UpdatesInTwoSteps, "racing writers: 8 calls"),
        (Behavior::CreatesInTwoSteps, "racing creators: 8 calls"),
        (Behavior::RevivesLastRead, "a write after a deletion: `replace`"),
        (Behavior::RevivesDuringCall, "a write during a deletion: `read` returned"),
        (Behavior::HangsAfterDrop, "dropped calls: `read` did not return"),
    ] {
        let error = check_with(behavior, &Arc::default()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{behavior:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_existing_record_is_left_alone() {
    let record = Arc::new(Mutex::new(Some("in use".to_owned())));
    let error = check_with(Behavior::Correct, &record).await.unwrap_err();
    assert!(error.to_string().contains("must be missing"), "{error}");
    assert_eq!(record.lock().await.as_deref(), Some("in use"));
}

async fn check_with(
    behavior: Behavior,
    record: &Arc<Mutex<Option<String>>>,
) -> Result<(), CheckError> {
    let anchor = InMemory { behavior, record: record.clone(), last_read: None, is_reading: false };
    let delete = async || {
        *record.lock().await = None;
        Ok(())
    };
    check(async || Ok(anchor.clone()), delete).await
}

/// The way in which an `InMemory` anchor deviates from a plain compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Behavior {
    Correct,
    /// A read returns the record as of the previous read, which the contract allows.
    ReadsStale,
    /// Every read fails.
    Fails,
    /// A write creates a missing record, even if the caller has expected an existing one.
    Upserts,
    /// A write removes the whitespace around the record.
    Trims,
    /// A write keeps only 4,096 characters.
    Truncates,
    /// A write takes effect, but returns `false`.
    NeverConfirms,
    /// A write that expects no record overwrites an existing one.
    CreatesOverRecord,
    /// The comparison with the expected record ignores case.
    IgnoresCase,
    /// An update compares first and writes later, so that another write can come between.
    UpdatesInTwoSteps,
    /// The same for the creation of the record.
    CreatesInTwoSteps,
    /// After a deletion, a write is compared with the record that the anchor has last read.
    RevivesLastRead,
    /// A write succeeds although the record was deleted while the call was in flight.
    RevivesDuringCall,
    /// The read after a dropped read never returns.
    HangsAfterDrop,
}

#[derive(Clone)]
struct InMemory {
    behavior: Behavior,
    record: Arc<Mutex<Option<String>>>,
    last_read: Option<String>,
    /// Whether a read is in flight. It stays set if that read is dropped.
    is_reading: bool,
}

impl Anchor for InMemory {
    async fn read(&mut self) -> io::Result<Option<String>> {
        let was_dropped = mem::replace(&mut self.is_reading, true);
        // The check can drop the call here.
        yield_now().await;
        self.is_reading = false;
        let current = self.record.lock().await.clone();
        let previous = mem::replace(&mut self.last_read, current.clone());
        match self.behavior {
            Behavior::Fails => Err(io::Error::other("no route")),
            Behavior::HangsAfterDrop if was_dropped => pending().await,
            Behavior::ReadsStale => Ok(previous),
            _ => Ok(current),
        }
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let matched_earlier = self.record.lock().await.as_deref() == old;
        // Other writes and deletions can come between the early comparison and the write.
        yield_now().await;
        let mut record = self.record.lock().await;
        let matches = match (self.behavior, record.as_deref(), old) {
            (Behavior::Upserts, None, _) | (Behavior::CreatesOverRecord, _, None) => true,
            (Behavior::IgnoresCase, Some(current), Some(old)) => current.eq_ignore_ascii_case(old),
            (Behavior::UpdatesInTwoSteps, _, Some(_))
            | (Behavior::CreatesInTwoSteps, _, None)
            | (Behavior::RevivesDuringCall, None, _) => matched_earlier,
            (Behavior::RevivesLastRead, None, _) => self.last_read.as_deref() == old,
            (_, current, _) => current == old,
        };
        if matches {
            *record = Some(match self.behavior {
                Behavior::Trims => new.trim().to_owned(),
                Behavior::Truncates => new.chars().take(4096).collect(),
                _ => new.to_owned(),
            });
        }
        Ok(matches && self.behavior != Behavior::NeverConfirms)
    }
}
