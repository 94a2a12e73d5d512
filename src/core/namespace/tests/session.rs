//! Sessions: exactly once, keep-alives and the clock (docs/design/sessions.md).
//!
//! The default range of TTLs starts at 2 s, so a request for `SECOND` gets that minimum. A deadline
//! is one tick later than the TTL alone would make it. The 9 in `due(clock_us, 9)` is a limit on
//! the results that no test reaches.

use super::*;
use crate::base::{
    op::{DigestId, Identity},
    release::Release,
};

#[test]
fn a_number_applies_once_and_in_order() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SECOND);
    let first = fixture.txn(id, Seq::new(1), create("/a", "", CreateMode::Persistent));
    assert_eq!(first.zxid, Zxid::new(2));
    let gap = fixture.txn(id, Seq::new(3), set("/a", "x", None));
    let error = OpError::Gap { expected: 2, actual: 3 };
    assert_eq!((gap.zxid, gap.result), (Zxid::new(2), Err(error)));
    let refused = fixture.txn(id, Seq::new(2), set("/a", "x", Some(9)));
    assert!(matches!(refused.result, Err(OpError::BadVersion { .. })));
    assert!(fixture.txn(id, Seq::new(3), set("/a", "x", None)).result.is_ok());
    // A retry gets the original reply and zxid, and changes nothing. That also holds for an error.
    fixture.ns.drain_changes();
    assert_eq!(fixture.txn(id, Seq::new(2), set("/a", "x", None)), refused);
    assert_eq!(fixture.txn(id, Seq::new(1), delete("/a", None)), first);
    assert_eq!(fixture.ns.cached_reply(id, 1), Some(first), "it is kept");
    assert!(fixture.ns.drain_changes().is_empty());
    assert_eq!(fixture.ns.zxid(), Zxid::new(3));
    // Acknowledged replies are dropped. The acknowledged number never decreases or runs ahead.
    let gone = fixture.txn(id, Seq::new(1).acked(2), delete("/a", None)).result;
    assert_eq!(gone, Err(OpError::AlreadyAcknowledged { seq: 1 }));
    assert_eq!(fixture.ns.cached_reply(id, 1), None);
    let state = fixture.ns.session(id).unwrap();
    assert_eq!((state.last_seq, state.acked, state.window_count), (3, 2, 1));
    fixture.txn(id, Seq::new(4).acked(u64::MAX), set("/a", "y", None));
    let state = fixture.ns.session(id).unwrap();
    assert_eq!((state.last_seq, state.acked, state.window_count), (4, 3, 1));
    fixture.txn(id, Seq::new(5), set("/a", "y", None));
    assert_eq!(fixture.ns.session(id).unwrap().acked, 3);
}

/// A write is refused for a full window, and then for an old epoch. Its retry under the same number
/// succeeds, so neither refusal has left a gap in the numbers.
#[test]
fn moved_gap_and_a_full_window_consume_no_number() {
    let mut fixture = Fixture::with(Parameters { window_count_max: 2, ..parameters() });
    let id = fixture.open(secret(1), SECOND);
    let op = || create("/n-", "", CreateMode::PersistentSequential);
    fixture.txn(id, Seq::new(1), op());
    fixture.txn(id, Seq::new(2), op());
    let full = OpError::Limit { limit: LimitName::WindowCount, value: 3, max: 2 };
    assert_eq!(fixture.txn(id, Seq::new(3), op()).result, Err(full));
    fixture.attach(id, secret(1), Epoch(7)).unwrap();
    let moved = OpError::Moved { session: id, epoch: 7 };
    assert_eq!(fixture.txn(id, Seq::new(3).acked(2), op()).result, Err(moved));
    assert_eq!(fixture.ns.session(id).unwrap().acked, 0, "it had no effect at all");
    fixture.epoch = 7;
    assert!(fixture.txn(id, Seq::new(3).acked(1), op()).result.is_ok());
    assert_eq!(fixture.ns.session(id).unwrap().last_seq, 3);
}

#[test]
fn the_window_is_bounded_by_bytes() {
    let mut fixture = Fixture::with(Parameters { window_bytes_max: 5_000, ..parameters() });
    let id = fixture.open(secret(1), SECOND);
    let mut seq = 0;
    let refused = loop {
        seq += 1;
        let reply = fixture.txn(id, Seq::new(seq), set("/", "", None));
        if reply.result.is_err() {
            break reply.result;
        }
    };
    // Four cached replies of 192 bytes each, the fifth, and the reserve for a path in it.
    let limit =
        OpError::Limit { limit: LimitName::WindowBytes, value: 4 * 192 + 192 + 4096, max: 5_000 };
    assert_eq!((seq, refused), (5, Err(limit)));
    assert!(fixture.ns.session(id).unwrap().window_bytes <= 5_000);
    assert!(fixture.txn(id, Seq::new(seq).acked(1), set("/", "", None)).result.is_ok());
}

#[test]
fn the_window_must_have_room_for_the_largest_possible_reply() {
    // A write needs room for a reply, which counts 192 bytes, and 4,096 bytes for a path in it.
    let window_bytes_max = 192 + 4_096;
    let mut fixture = Fixture::with(Parameters { window_bytes_max, ..parameters() });
    let id = fixture.open(secret(1), SECOND);
    fixture.txn(id, Seq::new(1), set("/", "", None)).result.unwrap();

    // The result of a read may be half as large as the reply window. Beside two cached results of
    // 15,000 bytes, a third read is therefore refused, but a write is not.
    let mut fixture = Fixture::with(Parameters { window_bytes_max: 40_000, ..parameters() });
    let id = fixture.open(secret(1), SECOND);
    fixture.plain(put("/a", &"x".repeat(15_000))).result.unwrap();
    let get = || Op::Get { path: path("/a") };
    fixture.txn(id, Seq::new(1), get()).result.unwrap();
    fixture.txn(id, Seq::new(2), get()).result.unwrap();
    let result = fixture.txn(id, Seq::new(3), get()).result;
    assert!(matches!(result, Err(OpError::Limit { limit: LimitName::WindowBytes, .. })));
    fixture.txn(id, Seq::new(3), set("/a", "", None)).result.unwrap();
}

#[test]
fn a_repeated_open_gives_the_same_session_and_no_zxid() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), 5 * SECOND);
    let zxid = fixture.ns.zxid();
    assert_eq!(fixture.open(secret(1), 9 * SECOND), id);
    assert_eq!(fixture.ns.session(id).unwrap().ttl_us, 5 * SECOND);
    assert_eq!((fixture.ns.zxid(), zxid), (Zxid::new(1), Zxid::new(1)));
    assert_ne!(fixture.open(secret(2), SECOND), id);
    // After an explicit attachment, a late duplicate of the opening must not take the session back.
    fixture.attach(id, secret(1), Epoch(2)).unwrap();
    let late = fixture.open_result(secret(1), SECOND);
    let moved = OpError::Moved { session: id, epoch: 2 };
    assert_eq!(late, Err(moved));
}

#[test]
fn an_open_repeated_elsewhere_is_the_next_attachment_of_the_same_session() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), 5 * SECOND);
    assert!(fixture.keep_alive(id, Epoch(1), 9));
    fixture.txn(id, Seq::new(1), create("/a", "", CreateMode::Persistent));
    // Another node, and another boot of the node that has opened the session.
    let elsewhere = [
        Origin { node: NodeId::new(2).unwrap(), ..origin(1) },
        Origin { boot_nonce: 6, ..origin(1) },
    ];
    let open = |it: &mut Fixture, origin| match it.ns.apply(Command::OpenSession {
        origin,
        secret: secret(1),
        ttl_us: SECOND,
        identities: Identities::none(),
    }) {
        Applied::Session { result, moved_from, .. } => (result, moved_from),
        other => panic!("{other:?}"),
    };
    let (state, moved_from) = open(&mut fixture, elsewhere[0]);
    let state = state.unwrap();
    assert_eq!((state.id, state.epoch, state.last_seq, moved_from), (id, 2, 1, Some(1)));
    assert_eq!(state.keep_alive, 0, "the numbers of the new attachment begin anew");
    assert!(!fixture.keep_alive(id, Epoch(1), 10) && fixture.keep_alive(id, Epoch(2), 1));
    // A retry from the same boot keeps the attachment. Only the first attachment can be replaced by
    // an opening, so a copy from any other boot is refused as a late duplicate.
    let (state, moved_from) = open(&mut fixture, elsewhere[0]);
    assert_eq!((state.unwrap().epoch, moved_from), (2, None));
    for late in [origin(0), elsewhere[1]] {
        assert_eq!(open(&mut fixture, late).0, Err(OpError::Moved { session: id, epoch: 2 }));
    }
    assert_eq!(fixture.ns.zxid(), Zxid::new(2), "it takes no zxid");
}

/// The network decides which of two open requests is applied first, so neither may replace the
/// identities of the other. Identities are compared as lists, so another order differs too.
#[test]
fn an_open_repeated_with_other_identities_is_refused() {
    let digest = |user: &&str| Identity::Digest(DigestId::new(user, "hash").unwrap());
    let who = |users: &[&str]| Identities::new(users.iter().map(digest)).unwrap();
    for order in [[&["ann"][..], &[]], [&[], &["ann"]], [&["ann", "bob"], &["bob", "ann"]]] {
        let mut fixture = Fixture::new();
        let [first, second] = order.map(who);
        let id = fixture.open_as(secret(1), SECOND, first.clone());
        // The clock advances, so that a renewal would change the deadline, and with it the digest.
        fixture.ns.begin_entry(7, 0);
        let before = fixture.ns.state.digest();
        let open = |fixture: &mut Fixture, origin, identities| {
            let (secret, ttl_us) = (secret(1), SECOND);
            match fixture.ns.apply(Command::OpenSession { origin, secret, ttl_us, identities }) {
                Applied::Session { result, moved_from, .. } => (result, moved_from),
                other => panic!("{other:?}"),
            }
        };
        let refused = Err(OpError::OtherIdentities { session: id });
        assert_eq!(open(&mut fixture, origin(1), second.clone()), (refused, None));
        assert_eq!(fixture.ns.state.digest(), before, "it does not even renew");
        assert_eq!(fixture.ns.identities(id, 1), Ok(&first));
        assert_eq!(open(&mut fixture, origin(2), first).0.map(|it| it.epoch), Ok(1));
        // From another boot, the opening creates a new attachment, with its own identities.
        let elsewhere = Origin { boot_nonce: 6, ..origin(1) };
        assert_eq!(open(&mut fixture, elsewhere, second.clone()).1, Some(1));
        assert_eq!(fixture.ns.identities(id, 2), Ok(&second));
    }
}

#[test]
fn only_a_greater_epoch_attaches() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SECOND);
    fixture.ns.begin_entry(7, 0);
    assert!(fixture.keep_alive(id, Epoch(1), 5));
    let wrong = fixture.attach(id, secret(2), Epoch(9));
    assert_eq!(wrong, Err(OpError::BadSecret { session: id }));
    let (state, moved_from) = fixture.attach(id, secret(1), Epoch(4)).unwrap();
    assert_eq!((state.epoch, state.keep_alive, moved_from), (4, 0, Some(1)));
    for epoch in 0..5 {
        let error = OpError::Moved { session: id, epoch: 4 };
        assert_eq!(fixture.attach(id, secret(1), Epoch(epoch)), Err(error));
    }
    assert_eq!(fixture.ns.zxid(), Zxid::new(1), "attaching takes no zxid");
    let nobody = SessionId::new(99).unwrap();
    let ended = fixture.attach(nobody, secret(1), Epoch(4));
    assert_eq!(ended, Err(OpError::SessionEnded { session: nobody }));
}

#[test]
fn only_the_newest_keep_alive_of_the_attachment_renews() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), 2 * SECOND);
    let base_us = 2 * SECOND + fixture.ns.parameters().tick_us;
    assert_eq!(fixture.deadline(id), base_us);
    fixture.ns.begin_entry(100, 0);
    assert!(fixture.keep_alive(id, Epoch(1), 4));
    assert_eq!(fixture.deadline(id), base_us + 100);
    fixture.ns.begin_entry(100, 0);
    // A repeated number, an older one, a future epoch, and a past epoch.
    for (epoch, number) in [(1, 4), (1, 3), (2, 9), (0, 9)] {
        assert!(!fixture.keep_alive(id, Epoch(epoch), number));
    }
    // A transaction does not renew the session either.
    fixture.txn(id, Seq::new(1), set("/", "", None));
    assert_eq!(fixture.deadline(id), base_us + 100);
    fixture.attach(id, secret(1), Epoch(2)).unwrap();
    assert_eq!(fixture.deadline(id), base_us + 200);
    fixture.ns.begin_entry(100, 0);
    assert!(fixture.keep_alive(id, Epoch(2), 1), "the new attachment counts from 1");
    assert_eq!(fixture.deadline(id), base_us + 300);
    assert_eq!(fixture.ns.zxid(), Zxid::new(2), "keep-alives take no zxid");
}

#[test]
fn keep_alives_carry_the_watermark() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SECOND);
    fixture.txn(id, Seq::new(1), set("/", "", None));
    fixture.txn(id, Seq::new(2), set("/", "", None));
    let item =
        KeepAlive { session: id, lease: None, epoch: 1, number: 1, acked: 1, short_ttl_us: None };
    let stranger = KeepAlive { session: SessionId::new(77).unwrap(), ..item };
    let applied = fixture.ns.apply(Command::KeepAlives(vec![stranger, item]));
    let expected = Applied::KeepAlives { accepted: vec![item], refused: vec![stranger] };
    assert_eq!(applied, expected);
    assert_eq!(fixture.ns.session(id).unwrap().acked, 1);
    assert_eq!(fixture.ns.cached_reply(id, 1), None);
    assert!(fixture.ns.cached_reply(id, 2).is_some());
}

#[test]
fn a_keep_alive_shortens_only_a_session_with_the_least_ttl_and_only_once_that_is_allowed() {
    let mut fixture = Fixture::new();
    let sessions = [fixture.open(secret(1), SECOND), fixture.open(secret(2), 3 * SECOND)];
    let deadline_us = fixture.deadline(sessions[0]);
    // Asks for the shortest possible TTL for both sessions. Returns their TTLs, and the interval at
    // which the leader proposes renewals.
    let ask = |fixture: &mut Fixture, number| {
        let short_ttl_us = std::num::NonZeroU64::new(1);
        let item =
            |session| KeepAlive { session, lease: None, epoch: 1, number, acked: 0, short_ttl_us };
        fixture.ns.apply(Command::KeepAlives(sessions.map(item).into()));
        (sessions.map(|id| fixture.ns.session_ttl_us(id).unwrap()), fixture.ns.renewal_us())
    };
    // By default, the leader proposes renewals every 500 ms.
    let regular = ([2 * SECOND, 3 * SECOND], SECOND / 2);
    // Each `AllowShortSessions` comes before the rules of 0.5 apply, and is ignored.
    for (number, release) in [(1, Release::V0_4), (2, Release::V0_5)] {
        fixture.ns.apply(Command::AllowShortSessions);
        fixture.ns.apply(Command::RaiseRelease { origin: None, release });
        assert_eq!(ask(&mut fixture, number), regular);
    }
    let digest = fixture.ns.digest();
    fixture.ns.apply(Command::AllowShortSessions);
    assert_ne!(fixture.ns.digest(), digest);
    // The shortest TTL is ten ticks, or 500 ms. The interval becomes a tenth of that.
    assert_eq!(ask(&mut fixture, 3), ([SECOND / 2, 3 * SECOND], SECOND / 20));
    // The deadline from before the shortening stays, so `longest_ttl` must still report the 2 s of
    // the earlier TTL.
    assert_eq!(fixture.deadline(sessions[0]), deadline_us, "its client may rely on it");
    #[cfg(feature = "tcp")]
    {
        fixture.ns.apply(Command::CloseSession { session: sessions[1], epoch: 1, seq: 1 });
        // A rescue waits for `longest_ttl`, so that the holders in the old cluster have stopped.
        assert_eq!(fixture.ns.longest_ttl().as_secs(), 2, "a rescue waits for that promise");
    }
}

/// A *short* session has a TTL below the minimum, for which a keep-alive asks in `short_ttl_us`. A
/// later keep-alive can lower that TTL again, but not raise it.
#[test]
fn a_short_session_stays_short_and_speeds_up_renewals_until_it_ends() {
    let mut fixture = Fixture::new();
    fixture.ns.apply(Command::RaiseRelease { origin: None, release: Release::V0_5 });
    fixture.ns.apply(Command::AllowShortSessions);
    let regular_us = fixture.ns.renewal_us();
    let session = fixture.open(secret(1), SECOND);
    for (number, ttl_us) in [(1, SECOND), (2, SECOND / 2), (3, SECOND)] {
        let short_ttl_us = NonZeroU64::new(ttl_us);
        let item = KeepAlive { session, lease: None, epoch: 1, number, acked: 0, short_ttl_us };
        fixture.ns.apply(Command::KeepAlives(vec![item]));
    }
    // A copy that is restored from a snapshot, in chunks of 64 bytes, must agree.
    for ns in [&fixture.ns, &restored(&fixture.ns, 64)] {
        assert_eq!(ns.session_ttl_us(session), Some(SECOND / 2));
        assert!(ns.renewal_us() < regular_us);
    }
    fixture.ns.apply(Command::CloseSession { session, epoch: 1, seq: 1 });
    assert_eq!(fixture.ns.renewal_us(), regular_us);
}

#[test]
fn one_advance_is_clamped_and_the_clock_decides_expiry() {
    let mut fixture = Fixture::new();
    let max_us = fixture.ns.parameters().advance_us_max;
    fixture.ns.begin_entry(u64::MAX, 9);
    assert_eq!(fixture.ns.clock_us(), max_us);
    let id = fixture.open(secret(1), 2 * SECOND);
    let deadline_us = fixture.deadline(id);
    assert_eq!(deadline_us, max_us + 2 * SECOND + fixture.ns.parameters().tick_us);
    while fixture.ns.clock_us() + max_us < deadline_us {
        fixture.ns.begin_entry(max_us, 9);
    }
    fixture.ns.begin_entry(deadline_us - fixture.ns.clock_us() - 1, 9);
    assert_eq!(fixture.ns.due(fixture.ns.clock_us(), 9), []);
    let expire = || Command::Expire { lease: id.lease() };
    assert_eq!(fixture.ns.apply(expire()), Applied::NotExpired { lease: id.lease() });
    assert!(fixture.ns.has_deadlines());
    fixture.ns.begin_entry(1, 9);
    assert_eq!(fixture.ns.due(fixture.ns.clock_us(), 9), [id.lease()]);
    assert_eq!(fixture.ns.due(fixture.ns.clock_us(), 0), []);
    let expired = Applied::Expired { session: id, epoch: 1 };
    assert_eq!(fixture.ns.apply(expire()), expired);
    assert!(!fixture.ns.has_deadlines());
    assert_eq!(fixture.ns.apply(expire()), Applied::NotExpired { lease: id.lease() });
    let ended = fixture.txn(id, Seq::new(1), set("/", "", None)).result;
    assert_eq!(ended, Err(OpError::SessionEnded { session: id }));
}

#[test]
fn the_ttl_is_clamped_and_sessions_are_limited() {
    let mut fixture = Fixture::with(Parameters { sessions_max: 2, ..parameters() });
    let (min, max) = (fixture.ns.parameters().ttl_us_min, fixture.ns.parameters().ttl_us_max);
    let (short, long) = (fixture.open(secret(1), SHORTEST_TTL), fixture.open(secret(2), u64::MAX));
    assert_eq!(fixture.ns.session(short).unwrap().ttl_us, min);
    assert_eq!(fixture.ns.session(long).unwrap().ttl_us, max);
    let full = OpError::Limit { limit: LimitName::Sessions, value: 3, max: 2 };
    assert_eq!(fixture.open_result(secret(3), SECOND), Err(full));
    assert_eq!(fixture.ns.zxid(), Zxid::new(2));
}

#[test]
fn the_end_of_a_session_is_one_transaction() {
    let mut fixture = Fixture::new();
    let (id, other) = (fixture.open(secret(1), SECOND), fixture.open(secret(2), SECOND));
    fixture.plain(create("/d", "", CreateMode::Persistent));
    for (index, name) in ["/d/c", "/d/a", "/b", "/d/gone"].into_iter().enumerate() {
        fixture.txn(id, Seq::new(index as u64 + 1), create(name, "", CreateMode::Ephemeral));
    }
    fixture.txn(id, Seq::new(5), create("/d/stays", "", CreateMode::Persistent));
    // An ephemeral znode that another session deletes is removed from its owner's list.
    assert!(fixture.txn(other, Seq::new(1), delete("/d/gone", None)).result.is_ok());
    let zxid = fixture.ns.zxid();
    fixture.ns.drain_changes();
    let close = Command::CloseSession { session: id, epoch: 1, seq: 6 };
    let expected = Applied::Sequenced {
        session: id,
        epoch: 1,
        seq: 6,
        reply: Reply { zxid: zxid.next(), result: Ok(Outcome::Closed) },
        ended: true,
    };
    assert_eq!(fixture.ns.apply(close.clone()), expected);
    let changes = fixture.ns.drain_changes();
    let paths: Vec<_> = changes.iter().map(|it| it.path.as_str()).collect();
    assert_eq!(paths, ["/b", "/d/a", "/d/c"]);
    let deleted = |it: &Change| it.kind == Some(EventKind::Deleted) && it.zxid == zxid.next();
    assert!(changes.iter().all(deleted));
    let stat = fixture.ns.view().stat(&path("/d")).unwrap().unwrap();
    assert_eq!((stat.children, stat.pzxid), (1, zxid.next()));
    let again = fixture.ns.apply(close);
    let ended = OpError::SessionEnded { session: id };
    assert!(matches!(again, Applied::Sequenced { reply, ended: false, .. }
        if reply.result == Err(ended)));
    check_indexes(&fixture.ns);
}

#[test]
fn a_close_keeps_to_the_sequence_but_to_no_window() {
    let mut fixture = Fixture::with(Parameters { window_count_max: 1, ..parameters() });
    let id = fixture.open(secret(1), SECOND);
    let close = |seq, epoch| Command::CloseSession { session: id, epoch, seq };
    let reply = fixture.txn(id, Seq::new(1), set("/", "", None));
    // A gap, a wrong epoch, and a used number, which gets the cached reply of the write.
    for (seq, epoch, expected) in [(3, 1, None), (2, 2, None), (1, 1, Some(&reply))] {
        let Applied::Sequenced { reply, ended, .. } = fixture.ns.apply(close(seq, epoch)) else {
            panic!("a close is sequenced");
        };
        assert!(!ended);
        assert_eq!(Some(&reply).filter(|it| it.result.is_ok()), expected);
    }
    assert!(matches!(fixture.ns.apply(close(2, 1)), Applied::Sequenced { ended: true, .. }));
}

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

impl Fixture {
    /// Opens an anonymous session, or returns the refusal. It must not replace an attachment.
    fn open_result(&mut self, secret: SecretHash, ttl_us: u64) -> Result<SessionState, OpError> {
        self.counter += 1;
        let command = Command::OpenSession {
            origin: origin(self.counter),
            secret,
            ttl_us,
            identities: Identities::none(),
        };
        match self.ns.apply(command) {
            Applied::Session { zxid, result, moved_from: None, .. } if zxid == self.ns.zxid() => {
                result
            }
            other => panic!("{other:?}"),
        }
    }

    /// Attaches a session. Also returns the epoch that this replaced.
    fn attach(
        &mut self,
        session: SessionId,
        secret: SecretHash,
        Epoch(epoch): Epoch,
    ) -> Result<(SessionState, Option<u64>), OpError> {
        let command = Command::AttachSession {
            origin: origin(0),
            session,
            secret,
            epoch,
            identities: Identities::none(),
        };
        match self.ns.apply(command) {
            Applied::Session { result, moved_from, .. } => result.map(|state| (state, moved_from)),
            other => panic!("{other:?}"),
        }
    }

    /// Applies the keep-alive with this `number`, and returns whether it was accepted.
    fn keep_alive(&mut self, session: SessionId, Epoch(epoch): Epoch, number: u64) -> bool {
        let item = KeepAlive { session, lease: None, epoch, number, acked: 0, short_ttl_us: None };
        match self.ns.apply(Command::KeepAlives(vec![item])) {
            Applied::KeepAlives { accepted, refused } => {
                assert_eq!(accepted.len() + refused.len(), 1);
                accepted == [item]
            }
            other => panic!("{other:?}"),
        }
    }

    fn deadline(&self, id: SessionId) -> u64 {
        self.ns.session(id).unwrap().deadline_us
    }
}
