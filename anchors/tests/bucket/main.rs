//! `BucketObject` against stores in memory, in simulated time. `s3.rs` uses a real server.
#![cfg(test)]
#![cfg(feature = "object-store")]

mod store;

use std::{io::ErrorKind, time::Duration};

use futures_util::future::join_all;
use quorate::member::Anchor;
use quorate_anchors::{BucketObject, check};
use testkit::wait::DEADLINE;
use tokio::time::{sleep, timeout};

use self::store::{Habit, Store};

#[tokio::test(start_paused = true)]
async fn it_conforms_with_the_versions_and_errors_of_each_cloud() {
    for habits in [
        &[][..],
        &[Habit::HashesContent],
        &[Habit::HashesContent, Habit::ReportsConflicts],
        &[Habit::ComparesGenerations],
        &[Habit::OmitsNewVersion],
    ] {
        let store = Store::with(habits);
        let delete = async || {
            store.state().objects.remove(PATH);
            Ok(())
        };
        let result = check(async || Ok(anchor(&store)), delete).await;
        assert!(result.is_ok(), "{habits:?}: {result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_a_condition_is_refused_before_the_record_is_used() {
    // Each case has the store's bugs, and a part of the error that names the failed step.
    for (habits, reason) in [
        (&[Habit::IgnoresCreate][..], "the creation of an object that exists"),
        (&[Habit::IgnoresUpdate], "an update of an object that does not exist"),
        (&[Habit::IgnoresUpdateOfMissing], "an update of an object that does not exist"),
        (&[Habit::IgnoresUpdateOfMissing, Habit::RepeatsWrites], "does not exist"),
        (&[Habit::IgnoresUpdateOfExisting], "two concurrent updates"),
        (&[Habit::IgnoresUpdateOfExisting, Habit::Throttles], "ignores the conditions"),
        (&[Habit::TagsBySize], "two concurrent updates"),
        (&[Habit::ChecksEarly], "two concurrent updates"),
        (&[Habit::OmitsVersions], "neither an ETag nor a version"),
        (&[Habit::LacksUpdates], "conditional updates"),
    ] {
        let store = Store::with(habits);
        store.state().overwrite(PATH, "record".into());
        // Each round stands for a new process. The second finds the objects that the test of the
        // store has left in the first.
        for starts_with_read in [true, false] {
            let mut anchor = anchor(&store);
            let error = if starts_with_read {
                anchor.read().await.unwrap_err()
            } else {
                anchor.replace(None, "new").await.unwrap_err()
            };
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{habits:?}: {error}");
            assert!(error.to_string().contains(reason), "{habits:?}: {error}");
            assert!(error.to_string().contains("use a store that enforces"), "{error}");
        }
        assert!(!store.state().requests.contains(&PATH.to_owned()), "{habits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_passes_the_race_but_accepts_an_outdated_version_is_refused() {
    let store = Store::with(&[]);
    // With `PROBE` in place, the race is the third round trip of the test, from 4 s to 6 s. The
    // store decides it at 5 s, and starts to ignore conditions half a second later, before the next
    // write.
    store.state().round_trip = Duration::from_secs(2);
    store.state().overwrite(PROBE, "earlier".into());
    let mut anchor = anchor(&store);
    let ignore_after_race = async {
        sleep(Duration::from_millis(5500)).await;
        store.state().habits.push(Habit::IgnoresUpdateOfExisting);
    };
    let (result, ()) = tokio::join!(anchor.read(), ignore_after_race);
    let error = result.unwrap_err();
    assert!(error.to_string().contains("an update of an outdated version"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_final_and_costs_no_more_requests() {
    let store = Store::with(&[Habit::IgnoresCreate]);
    let mut anchor = anchor(&store);
    anchor.read().await.unwrap_err();
    store.state().habits.clear();
    store.state().requests.clear();
    assert_eq!(anchor.read().await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(anchor.replace(None, "new").await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert!(store.state().requests.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_store_that_refuses_valid_updates_is_reported_until_it_stops() {
    let store = Store::with(&[Habit::RefusesUpdates]);
    let mut anchor = anchor(&store);
    let error = anchor.read().await.unwrap_err().to_string();
    assert!(error.contains("refused to replace the current version"), "{error}");
    assert!(error.contains("status 412"), "{error}");
    store.state().habits.clear();
    assert_eq!(anchor.read().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn refusals_of_an_unchanged_record_are_reported_with_the_words_of_the_store() {
    // Azure has the first status for a leased blob, and the second under a legal hold.
    for (habits, words) in [
        (&[Habit::RefusesUpdates][..], "status 412"),
        (&[Habit::RefusesUpdates, Habit::ReportsConflicts], "status 409"),
    ] {
        let store = Store::with(&[]);
        let mut anchor = anchor(&store);
        assert!(anchor.replace(None, "first").await.unwrap());
        store.state().habits = habits.to_vec();
        // One refusal may be a collision with a write that is still in progress.
        assert!(!anchor.replace(Some("first"), "second").await.unwrap());
        for _ in 0..2 {
            assert_eq!(anchor.read().await.unwrap().unwrap(), "first");
            let error = anchor.replace(Some("first"), "second").await.unwrap_err().to_string();
            assert!(error.contains("although the record has not changed"), "{error}");
            assert!(error.contains(words), "{error}");
        }
        store.state().habits.clear();
        assert!(anchor.replace(Some("first"), "second").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn lost_races_in_a_row_are_no_error() {
    let store = Store::with(&[]);
    let mut anchor = anchor(&store);
    // The second half of the rounds loses the race to create a record that has been deleted.
    for round in 0..6 {
        if round >= 3 {
            anchor.read().await.unwrap();
            store.state().objects.remove(PATH);
        }
        let old = anchor.read().await.unwrap();
        store.state().overwrite(PATH, format!("rival {round}").into());
        assert!(!anchor.replace(old.as_deref(), "lost").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_bucket_is_not_taken_for_a_missing_record() {
    let error = anchor(&Store::with(&[Habit::LacksBucket])).read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains("check that the bucket exists"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn many_instances_test_a_store_at_once_and_leave_one_object() {
    for habits in [&[Habit::HashesContent][..], &[Habit::RepeatsWrites], &[Habit::Throttles]] {
        let store = Store::with(habits);
        store.state().round_trip = Duration::from_millis(300);
        // The starts are closer together than a round trip, so the tests of the instances overlap.
        let starts = (0..20).map(async |instance| {
            sleep(Duration::from_millis(70) * instance).await;
            read_like_a_member(&mut anchor(&store)).await
        });
        assert_eq!(join_all(starts).await, vec![None; 20], "{habits:?}");
        assert_eq!(Vec::from_iter(store.state().objects.keys()), [PROBE]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_test_of_a_slow_store_outlasts_the_calls_that_are_dropped() {
    let store = Store::with(&[]);
    // The test takes several round trips, but only one fits into `CALL_TIMEOUT`.
    store.state().round_trip = Duration::from_secs(3);
    let mut anchor = anchor(&store);
    assert_eq!(read_like_a_member(&mut anchor).await, None);
    let write = timeout(CALL_TIMEOUT, anchor.replace(None, "first")).await;
    assert!(matches!(write, Ok(Ok(true))), "{write:?}");
}

#[tokio::test(start_paused = true)]
async fn the_call_after_one_that_hangs_works() {
    let store = Store::with(&[]);
    let mut anchor = anchor(&store);
    // The first round hangs in the test of the store, and the second at the record.
    for _ in 0..2 {
        store.state().habits.push(Habit::Hangs);
        assert!(timeout(CALL_TIMEOUT, anchor.read()).await.is_err());
        store.state().habits.clear();
        let read = timeout(CALL_TIMEOUT, anchor.read()).await;
        assert!(matches!(read, Ok(Ok(None))), "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_is_one_request_also_after_an_error() {
    let store = Store::with(&[]);
    let mut anchor = anchor(&store);
    anchor.read().await.unwrap();
    store.state().requests.clear();
    assert!(anchor.replace(None, "first").await.unwrap());
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
    // The store then fails any write within a second of the last successful one.
    store.state().habits.push(Habit::Throttles);
    let error = anchor.replace(Some("second"), "third").await.unwrap_err().to_string();
    assert!(error.starts_with("cannot write the object anchors/orders in Mock"), "{error}");
    assert!(error.contains("status 429"), "{error}");
    assert_eq!(anchor.read().await.unwrap().unwrap(), "second");
    // These are the three writes and the read since the list was cleared.
    assert_eq!(store.state().requests, [PATH; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_client_has_repeated_is_found_by_the_next_read() {
    let store = Store::with(&[Habit::RepeatsWrites, Habit::HashesContent]);
    let mut anchor = anchor(&store);
    for (old, new) in [(None, "first"), (Some("first"), "second")] {
        // The store's client sends each write twice, as it does after a lost response. The first
        // attempt succeeds, but the caller sees only the refusal of the repetition.
        assert!(!anchor.replace(old, new).await.unwrap());
        assert_eq!(anchor.read().await.unwrap().unwrap(), new);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_version_of_the_same_record_costs_one_write() {
    let store = Store::with(&[]);
    let mut anchor = anchor(&store);
    assert!(anchor.replace(None, "first").await.unwrap());
    // The text stays the same, but the version that the anchor remembers becomes outdated. One
    // write is therefore refused, and the next one reads the current version first.
    store.state().overwrite(PATH, "first".into());
    assert!(!anchor.replace(Some("first"), "second").await.unwrap());
    assert!(anchor.replace(Some("first"), "third").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_no_record_is_neither_loaded_nor_replaced() {
    // The endless body repeats its 1,000 bytes, so the 17th chunk is the first beyond the limit.
    for (bytes, habits, reason) in [
        (vec![b'x'; 16385], &[][..], "it has 16385 bytes"),
        (vec![b'x'; 1000], &[Habit::EndlessBody], "it has at least 17000 bytes"),
        (vec![0xff], &[], "it is not UTF-8"),
    ] {
        let store = Store::with(&[]);
        let mut anchor = anchor(&store);
        anchor.read().await.unwrap();
        store.state().overwrite(PATH, bytes);
        store.state().habits = habits.to_vec();
        let error = anchor.read().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(error.to_string().contains(reason), "{error}");
        assert!(error.to_string().contains("at most 16384 bytes"), "{error}");
        assert!(!anchor.replace(None, "new").await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_path_and_an_oversized_record_are_invalid() {
    let store = Store::with(&[]);
    for path in ["", "/"] {
        let error = BucketObject::new(store.clone(), path).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    }
    let error = anchor(&store).replace(None, &"x".repeat(16385)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("16385 bytes, but the limit is 16384"), "{error}");
    assert!(!store.state().objects.contains_key(PATH));
}

#[test]
fn its_debug_output_omits_the_configuration_of_the_store() {
    let text = format!("{:?}", anchor(&Store::with(&[])));
    assert_eq!(text, "BucketObject(the object anchors/orders in Mock)");
}

fn anchor(store: &Store) -> BucketObject {
    BucketObject::new(store.clone(), PATH).unwrap()
}

/// Repeats a read until it succeeds. Like a member, it drops each call after `CALL_TIMEOUT`.
async fn read_like_a_member(anchor: &mut BucketObject) -> Option<String> {
    let reads = async {
        loop {
            match timeout(CALL_TIMEOUT, anchor.read()).await {
                Ok(Ok(record)) => return record,
                // Only a passing error may occur, and never a verdict against the store.
                Ok(Err(error)) => assert_eq!(error.kind(), ErrorKind::Other, "{error}"),
                Err(_) => continue,
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(DEADLINE, reads).await.unwrap()
}

/// The object that has the record.
const PATH: &str = "anchors/orders";
/// The object with which all instances test the store.
const PROBE: &str = "anchors/orders.probe";
/// The time after which a member drops a call of its anchor.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
