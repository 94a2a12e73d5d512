//! Tests of claims that are removed while their holder hears nothing (docs/design/claims.md).
//!
//! A holder must learn of the removal before any renewal of the session moves its deadline,
//! whichever messages are lost or late. A guard's `State::Held` has that deadline, so each renewal
//! changes the state.

use std::time::Duration;

use super::{RemoteClient, held, path};
use crate::{
    base::{
        config::Limits,
        op::{Acl, CreateMode, Grant, Principal, Rights},
    },
    client::{Error, Position, Session, call::Start},
    core::{
        recipes::{State, contender::OwnZnode},
        remote::{ServerMessage, ServerPayload},
        request::{Claim, ClaimStatus, Request, SessionEndpoint as _},
    },
    driver::tests::Testbed,
};

const SECOND: Duration = Duration::from_secs(1);

/// A client with two locks in one session, of which a test takes the first away.
struct Holder {
    out: RemoteClient,
    session: Session,
    removed: Position,
    kept: Position,
}

impl Holder {
    /// The history keeps only 8 changes, and the session may make only 5 requests per second, in
    /// bursts of 5. Both limits can make a member refuse a watch, and must not keep the holder from
    /// learning of a removal.
    fn new() -> Self {
        let testbed = Testbed::configured(|config| {
            config.limits(Limits { history_count_max: 8, ..Limits::default() }).session_rate(5, 5)
        });
        let mut out = RemoteClient::of(testbed);
        let session = out.session(12);
        let [removed, kept] = ["/removed", "/kept"].map(|at| {
            let mut acquire = session.lock(&path(at));
            out.until("the lock", |_| acquire.try_take()).unwrap()
        });
        Self { out, session, removed, kept }
    }

    /// Deletes the claim of the first lock, through a member's own client.
    fn remove(&mut self) {
        let operator = self.out.testbed.client(1);
        self.out.wait(operator.delete(&self.removed.fence().path, None)).unwrap();
    }

    /// Asserts that the removed lock is lost before its deadline moves, and that the other one is
    /// held throughout and renewed.
    fn assert_only_the_removed_lock_ends(&mut self, promised: State) {
        let kept_before = self.kept.state();
        self.out.until("the loss and a renewal", |_| {
            let state = self.removed.state();
            assert!(state == promised || state == State::Lost, "{promised:?} became {state:?}");
            assert!(held(self.kept.state()));
            (state == State::Lost && self.kept.state() != kept_before).then_some(())
        });
    }
}

fn is_of_a_watch(message: &ServerMessage) -> bool {
    use ServerPayload::{Armed, Events, FirstEvents, Progress, WatchEnded};
    matches!(
        message.what,
        Armed { .. } | Events { .. } | FirstEvents { .. } | Progress(_) | WatchEnded(_)
    )
}

fn is_a_reply(message: &ServerMessage) -> bool {
    matches!(message.what, ServerPayload::Reply { .. })
}

#[test]
fn a_confirmation_does_not_extend_a_removed_claim_although_no_message_of_a_watch_arrives() {
    let mut holder = Holder::new();
    holder.out.loses = is_of_a_watch;
    let promised = holder.removed.state();
    holder.remove();
    holder.assert_only_the_removed_lock_ends(promised);
}

#[test]
fn a_member_that_applies_a_removal_and_a_renewal_together_reports_the_removal_first() {
    let Holder { mut out, session, removed, kept } = Holder::new();
    let leader = out.testbed.leader();
    // The client moves to a follower, which can be paused while the others go on.
    let member = leader % 3 + 1;
    out.members = vec![member];
    out.disconnect();
    out.run(SECOND);
    // The leader commits keep-alives in periodic batches. Just after one batch, the next keep-alive
    // therefore waits for most of an interval, which leaves time for the removal.
    let before = kept.state();
    out.until("a renewal", |_| (kept.state() != before).then_some(()));
    // The link replaces the epoch with that of its current attachment.
    let keep_alive = Request::KeepAlive { session: session.id(), epoch: 0, acked: 0 };
    out.host.link.submit(keep_alive).unwrap();
    out.told.clear();
    out.run(Duration::from_millis(50));

    // The client's member misses the removal and the renewal, and then gets both at once.
    let paused = out.testbed.hosts[member as usize - 1].take();
    out.testbed.wait(out.testbed.client(leader).delete(&removed.fence().path, None)).unwrap();
    // This is longer than the 500 ms between two batches of keep-alives.
    out.testbed.run(Duration::from_millis(600));
    out.testbed.hosts[member as usize - 1] = paused;
    out.run(Duration::from_millis(100));
    let mut told: Vec<_> = out.told.iter().map(|message| message.what.clone()).collect();
    told.retain(|what| matches!(what, ServerPayload::ClaimRemoved | ServerPayload::Renewed));
    assert_eq!(told, [ServerPayload::ClaimRemoved, ServerPayload::Renewed]);
}

#[test]
fn a_new_attachment_does_not_extend_a_claim_whose_removal_has_left_the_history() {
    let mut holder = Holder::new();
    holder.out.go_offline();
    let promised = holder.removed.state();
    holder.remove();
    let writer = holder.out.testbed.client(1);
    // These are more changes than the history keeps.
    for _ in 0..20 {
        holder.out.wait(writer.set(&path("/"), "", None)).unwrap();
    }
    // The response to a read could wait behind any amount of data, so the holder must learn of
    // the removal without one.
    holder.out.loses = is_a_reply;
    holder.out.go_online();
    holder.assert_only_the_removed_lock_ends(promised);
}

#[test]
fn a_holder_that_may_not_read_its_claim_learns_of_its_removal() {
    let mut holder = Holder::new();
    let only_admin =
        Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
    let operator = holder.out.testbed.client(1);
    holder.out.wait(operator.set_acl(&holder.removed.fence().path, only_admin, None)).unwrap();
    let promised = holder.removed.state();
    holder.remove();
    holder.assert_only_the_removed_lock_ends(promised);
}

/// The response that reports a new claim can arrive long after its eviction, and after renewals.
#[test]
fn a_claim_that_was_removed_or_replaced_before_its_holder_heard_of_it_is_never_granted() {
    for is_replaced in [false, true] {
        let Holder { mut out, session, .. } = Holder::new();
        out.run(2 * SECOND);
        let at = path("/partition");
        let created = out.wait(session.create(&at, "", CreateMode::Ephemeral)).unwrap();
        out.wait(out.client.delete(&at, None)).unwrap();
        if is_replaced {
            out.wait(session.create(&at, "", CreateMode::Ephemeral)).unwrap();
        }
        // The contender takes over the znode, as if the response to its creation had only now
        // arrived.
        let znode = OwnZnode { path: at, token: created.zxid };
        let mut acquire = session.contend(Start::Adopt(znode));
        assert_eq!(out.until("a result", |_| acquire.try_take()).err(), Some(Error::PlaceLost));
    }
}

#[test]
fn a_member_forgets_the_claims_that_are_released_or_whose_client_or_session_is_gone() {
    let Holder { mut out, session, removed, kept } = Holder::new();
    // The status counts each tracked claim as a watch.
    let tracked = |out: &mut RemoteClient| -> usize {
        out.run(SECOND);
        out.testbed.hosts.iter().flatten().map(|host| host.node().status().watches).sum()
    };
    assert_eq!(tracked(&mut out), 2);
    out.wait(removed.release()).unwrap();
    assert_eq!(tracked(&mut out), 1);
    out.go_offline();
    assert_eq!(tracked(&mut out), 0);
    out.go_online();
    assert_eq!(tracked(&mut out), 1);
    assert!(held(kept.state()));
    // Attaching the session through another client takes it away from the remote one.
    let key = session.key();
    let _moved = out.wait(out.testbed.client(3).attach(key)).unwrap();
    assert_eq!(tracked(&mut out), 0);
    assert_eq!(kept.state(), State::Lost);
}

#[test]
fn a_member_tracks_only_the_znodes_of_the_session_and_each_of_them_once() {
    let Holder { mut out, session, kept, removed: _removed } = Holder::new();
    let other = out.session(12);
    let mut status_for = |session: &Session| {
        let claim = Claim { session: session.id(), path: kept.fence().path, as_of: kept.token() };
        let (id, _) = out.host.link.track_claim(claim).unwrap();
        out.until("the check", |out| {
            let answer = out.told.iter().find(|message| message.number == id.0)?;
            Some(answer.what.clone())
        })
    };
    assert_eq!(status_for(&other), ServerPayload::ClaimChecked(ClaimStatus::Removed));
    assert!(held(kept.state()));
    // A second request for the same znode replaces the guard's own.
    assert_eq!(status_for(&session), ServerPayload::ClaimChecked(ClaimStatus::Present));
    out.run(SECOND);
    assert_eq!(kept.state(), State::Lost, "its holder would not hear of a removal");
}
