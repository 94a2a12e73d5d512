//! Calls to the anchor that are slow, fail or lose a race.
//!
//! Most tests drive a `Register` directly, at explicit times in seconds.

use super::{super::register::Register, *};

/// An interval between reads that no test reaches. With `Duration::ZERO`, a read is always due.
const INTERVAL: Duration = Duration::from_secs(60);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns the record of a running cluster. Its lineage `OLD` and its zxid 7 do not matter here.
fn record() -> Record {
    Record::new(State::Running, vec![OLD], 7)
}

/// Returns the reply to a read that finds `record()`.
fn found() -> AnchorReply {
    AnchorReply::Read(Some(record().to_text("a")))
}

/// Answers the call that is due at `now` with `reply`.
fn answer(register: &mut Register, reply: AnchorReply, now: Duration) {
    let call = register.next_call(Duration::ZERO, now).expect("a call is due");
    register.receive(call.number, reply, now);
}

/// Returns a register that has read the record at time 0, and whose write has had this `reply`.
fn after_write(reply: AnchorReply) -> Register {
    let mut register = Register::new("a".to_owned(), NONCE);
    answer(&mut register, found(), at(0));
    assert!(register.amend(record()));
    answer(&mut register, reply, at(0));
    register
}

#[test]
fn a_call_that_hangs_is_replaced_after_five_seconds_and_its_reply_is_ignored() {
    let mut register = Register::new("a".to_owned(), NONCE);
    let first = register.next_call(INTERVAL, at(0)).unwrap();
    register.expire(at(4));
    assert_eq!(register.next_call(Duration::ZERO, at(4)), None);
    register.expire(at(5));
    assert!(register.error().is_some_and(|error| error.contains("no answer within 5s")));

    let second = register.next_call(INTERVAL, at(5)).unwrap();
    register.receive(first.number, found(), at(6));
    assert_eq!(register.record(), None);
    // This reply comes after its deadline at 10 s. It is ignored even without a call of `expire`,
    // as after a pause of the process.
    register.receive(second.number, found(), at(11));
    assert_eq!(register.record(), None);
}

#[test]
fn the_protocol_reports_an_anchor_that_does_not_answer() {
    let mut protocol = Protocol::new(&settings());
    // The instance runs no node and hears no peer. Its calls are never answered.
    let mut turn = |now| {
        let standing = InstanceStanding::Outside { former: None };
        let address = String::new();
        protocol.turn(&Facts {
            standing,
            address,
            peers: Vec::new(),
            has_starting_peer: false,
            restarting: Vec::new(),
            seed_with_data: None,
            now,
        })
    };
    assert!(turn(at(0)).call.is_some());
    let decision = turn(at(5));
    assert!(decision.call.is_some());
    assert!(decision.waiting.unwrap().contains("no answer"));
}

#[test]
fn a_write_proves_for_five_seconds_that_the_record_is_current() {
    let register = after_write(AnchorReply::Replaced(true));
    assert!(register.reading().unwrap().is_just_written(at(4)));
    assert!(!register.reading().unwrap().is_just_written(at(5)));
}

#[test]
fn a_lost_race_or_a_request_makes_a_read_due_soon_but_not_at_once() {
    let lost = after_write(AnchorReply::Replaced(false));
    let mut asked = after_write(AnchorReply::Replaced(true));
    asked.read_soon();
    for mut register in [lost, asked] {
        assert_eq!(register.next_call(INTERVAL, at(0)), None);
        assert_eq!(register.next_call(INTERVAL, at(1)).unwrap().request, AnchorRequest::Read);
    }
}

#[test]
fn a_failed_write_is_reported_until_another_is_answered_or_none_is_needed() {
    // `next` is the reply to the next write, or `None` if the next turn writes nothing.
    for next in [Some(AnchorReply::Replaced(true)), Some(AnchorReply::Replaced(false)), None] {
        let mut register = after_write(AnchorReply::Failed("read\nonly".to_owned()));
        answer(&mut register, found(), at(1));
        assert_eq!(register.error(), Some("read only"));
        match next {
            Some(reply) => {
                register.amend(record());
                answer(&mut register, reply, at(1));
            }
            None => assert_eq!(register.next_call(INTERVAL, at(1)), None),
        }
        assert_eq!(register.error(), None);
    }
}

#[test]
fn a_record_does_not_count_as_abandoned_while_the_anchor_may_have_been_down() {
    let unrenewed_for = |register: &Register| register.reading().unwrap().unrenewed_for();
    let mut register = Register::new("a".to_owned(), NONCE);
    answer(&mut register, found(), at(0));
    answer(&mut register, found(), at(4));
    assert_eq!(unrenewed_for(&register), at(4));
    // The anchor may have been down during a gap of more than 5 s between two answers.
    answer(&mut register, found(), at(10));
    assert_eq!(unrenewed_for(&register), at(0), "the reads have paused");

    // A failed write restarts the count at the read before it.
    answer(&mut register, found(), at(14));
    register.amend(record());
    answer(&mut register, AnchorReply::Failed("read only".to_owned()), at(14));
    answer(&mut register, found(), at(15));
    assert_eq!(unrenewed_for(&register), at(1), "no member could write either");
}

#[test]
fn a_foreign_text_is_reported_and_voids_the_earlier_record() {
    let mut register = after_write(AnchorReply::Replaced(true));
    answer(&mut register, AnchorReply::Read(Some("a note".to_owned())), at(1));
    assert!(register.reading().is_none());
    assert!(register.error().is_some_and(|error| error.contains("a note")));
    assert!(!register.replace(record()));
}

#[test]
fn the_delay_after_a_lost_race_does_not_grow_with_the_time_of_a_call() {
    for write in [Register::amend, Register::replace] {
        let mut longest = Duration::ZERO;
        // The delay is random, and 50 seeds are enough to draw the longest.
        for seed in 0..50 {
            let mut register = Register::new("a".to_owned(), seed);
            let read = register.next_call(INTERVAL, at(0)).unwrap();
            register.receive(read.number, found(), at(3));
            assert!(write(&mut register, record()));
            answer(&mut register, AnchorReply::Replaced(false), at(3));
            assert_eq!(register.next_call(INTERVAL, at(3)), None);
            longest = longest.max(register.next_turn_at() - at(3));
        }
        assert_eq!(longest.as_millis(), 800);
    }
}

#[test]
fn the_time_of_a_call_is_the_longest_of_the_last_sixteen_that_were_answered() {
    let mut register = Register::new("a".to_owned(), NONCE);
    // The first call takes 2 s. The second takes 4 s, but fails and so does not count.
    // `call_time()` serves as the start of each: 0 s, and then 2 s.
    for (reply, end) in [(found(), 2), (AnchorReply::Failed("it is down".to_owned()), 6)] {
        let read = register.next_call(Duration::ZERO, register.call_time()).unwrap();
        register.receive(read.number, reply, at(end));
    }
    // Sixteen calls that take no time displace the first one.
    for _ in 0..16 {
        assert_eq!(register.call_time(), at(2));
        answer(&mut register, found(), at(6));
    }
    assert_eq!(register.call_time(), at(0));
}

#[test]
fn a_lost_race_at_a_slow_anchor_does_not_count_as_an_outage() {
    let mut register = Register::new("a".to_owned(), NONCE);
    answer(&mut register, found(), at(0));
    register.amend(record());
    // Each call takes 3 s. The two reads end 6 s apart, but the reply to the write between them
    // shows that the anchor was up.
    for (reply, start) in [(AnchorReply::Replaced(false), 0), (found(), 3)] {
        let call = register.next_call(Duration::ZERO, at(start)).unwrap();
        register.receive(call.number, reply, at(start + 3));
    }
    assert_eq!(register.reading().unwrap().unrenewed_for(), at(6));
}

#[test]
fn an_anchor_counts_as_working_only_after_a_recent_read_and_long_after_a_failed_write() {
    let mut register = after_write(AnchorReply::Failed("read only".to_owned()));
    // A failed write is remembered for 30 s.
    for (time, works) in [(29, false), (30, true)] {
        answer(&mut register, found(), at(time));
        // A turn that writes nothing clears the error, so only the memory of the failure remains.
        assert_eq!(register.next_call(INTERVAL, at(time)), None);
        assert_eq!(register.is_working(at(time)), works);
    }
    // A read counts as recent for 5 s.
    assert!(!register.is_working(at(35)));
}
