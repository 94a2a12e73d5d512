//! Tests of the recipes against a small model of the namespace, under random schedules.
//!
//! The model's `Client` carries out the actions of a recipe against a `Model`, and queues the
//! recipe's inputs.

mod model;

use bytes::Bytes;
use testkit::{length, random::XorShift};

use self::model::{Client, Faults, Model, random_id};
use super::{
    Action, Input, Layout,
    contender::{Contender, Phase},
    layout::ContenderRole,
};
use crate::base::{
    id::Zxid,
    op::{Op, OpError, Outcome, Stat},
    path::Path,
};

fn join(layout: Layout, path: &str, id: [u8; 16]) -> Contender {
    Contender::joining(layout, ContenderRole::Lock, path.parse().unwrap(), id, Bytes::new())
}

/// Returns the lock's token if it is held.
fn holder(lock: &Contender) -> Option<Zxid> {
    lock.held().map(|own| own.token)
}

/// Returns whether a contender has left the queue, and has nothing more to do.
fn has_left(client: &Client, lock: &Contender) -> bool {
    matches!(lock.phase(), Phase::Idle | Phase::Lost) && !lock.has_znode() && client.out.is_none()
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
    clients: &[(Client, Contender)],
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
    let layout =
        |client: &Client| [Layout::Curator, Layout::Kazoo][client.session.as_u64() as usize % 2];
    let mut clients: Vec<(Client, Contender)> = (1..=5)
        .map(Client::new)
        .map(|client| {
            let lock = join(layout(&client), "/a/locks/x", random_id(&mut rng));
            (client, lock)
        })
        .collect();
    let mut last_session = 5;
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
            3 => lock.leave(),
            4 if has_left(client, lock) || client.over.is_some() => {
                if client.over.is_some() {
                    last_session += 1;
                    *client = Client::new(last_session);
                }
                // The client's member has applied its earlier writes.
                client.events_seen = model.events.len();
                client.inputs.clear();
                *lock = join(layout(client), "/a/locks/x", random_id(&mut rng));
            }
            6 if faults == Faults::On && client.over.is_none() && rng.below(10) == 0 => {
                // The session expires. Its znodes are deleted first, and the client learns of it
                // later.
                model.expire(client.session);
                client.over = Some(OpError::SessionEnded { session: client.session });
            }
            8 if faults == Faults::On && rng.below(10) == 0 => {
                // Another client deletes the holder's znode.
                if let Some(own) = lock.held() {
                    let delete = Op::Delete { path: own.path.clone(), version: None };
                    let _ = model.apply(client.session, &delete.into());
                }
            }
            _ => {
                if let Some(input) = client.inputs.pop_front() {
                    lock.handle(input);
                }
            }
        }
        while let Some(action) = lock.action() {
            client.take(action);
        }
        check_holders(&model, &clients, at, &mut tokens, seed);
    }
    settle(&mut model, &mut clients, &mut rng, seed);
    tokens.len()
}

/// Runs without faults until every contender has acquired and released the lock.
fn settle(model: &mut Model, clients: &mut [(Client, Contender)], rng: &mut XorShift, seed: u64) {
    // Each round lets the queue come to rest, and then releases the holder. Both bounds are
    // generous.
    for _ in 0..2 * clients.len() + 1 {
        for _ in 0..200 {
            for (client, lock) in clients.iter_mut() {
                client.answer(model, rng, Faults::Off);
                client.watch(model, rng, Faults::Off);
                while let Some(input) = client.inputs.pop_front() {
                    lock.handle(input);
                }
                while let Some(action) = lock.action() {
                    client.take(action);
                }
            }
        }
        let holders = clients.iter().filter(|it| holder(&it.1).is_some()).count();
        assert!(
            holders == 1 || !clients.iter().any(|(_, lock)| lock.contends()),
            "seed {seed}: {holders} hold, others wait: {:?}",
            clients.iter().map(|it| &it.1).collect::<Vec<_>>()
        );
        for (_, lock) in clients.iter_mut().filter(|(_, lock)| holder(lock).is_some()) {
            lock.leave();
        }
    }
    for (client, lock) in clients.iter() {
        assert!(has_left(client, lock), "seed {seed}: {lock:?}");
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
fn quiesce(model: &mut Model, client: &mut Client, lock: &mut Contender) -> usize {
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
    let mut rng = XorShift(1);
    let mut clients: Vec<(Client, Contender)> = Vec::new();
    for session in 1..=20 {
        let mut client = Client::new(session);
        let mut lock = join(Layout::Curator, "/locks", random_id(&mut rng));
        quiesce(&mut model, &mut client, &mut lock);
        clients.push((client, lock));
    }
    assert_eq!(*clients[19].1.phase(), Phase::Waiting { ahead: 19 });
    for round in 0..19 {
        assert!(holder(&clients[round].1).is_some(), "in the order of arrival");
        let (client, lock) = &mut clients[round];
        lock.leave();
        quiesce(&mut model, client, lock);
        let rest = clients[round + 1..].iter_mut();
        let woken: Vec<usize> = rest.map(|(c, l)| quiesce(&mut model, c, l)).collect();
        assert_eq!(woken.iter().sum::<usize>(), 1, "round {round}: {woken:?}");
        assert_eq!(woken[0], 1, "the next in the queue");
    }
}

#[test]
fn a_predecessor_deleted_between_two_pages_is_not_missed() {
    let mut lock = join(Layout::Kazoo, "/l", [1; 16]);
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
    let (path, role) = (Path::new("/rw").unwrap(), ContenderRole::Writer);
    let mut writer = Contender::joining(Layout::Curator, role, path, [0x77; 16], Bytes::new());
    let prefix = Layout::Curator.prefix(ContenderRole::Writer, [0x77; 16]);
    let own = format!("{prefix}0000000002");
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
    assert_eq!(*writer.phase(), Phase::Waiting { ahead: 1 });
}
