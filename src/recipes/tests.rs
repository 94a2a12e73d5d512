//! Tests of the recipes against a small model of the namespace, under random schedules.
//!
//! The model's `Client` carries out the actions of a recipe against a `Model`, and queues the
//! recipe's inputs.

mod model;
mod observer;

use std::time::Duration;

use bytes::Bytes;
use testkit::{length, random::XorShift};

use self::model::{Client, Faults, Model, random_id};
use super::{Action, Election, Input, Layout, Leadership, Lock, Observer, State};
use crate::{
    id::Zxid,
    op::{Check, Op, OpError, Outcome, Stat},
    path::Path,
};

/// The end of a lease that never runs out. `Input::Renewed` confirms a lease until a given time.
const FOREVER: Duration = Duration::from_secs(1 << 40);

/// Returns the lock's token if it is held.
fn holder(lock: &Lock) -> Option<Zxid> {
    match lock.state(Duration::ZERO) {
        State::Held { token, .. } => Some(token),
        _ => None,
    }
}

/// Returns the token of the first contender in the tree.
fn first(model: &Model) -> Option<Zxid> {
    let contenders = model.nodes.iter();
    contenders
        .filter_map(|(path, node)| {
            let number = super::layout::sequence(&path[path.rfind('/')? + 1..])?;
            Some((number, node.stat.czxid))
        })
        .min()
        .map(|(_, czxid)| czxid)
}

/// Checks that tokens increase, and that a holder whose znode exists is first in the queue. No two
/// tokens that a guard accepts are then held at once. `at` is the client that has just taken a
/// step, and `tokens` has those of all holders so far.
fn check_holders(
    model: &Model,
    clients: &[(Client, Lock)],
    at: usize,
    tokens: &mut Vec<Zxid>,
    seed: u64,
) {
    // A holder whose znode is gone may not know that yet. Its deadline would tell it, but time does
    // not pass here.
    let alive = |token: &Zxid| model.nodes.values().any(|it| it.stat.czxid == *token);
    if let Some(token) = holder(&clients[at].1).filter(alive) {
        if tokens.last() != Some(&token) {
            assert!(
                tokens.last().is_none_or(|last| *last < token),
                "seed {seed}: tokens grow: {tokens:?}, then {token}"
            );
            tokens.push(token);
        }
    }
    for token in clients.iter().filter_map(|(_, lock)| holder(lock)) {
        assert!(!alive(&token) || first(model) == Some(token), "seed {seed}");
    }
}

/// Lets five contenders take random steps on one lock. Returns how often the lock was acquired.
fn run_locks(seed: u64, faults: Faults) -> usize {
    // The product spreads small seeds over all bits, and the generator's state must not be 0.
    let mut rng = XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut model = Model::new();
    let path: Path = "/a/locks/x".parse().expect("valid");
    let mut clients: Vec<(Client, Lock)> = (1..=5)
        .map(|session| {
            let layout = [Layout::Curator, Layout::Kazoo][session as usize % 2];
            let mut lock = Lock::new(layout, path.clone());
            lock.handle(Input::Renewed(FOREVER));
            (Client::new(session), lock)
        })
        .collect();
    let mut tokens = Vec::new();
    for step in 0..4_000 {
        // In the last quarter, nothing fails and no contender joins, so that the queue drains.
        let calm = step > 3_000;
        let faults = if calm { Faults::Off } else { faults };
        let at = rng.below(5) as usize;
        let (client, lock) = &mut clients[at];
        // 0, 10 and 11 answer a request, and 1 and 12 deliver events. Every number without an arm
        // of its own lets the lock handle an input. A calm step draws only 0 to 3.
        match rng.below(if calm { 4 } else { 14 }) {
            0 | 10 | 11 => client.answer(&mut model, &mut rng, faults),
            1 | 12 => client.watch(&model, &mut rng, faults),
            3 => lock.release(),
            4 => lock.acquire(random_id(&mut rng), "me".into()),
            6 if faults == Faults::On && client.over.is_none() && rng.below(10) == 0 => {
                // The session expires. Its znodes are deleted first, and the client learns of it
                // later.
                model.expire(client.session);
                client.out = None;
                client.inputs.clear();
                let session = client.session;
                client.over = Some(OpError::SessionEnded { session });
                client.inputs.push_back(Input::SessionOver { moved: false });
            }
            7 if faults == Faults::On && client.over.is_none() && rng.below(10) == 0 => {
                // The session moves elsewhere, and keeps its znodes.
                client.out = None;
                client.inputs.clear();
                let (session, epoch) = (client.session, 2);
                client.over = Some(OpError::Moved { session, epoch });
                client.inputs.push_back(Input::SessionOver { moved: true });
            }
            8 if faults == Faults::On && rng.below(10) == 0 => {
                // Another client deletes the holder's znode.
                if let Some(fence) = lock.fence() {
                    let delete = Op::Delete { path: fence.path, version: None };
                    let _ = model.apply(client.session, &delete.into());
                }
            }
            _ => {
                if let Some(input) = client.inputs.pop_front() {
                    if matches!(input, Input::SessionOver { .. }) {
                        // The client attaches a session again. Its member has then applied all
                        // earlier writes, so later responses include them.
                        (client.out, client.over) = (None, None);
                        client.events_seen = model.events.len();
                        client.inputs.clear();
                    }
                    lock.handle(input);
                }
            }
        }
        lock.handle(Input::Renewed(FOREVER));
        while let Some(action) = lock.action() {
            client.take(action);
        }
        check_holders(&model, &clients, at, &mut tokens, seed);
    }
    settle(&mut model, &mut clients, &mut rng, seed);
    tokens.len()
}

/// Runs without faults until every contender has acquired and released the lock.
fn settle(model: &mut Model, clients: &mut [(Client, Lock)], rng: &mut XorShift, seed: u64) {
    // Each round lets the queue come to rest, and then releases the holder and the lost contenders.
    // Both bounds are generous.
    for _ in 0..2 * clients.len() + 1 {
        for _ in 0..200 {
            for (client, lock) in clients.iter_mut() {
                client.answer(model, rng, Faults::Off);
                client.watch(model, rng, Faults::Off);
                while let Some(input) = client.inputs.pop_front() {
                    lock.handle(input);
                }
                lock.handle(Input::Renewed(FOREVER));
                while let Some(action) = lock.action() {
                    client.take(action);
                }
            }
        }
        let waiting = |(_, lock): &(Client, Lock)| {
            matches!(lock.state(Duration::ZERO), State::Waiting { .. })
        };
        let holders = clients.iter().filter(|it| holder(&it.1).is_some()).count();
        // A session that moved has left its znode behind. Its client deletes it when it gives up.
        let lost = |(_, lock): &(Client, Lock)| lock.state(Duration::ZERO) == State::Lost;
        // Without such a client, a waiter implies that there is a holder.
        let anybody = clients.iter().any(waiting) && !clients.iter().any(lost);
        assert!(
            holders == 1 || !anybody,
            "seed {seed}: {holders} hold, others wait: {:?}",
            clients.iter().map(|it| &it.1).collect::<Vec<_>>()
        );
        for (_, lock) in clients.iter_mut() {
            if holder(lock).is_some() || matches!(lock.state(Duration::ZERO), State::Lost) {
                lock.release();
            }
        }
    }
    for (_, lock) in clients.iter_mut() {
        assert_eq!(lock.state(Duration::ZERO), State::Idle, "seed {seed}");
    }
    let path = "/a/locks/x".parse().expect("valid");
    let left = model.children(model.zxid, &path).unwrap_or_default();
    // Each client has deleted its znode, even if the outcome of the create was unknown.
    assert_eq!(left, Vec::<String>::new(), "seed {seed}");
}

#[test]
fn one_holder_per_token_tokens_increase_and_every_contender_finishes() {
    let seeds = length::pick(30, 300);
    let mut held = 0;
    for seed in 1..=seeds {
        held += run_locks(seed, Faults::On);
        held += run_locks(seed, Faults::Off);
    }
    // At least about seven acquisitions for each seed.
    assert!(held as u64 > 2_000 * seeds / 300, "the schedules do something: {held}");
}

/// Drives one lock until it has nothing more to do. Returns the number of events that it received.
/// The 50 rounds are enough for the longest listing, in pages of one name or more.
fn quiesce(model: &mut Model, client: &mut Client, lock: &mut Lock) -> usize {
    let mut rng = XorShift(7);
    let mut events = 0;
    for _ in 0..50 {
        client.events_seen = model.events.len();
        while let Some(action) = lock.action() {
            client.take(action);
        }
        client.answer(model, &mut rng, Faults::Off);
        client.watch(model, &mut rng, Faults::Off);
        while let Some(input) = client.inputs.pop_front() {
            events += usize::from(matches!(input, Input::Event(_)));
            lock.handle(input);
        }
    }
    events
}

#[test]
fn a_release_wakes_one_waiter_only() {
    let mut model = Model::new();
    let path: Path = "/locks".parse().expect("valid");
    let mut rng = XorShift(1);
    let mut clients: Vec<(Client, Lock)> = Vec::new();
    for session in 1..=20 {
        let mut client = Client::new(session);
        let mut lock = Lock::new(Layout::Curator, path.clone());
        lock.handle(Input::Renewed(FOREVER));
        lock.acquire(random_id(&mut rng), Bytes::new());
        quiesce(&mut model, &mut client, &mut lock);
        clients.push((client, lock));
    }
    assert_eq!(clients[19].1.state(Duration::ZERO), State::Waiting { ahead: Some(19) });
    for round in 0..19 {
        assert!(holder(&clients[round].1).is_some(), "in the order of arrival");
        let (client, lock) = &mut clients[round];
        lock.release();
        quiesce(&mut model, client, lock);
        let rest = clients[round + 1..].iter_mut();
        let woken: Vec<usize> = rest.map(|(c, l)| quiesce(&mut model, c, l)).collect();
        assert_eq!(woken.iter().sum::<usize>(), 1, "round {round}: {woken:?}");
        assert_eq!(woken[0], 1, "the next in the queue");
    }
}

#[test]
fn past_until_it_is_suspended_and_held_again_with_the_same_token_when_renewed() {
    let (mut model, mut client) = (Model::new(), Client::new(1));
    let mut lock = Lock::new(Layout::Curator, "/l".parse().expect("valid"));
    lock.acquire([1; 16], Bytes::new());
    quiesce(&mut model, &mut client, &mut lock);
    let second = Duration::from_secs(1);
    assert!(matches!(lock.state(second), State::Suspended { .. }));
    lock.handle(Input::Renewed(2 * second));
    let held = lock.state(second);
    assert!(matches!(held, State::Held { until, .. } if until == 2 * second));
    assert!(matches!(lock.state(2 * second), State::Suspended { .. }));
    // A late response to an older renewal does not shorten the deadline.
    lock.handle(Input::Renewed(second));
    assert_eq!(lock.state(second), held);
    lock.handle(Input::SessionOver { moved: false });
    assert_eq!(lock.state(second), State::Lost);
    lock.handle(Input::Renewed(9 * second));
    assert_eq!(lock.state(second), State::Lost, "for good");
    assert_eq!(lock.fence(), None);
}

#[test]
fn after_a_loss_the_old_znode_is_deleted_before_contending_again() {
    let (mut model, mut client) = (Model::new(), Client::new(1));
    let mut lock = Lock::new(Layout::Curator, "/l".parse().expect("valid"));
    lock.handle(Input::Renewed(FOREVER));
    lock.acquire([1; 16], Bytes::new());
    quiesce(&mut model, &mut client, &mut lock);
    let token = holder(&lock).expect("alone");
    lock.handle(Input::SessionOver { moved: true });
    assert_eq!(lock.state(Duration::ZERO), State::Lost);
    lock.handle(Input::Renewed(FOREVER));
    lock.acquire([2; 16], Bytes::new());
    // A request in flight is lost when the session moves.
    client.out = None;
    // Skip the cancellation of the old watch, if there is one.
    let action = lock.action().map(|action| match action {
        Action::Unwatch(_) => lock.action(),
        action => Some(action),
    });
    let Some(Some(Action::Submit(txn))) = action else {
        panic!("{action:?}");
    };
    assert!(matches!(txn.ops().next().unwrap(), Op::Delete { .. }));
    assert_eq!(txn.guards()[0].check, Check::Czxid(token));
    client.take(Action::Submit(txn));
    quiesce(&mut model, &mut client, &mut lock);
    assert!(holder(&lock).expect("contended anew") > token);
}

#[test]
fn observers_see_each_leader_in_order_and_never_an_older_proposal() {
    let seeds = length::pick(30, 200);
    for seed in 1..=seeds {
        let mut rng = XorShift(seed * 77 + 1);
        let mut model = Model::new();
        let path: Path = "/app/leader".parse().expect("valid");
        let mut candidates: Vec<(Client, Election)> = (1..=3)
            .map(|session| {
                let mut election = Election::new(Layout::Curator, path.clone());
                election.handle(Input::Renewed(FOREVER));
                (Client::new(session), election)
            })
            .collect();
        // `eye` is the observer's client.
        let (mut eye, mut observer) = (Client::new(9), Observer::new(path));
        // `told` has each leader that the observer has reported, with its *proposal*, the data of
        // its znode. `proclaim` replaces that data.
        let mut told: Vec<Leadership> = Vec::new();
        for step in 0..3_000 {
            let (client, election) = &mut candidates[rng.below(3) as usize];
            // In the last third, the candidates only answer requests, so that the election settles.
            match rng.below(if step > 2_000 { 1 } else { 12 }) {
                1 => election.resign(),
                2 | 3 => election.campaign(random_id(&mut rng), "first".into()),
                4 => {
                    if let Some(txn) = election.proclaim(format!("{step}").into()) {
                        let set = model.apply(client.session, &txn);
                        assert!(matches!(set, Ok(_) | Err(OpError::GuardFailed { .. })));
                    }
                }
                _ => {
                    client.answer(&mut model, &mut rng, Faults::Off);
                    client.watch(&model, &mut rng, Faults::Off);
                    while let Some(input) = client.inputs.pop_front() {
                        election.handle(input);
                    }
                }
            }
            while let Some(action) = election.action() {
                client.take(action);
            }
            while let Some(action) = observer.action() {
                eye.take(action);
            }
            eye.answer(&mut model, &mut rng, Faults::On);
            let faults = if step <= 2_000 { Faults::On } else { Faults::Off };
            eye.watch(&model, &mut rng, faults);
            while let Some(input) = eye.inputs.pop_front() {
                told.extend(observer.handle(input));
            }
        }
        let order: Vec<_> = told.iter().map(|it| (it.token, it.zxid)).collect();
        assert!(order.is_sorted(), "seed {seed}: {order:?}");
        let leads = candidates.iter().find_map(|it| it.1.fence());
        let seen = observer.leadership();
        assert_eq!(seen.map(|it| &it.path), leads.as_ref().map(|it| &it.path));
        if let Some(seen) = seen {
            assert_eq!(seen.proposal, model.nodes[seen.path.as_str()].data);
            assert_eq!(told.last(), Some(seen), "seed {seed}");
        }
    }
}

#[test]
fn a_predecessor_deleted_between_two_pages_is_not_missed() {
    let mut lock = Lock::new(Layout::Kazoo, "/l".parse().expect("valid"));
    lock.handle(Input::Renewed(FOREVER));
    lock.acquire([1; 16], Bytes::new());
    let Some(Action::Submit(txn)) = lock.action() else {
        panic!("it takes its place first");
    };
    let Op::Create { path, .. } = txn.ops().last().unwrap() else {
        panic!("{txn:?}");
    };
    // The test plays the server. The contender gets number 7, and its predecessor has number 6.
    let own: Path = format!("{path}0000000007").parse().expect("valid");
    let czxid = Zxid::new(10);
    let stat = Stat { czxid, ..Stat::default() };
    let name = own.name().to_owned();
    let result = Ok(Outcome::Created { path: own, stat });
    lock.handle(Input::Replied { zxid: czxid, result });
    assert!(matches!(lock.action(), Some(Action::Watch { from, .. }) if from == czxid));
    assert!(matches!(lock.action(), Some(Action::List { after: None, .. })));
    let before = "0__lock__0000000006".to_owned();
    let zxid = Zxid::new(10);
    let result = Ok((vec![before.clone()], true));
    lock.handle(Input::Listed { zxid, result });
    assert!(matches!(lock.action(), Some(Action::List { after: Some(at), .. }) if at == before));
    // The predecessor is deleted at zxid 11, and the second page is read at 12.
    let (zxid, result) = (Zxid::new(12), Ok((vec![name], false)));
    lock.handle(Input::Listed { zxid, result });
    // The watch must start before the deletion, or the contender would wait forever.
    let watch = lock.action();
    assert!(matches!(watch, Some(Action::Watch { from, .. }) if from < Zxid::new(11)));
}

/// A holder downgrades by replacing its writer's znode with a reader's that has the same number. A
/// listing in pages can miss both, so the writer must list again before it takes the lock.
#[test]
fn a_downgrade_between_two_pages_does_not_let_a_writer_in() {
    use super::{contender::Contender, layout::ContenderRole};
    let mut writer = Contender::new(Layout::Curator, Path::new("/rw").unwrap());
    let prefix = Layout::Curator.prefix(ContenderRole::Writer, [0x77; 16]);
    let own = format!("{prefix}0000000002");
    writer.contend(prefix, Bytes::new());
    assert!(matches!(writer.action(), Some(Action::Submit(_))));
    let created =
        Outcome::Created { path: format!("/rw/{own}").parse().unwrap(), stat: Stat::default() };
    writer.handle(Input::Replied { zxid: Zxid::ZERO, result: Ok(created) });
    // The holder's znode would be on the second page. Its replacement belongs on the first.
    let reader = "_c_0-__READ__0000000001".to_owned();
    let pages = [(vec![own.clone()], true), (vec![], false), (vec![reader, own], false)];
    for page in pages {
        assert!(std::iter::from_fn(|| writer.action()).any(|it| matches!(it, Action::List { .. })));
        writer.handle(Input::Listed { zxid: Zxid::ZERO, result: Ok(page) });
    }
    assert_eq!(writer.state(Duration::ZERO), State::Waiting { ahead: Some(1) });
}
