//! Tests of additional leases: grants, revocation and independent keep-alives.
//!
//! By default a TTL is between 2 s and one hour, and a deadline is one tick later than the TTL
//! alone would make it. The 9 in `due(clock_us, 9)` is a limit on the results that no test reaches.

use std::time::Duration;

use super::*;
use crate::base::op::{Check, Guard};

#[test]
fn a_lease_is_granted_in_sequence_within_the_bounds() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), 10 * SECOND);
    let reply = fixture.txn(id, Seq::new(1), grant(0));
    let (lease, ttl) = granted(&reply);
    assert_eq!((reply.zxid.as_u64(), ttl), (2, Duration::from_secs(2)), "the reply says it");
    assert!(lease > id.lease());
    // Exactly once: a repeat gets the same lease, and there is only one.
    assert_eq!(fixture.txn(id, Seq::new(1), grant(0)), reply);
    assert_eq!(fixture.ns.state.sessions.leases(), 1);
    let (longest, ttl) = granted(&fixture.txn(id, Seq::new(2), grant(u64::MAX)));
    assert_eq!(ttl, Duration::from_secs(3600));
    let next = fixture.open(secret(2), SECOND);
    assert!(lease < longest && longest < next.lease(), "ids are of one sequence");
    let stat = fixture.ns.view().lease(lease).unwrap();
    assert_eq!((stat.session, stat.ttl, stat.nodes), (id, Duration::from_secs(2), 0));
    let tick = Duration::from_micros(fixture.ns.parameters().tick_us);
    assert_eq!(stat.remaining, Duration::from_secs(2) + tick);
    fixture.ns.begin_entry(300, 0);
    let left = fixture.ns.view().lease(lease).unwrap().remaining;
    assert_eq!(left, Duration::from_secs(2) + tick - Duration::from_micros(300));
    let refused = fixture.plain(grant(0)).result;
    assert_eq!(refused, Err(OpError::LeaseWithoutSession));
    assert_eq!(fixture.plain(Op::Revoke { lease }).result, Err(OpError::LeaseWithoutSession));
    check_indexes(&fixture.ns);
}

#[test]
fn a_revoked_lease_takes_its_nodes_with_it_in_one_transaction() {
    let mut fixture = Fixture::new();
    let (id, other) = (fixture.open(secret(1), SECOND), fixture.open(secret(2), SECOND));
    let (lease, _) = granted(&fixture.txn(id, Seq::new(1), grant(0)));
    for (seq, at) in (2..).zip(["/b", "/a", "/gone"]) {
        fixture.txn(id, Seq::new(seq), create(at, "", CreateMode::Leased(lease))).result.unwrap();
    }
    fixture
        .txn(id, Seq::new(5), create("/s-", "", CreateMode::SequentialLeased(lease)))
        .result
        .unwrap();
    fixture.txn(id, Seq::new(6), create("/own", "", CreateMode::Ephemeral)).result.unwrap();
    let stat = fixture.ns.view().stat(&path("/a")).unwrap();
    assert_eq!(
        (stat.unwrap().owner, fixture.ns.view().lease(lease).unwrap().nodes),
        (Some(lease), 4)
    );
    // An owner guard accepts the lease. Other sessions can neither use nor revoke it.
    let guard = |owner| Guard { path: path("/a"), check: Check::Owner(owner) };
    fixture.plain(Txn::new(set("/", "", None)).guard(guard(lease))).result.unwrap();
    let not = fixture.plain(Txn::new(set("/", "", None)).guard(guard(id.lease())));
    assert!(matches!(not.result, Err(OpError::GuardFailed { .. })));
    let none = Err(OpError::NoLease { lease });
    let foreign = fixture.txn(other, Seq::new(1), create("/x", "", CreateMode::Leased(lease)));
    assert_eq!(foreign.result, none);
    assert_eq!(fixture.txn(other, Seq::new(2), Op::Revoke { lease }).result, none);
    fixture.plain(delete("/gone", None)).result.unwrap();
    fixture.ns.drain_changes();
    // A revocation is atomic with the rest of its transaction.
    let both = Txn::all([Op::Revoke { lease }, delete("/none", None)]);
    assert!(fixture.txn(id, Seq::new(7), both).result.is_err());
    assert!(fixture.ns.drain_changes().is_empty() && fixture.ns.view().lease(lease).is_some());
    check_indexes(&fixture.ns);
    let zxid = fixture.ns.zxid();
    let reply = fixture.txn(id, Seq::new(8), Op::Revoke { lease });
    assert_eq!(reply.result, Ok(Outcome::Revoked { lease, nodes: 3 }));
    let changes = fixture.ns.drain_changes();
    let paths: Vec<_> = changes.iter().map(|it| it.path.as_str()).collect();
    // The sequential znode was the fourth child of the root, and the numbers start at 0.
    assert_eq!(paths, ["/a", "/b", "/s-0000000003"]);
    let at = zxid.next();
    assert!(changes.iter().all(|it| it.kind == Some(EventKind::Deleted) && it.zxid == at));
    assert_eq!((reply.zxid, fixture.ns.zxid()), (at, at));
    assert!(fixture.ns.view().stat(&path("/own")).unwrap().is_some(), "the session lives on");
    assert_eq!(fixture.txn(id, Seq::new(9), Op::Revoke { lease }).result, none);
    // The session's own lease cannot be revoked. It ends only when the session is closed.
    let own = id.lease();
    let refused = fixture.txn(id, Seq::new(10), Op::Revoke { lease: own }).result;
    assert_eq!(refused, Err(OpError::NoLease { lease: own }), "a session is closed");
    // No keep-alive renews the revoked lease, however high its number.
    assert!(!fixture.beat(id, Some(lease), 1, 99));
    check_indexes(&fixture.ns);
}

#[test]
fn a_lease_is_renewed_by_its_own_newest_keep_alive_alone() {
    let mut fixture = Fixture::new();
    let (id, other) = (fixture.open(secret(1), 2 * SECOND), fixture.open(secret(2), 2 * SECOND));
    let (lease, _) = granted(&fixture.txn(id, Seq::new(1), grant(2 * SECOND)));
    // This is the deadline at time 0. The last two arguments of `beat` are the epoch and the
    // number.
    let base_us = 2 * SECOND + fixture.ns.parameters().tick_us;
    fixture.ns.begin_entry(100, 0);
    assert!(fixture.beat(id, None, 1, 1));
    assert_eq!(fixture.lease_deadline(lease), base_us, "the session's keep-alive is its own");
    assert!(fixture.beat(id, Some(lease), 1, 4));
    assert_eq!(fixture.lease_deadline(lease), base_us + 100);
    fixture.ns.begin_entry(100, 0);
    // A repeated number, an older one, a future epoch, a past epoch, and a foreign session.
    for (session, epoch, number) in [(id, 1, 4), (id, 1, 3), (id, 2, 9), (id, 0, 9), (other, 1, 9)]
    {
        assert!(!fixture.beat(session, Some(lease), epoch, number));
    }
    // Moving the session renews its own lease, but no additional one. The new attachment numbers
    // its keep-alives from 1.
    fixture.move_to(id, secret(1), Epoch(2));
    assert_eq!(fixture.lease_deadline(lease), base_us + 100);
    assert!(!fixture.beat(id, Some(lease), 1, 5), "the older attachment is over");
    assert!(fixture.beat(id, Some(lease), 2, 1));
    assert_eq!(fixture.lease_deadline(lease), base_us + 200);
    assert_eq!(fixture.ns.session(id).unwrap().deadline_us, base_us + 200);
    assert_eq!(fixture.ns.zxid().as_u64(), 3, "keep-alives take no zxid");
    check_indexes(&fixture.ns);
    let again = restored(&fixture.ns, 10);
    assert_eq!(again.view().lease(lease), fixture.ns.view().lease(lease));
}

#[test]
fn a_lease_expires_on_the_clock_and_its_session_does_not() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), 100 * SECOND);
    let (first, _) = granted(&fixture.txn(id, Seq::new(1), grant(2 * SECOND)));
    // The second lease ends one microsecond after the first.
    fixture.ns.begin_entry(1, 0);
    let (second, _) = granted(&fixture.txn(id, Seq::new(2), grant(2 * SECOND)));
    fixture.txn(id, Seq::new(3), create("/a", "", CreateMode::Leased(first))).result.unwrap();
    fixture.txn(id, Seq::new(4), create("/b", "", CreateMode::Leased(first))).result.unwrap();
    fixture.txn(id, Seq::new(5), create("/c", "", CreateMode::Leased(second))).result.unwrap();
    let deadline_us = fixture.lease_deadline(first);
    fixture.pass(deadline_us - 1);
    let expire = |lease| Command::Expire { lease };
    assert_eq!(fixture.ns.due(fixture.ns.clock_us(), 9), []);
    assert_eq!(fixture.ns.apply(expire(first)), Applied::NotExpired { lease: first });
    fixture.pass(deadline_us);
    assert_eq!(fixture.ns.due(fixture.ns.clock_us(), 9), [first]);
    fixture.pass(deadline_us + 1);
    assert_eq!(
        fixture.ns.due(fixture.ns.clock_us(), 9),
        [first, second],
        "in the order of deadlines"
    );
    fixture.ns.drain_changes();
    let zxid = fixture.ns.zxid();
    let applied = fixture.ns.apply(expire(first));
    assert_eq!(applied, Applied::LeaseExpired { lease: first, session: id });
    let changes = fixture.ns.drain_changes();
    assert_eq!(changes.len(), 2);
    assert!(changes.iter().all(|it| it.zxid == zxid.next()));
    assert_eq!(fixture.ns.zxid(), zxid.next());
    assert!(fixture.beat(id, Some(second), 1, 1));
    assert_eq!(fixture.ns.apply(expire(second)), Applied::NotExpired { lease: second });
    assert!(fixture.ns.session(id).is_some());
    check_indexes(&fixture.ns);
}

#[test]
fn the_end_of_a_session_ends_its_leases_in_the_same_transaction() {
    let mut fixture = Fixture::new();
    // The session expires long before its leases would.
    let id = fixture.open(secret(1), SHORTEST_TTL);
    let (lease, _) = granted(&fixture.txn(id, Seq::new(1), grant(100 * SECOND)));
    granted(&fixture.txn(id, Seq::new(2), grant(100 * SECOND)));
    fixture.txn(id, Seq::new(3), create("/b", "", CreateMode::Leased(lease))).result.unwrap();
    fixture.txn(id, Seq::new(4), create("/a", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.txn(id, Seq::new(5), create("/c", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.ns.drain_changes();
    let at = fixture.ns.zxid().next();
    fixture.pass(fixture.ns.session(id).unwrap().deadline_us);
    let applied = fixture.ns.apply(Command::Expire { lease: id.lease() });
    assert_eq!(applied, Applied::Expired { session: id, epoch: 1 });
    let changes = fixture.ns.drain_changes();
    let seen: Vec<_> = changes.iter().map(|it| (it.path.as_str(), it.zxid)).collect();
    assert_eq!(seen, [("/a", at), ("/b", at), ("/c", at)]);
    assert_eq!((fixture.ns.state.sessions.leases(), fixture.ns.has_deadlines()), (0, false));
    assert_eq!(fixture.ns.view().lease(lease), None);
    check_indexes(&fixture.ns);
    let empty = restored(&fixture.ns, 10);
    assert!(!empty.has_deadlines());
}

#[test]
fn leases_are_bounded_for_a_session_and_in_all() {
    let few = Parameters { session_leases_max: 2, leases_max: 3, ..parameters() };
    let mut fixture = Fixture::with(few);
    let (id, other) =
        (fixture.open(secret(1), SHORTEST_TTL), fixture.open(secret(2), SHORTEST_TTL));
    let (first, _) = granted(&fixture.txn(id, Seq::new(1), grant(0)));
    granted(&fixture.txn(id, Seq::new(2), grant(0)));
    let full = |limit, max| Err(OpError::Limit { limit, value: max + 1, max });
    let zxid = fixture.ns.zxid();
    assert_eq!(fixture.txn(id, Seq::new(3), grant(0)).result, full(LimitName::SessionLeases, 2));
    granted(&fixture.txn(other, Seq::new(1), grant(0)));
    assert_eq!(fixture.txn(other, Seq::new(2), grant(0)).result, full(LimitName::Leases, 3));
    assert_eq!(fixture.ns.zxid(), zxid.next());
    fixture.txn(id, Seq::new(4), Op::Revoke { lease: first }).result.unwrap();
    granted(&fixture.txn(other, Seq::new(3), grant(0)));
}

/// Ending a session with all its leases must take a bounded amount of work.
#[test]
fn ephemeral_nodes_are_bounded_over_a_session_and_its_leases() {
    let mut fixture = Fixture::with(Parameters { ephemerals_max: 3, ..parameters() });
    let (id, other) =
        (fixture.open(secret(1), SHORTEST_TTL), fixture.open(secret(2), SHORTEST_TTL));
    let (lease, _) = granted(&fixture.txn(id, Seq::new(1), grant(0)));
    fixture.txn(id, Seq::new(2), create("/a", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.txn(id, Seq::new(3), create("/b", "", CreateMode::Leased(lease))).result.unwrap();
    fixture.txn(id, Seq::new(4), create("/c", "", CreateMode::Leased(lease))).result.unwrap();
    let (limit, max) = (LimitName::Ephemerals, 3);
    let full = OpError::Limit { limit, value: 4, max };
    for (seq, mode) in [(5, CreateMode::Ephemeral), (6, CreateMode::Leased(lease))] {
        assert_eq!(
            fixture.txn(id, Seq::new(seq), create("/d", "", mode)).result,
            Err(full.clone())
        );
    }
    fixture.txn(id, Seq::new(7), create("/d", "", CreateMode::Persistent)).result.unwrap();
    fixture.txn(other, Seq::new(1), create("/e", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.plain(delete("/b", None)).result.unwrap();
    fixture.txn(id, Seq::new(8), create("/f", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.txn(id, Seq::new(9), Op::Revoke { lease }).result.unwrap();
    fixture.txn(id, Seq::new(10), create("/g", "", CreateMode::Ephemeral)).result.unwrap();
    assert_eq!(
        fixture.txn(id, Seq::new(11), create("/h", "", CreateMode::Ephemeral)).result,
        Err(full)
    );
    check_indexes(&fixture.ns);
}

#[test]
fn the_tree_is_bounded() {
    // The root counts as one of the three znodes.
    let mut fixture = Fixture::with(Parameters { nodes_max: 3, ..parameters() });
    fixture.plain(create("/a", "", CreateMode::Persistent)).result.unwrap();
    fixture.plain(create("/a/b", "", CreateMode::Persistent)).result.unwrap();
    let full = OpError::Limit { limit: LimitName::Nodes, value: 4, max: 3 };
    let refused = fixture.plain(create("/c", "", CreateMode::Persistent));
    assert_eq!(refused.result, Err(full.clone()));
    let in_txn = |index| Err(OpError::InTxn { index, cause: Box::new(full.clone()) });
    let two = [delete("/a/b", None), create("/c", "", CreateMode::Container)];
    let three = Txn::all([two[0].clone(), two[1].clone(), create("/d", "", CreateMode::Container)]);
    assert_eq!(fixture.plain(three).result, in_txn(2));
    fixture.plain(Txn::all(two)).result.unwrap();
    // A full tree must survive a snapshot, which `restored` asserts.
    restored(&fixture.ns, 100);
}

/// However many sessions are due, `due` returns only as many as together own no more znodes than
/// one session may.
#[test]
fn an_expiry_step_is_bounded_by_the_deleted_znodes() {
    let mut fixture = Fixture::with(Parameters { ephemerals_max: 4, ..parameters() });
    let mut ids = Vec::new();
    // Each session has a number and a count of ephemeral znodes, and ends 1 us after the previous
    // one.
    for (number, nodes) in [(1, 3), (2, 1), (3, 4), (4, 0), (5, 0)] {
        fixture.ns.begin_entry(1, 0);
        let id = fixture.open(secret(number), SHORTEST_TTL);
        for node in 1..=nodes {
            let at = format!("/n-{number}-{node}");
            fixture.txn(id, Seq::new(node), create(&at, "", CreateMode::Ephemeral)).result.unwrap();
        }
        ids.push(id.lease());
    }
    let last = fixture.ns.session(ids[4].session()).unwrap().deadline_us;
    fixture.pass(last);
    let due = |it: &Fixture, max| it.ns.due(it.ns.clock_us(), max);
    assert_eq!(due(&fixture, 9), ids[..2]);
    assert_eq!(due(&fixture, 1), ids[..1]);
    for lease in &ids[..2] {
        assert!(matches!(
            fixture.ns.apply(Command::Expire { lease: *lease }),
            Applied::Expired { .. }
        ));
    }
    // The third session reaches the bound by itself, and the last two add no znodes.
    assert_eq!(due(&fixture, 9), ids[2..], "one that owns as many as it may goes");
}

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

/// Returns the request for a lease. A TTL of 0 is raised to the minimum.
fn grant(ttl_us: u64) -> Op {
    Op::Grant { ttl: Duration::from_micros(ttl_us) }
}

fn granted(reply: &Reply) -> (LeaseId, Duration) {
    match reply.result {
        Ok(Outcome::Granted { lease, ttl }) => (lease, ttl),
        _ => panic!("{reply:?}"),
    }
}

impl Fixture {
    /// Applies the keep-alive with this `number` of the attachment `epoch`, and returns whether it
    /// was accepted. Without a `lease`, it renews the session.
    fn beat(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        epoch: u64,
        number: u64,
    ) -> bool {
        let item = KeepAlive { session, lease, epoch, number, acked: 0, short_ttl_us: None };
        match self.ns.apply(Command::KeepAlives(vec![item])) {
            Applied::KeepAlives { accepted, .. } => accepted == [item],
            other => panic!("{other:?}"),
        }
    }

    /// Attaches the session anew, as a client does that moves to another member.
    fn move_to(&mut self, session: SessionId, secret: SecretHash, Epoch(epoch): Epoch) {
        let identities = Identities::none();
        let origin = origin(0);
        self.ns.apply(Command::AttachSession { origin, session, secret, epoch, identities });
    }

    fn lease_deadline(&self, lease: LeaseId) -> u64 {
        self.ns.state.sessions.lease(lease).unwrap().deadline_us
    }

    /// Advances the replicated clock to this time.
    fn pass(&mut self, until_us: u64) {
        // One entry advances the clock by at most `advance_us_max`.
        while self.ns.clock_us() < until_us {
            self.ns.begin_entry(until_us - self.ns.clock_us(), 0);
        }
    }
}
