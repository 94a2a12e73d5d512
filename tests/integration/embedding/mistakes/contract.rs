//! Violations of the contract of a bare node: draining, tokens, credit and leadership.
//!
//! Each write to disk comes with a *token*, which the loop returns once the write is durable; some
//! writes *block* the node until then. `WriteOut` is the error of a blocked node.

use quorate::{
    Now, Path,
    node::{Misuse, Node, Output, Request, StepError, Token},
    status::{Ended, Mistake},
    tree::{Filter, Identities, Watch},
};

use super::{
    TICK, id,
    nodes::{Nodes, put},
};

fn write(path: &str) -> Request {
    Request::Txn { identities: Identities::none(), txn: put(path) }
}

fn leader(nodes: &Nodes) -> usize {
    nodes.members.iter().position(|member| member.node.is_leader()).unwrap()
}

/// Returns the token of a new node's first write, which blocks it.
fn first_token(node: &mut Node) -> Token {
    std::iter::from_fn(|| node.ready()).find_map(|ready| ready.write).unwrap().1
}

/// Mistake: ticks before it drains
#[test]
fn a_loop_whose_every_tick_follows_an_input_keeps_its_time() {
    let mut nodes = Nodes::ready(1);
    let session = nodes.open_session(0, 40 * TICK).session;
    for _ in 0..60 {
        nodes.now += TICK;
        let now = Now { mono: nodes.now, wall_ms: 0 };
        nodes.node(0).submit(write("/a")).unwrap();
        nodes.node(0).tick(now).unwrap();
        nodes.drain(0);
    }
    let has_expired = |output: &Output| match output {
        Output::Detached { session: ended, .. } => *ended == session,
        _ => false,
    };
    assert!(nodes.members[0].outputs.iter().any(has_expired));
    assert_eq!(nodes.node(0).status().mistakes, []);
}

/// Mistake: feeds a blocked node
#[test]
fn a_blocked_node_refuses_input() {
    let mut nodes = Nodes::new(3);
    let node = nodes.node(0);
    let _token = first_token(node);
    assert_eq!(node.step(id(1), "any".into()), Err(StepError::Misuse(Misuse::WriteOut)));
    assert_eq!(node.submit(write("/a")), Err(Misuse::WriteOut.into()));
}

/// Mistake: confirms another node's write
#[test]
fn the_token_of_another_node_is_refused() {
    let mut nodes = Nodes::new(3);
    // Both nodes wait for their first write, so only the origin of the token is wrong.
    let _own = first_token(nodes.node(0));
    let other = first_token(nodes.node(1));
    assert_eq!(nodes.node(0).confirm(other), Err(Misuse::ForeignToken));
}

/// Mistake: drops a token
#[test]
fn a_dropped_token_stops_the_node() {
    let mut nodes = Nodes::new(3);
    drop(first_token(nodes.node(0)));
    nodes.drain(0);
    assert_eq!(nodes.node(0).ended(), Some(&Ended::TokenDropped));
}

/// Mistake: confirms a write that is not durable
#[test]
fn a_node_that_has_lost_a_confirmed_write_is_stopped() {
    let mut nodes = Nodes::ready(3);
    let leader = leader(&nodes);
    let follower = (leader + 1) % 3;
    nodes.members[follower].skips_writes = true;
    nodes.ask(leader, write("/a"));
    // The follower confirms the write without storing it, and so has lost it after the restart.
    nodes.run(5);
    nodes.restart(follower);
    nodes.run_until(|nodes| nodes.members[follower].node.ended().is_some());
    let ended = nodes.node(follower).ended().unwrap().to_string();
    assert!(ended.contains("durable entries were lost"), "{ended}");
}

/// Mistake: gives a watch no credit
#[test]
fn a_watch_without_credit_is_reported() {
    let mut nodes = Nodes::ready(1);
    // The credit covers the first event only.
    let watch = nodes.node(0).watch(Watch::of(Filter::Subtree(Path::root()), 1)).unwrap().id;
    nodes.ask(0, write("/a"));
    nodes.ask(0, write("/b"));
    assert_eq!(nodes.node(0).status().mistakes, [Mistake::NoCredit(watch)]);
}

/// Mistake: takes `is_leader` for a lease
#[test]
fn a_paused_leader_still_claims_to_lead_beside_its_successor() {
    let mut nodes = Nodes::ready(3);
    let paused = leader(&nodes);
    nodes.members[paused].is_paused = true;
    nodes.run_until(|nodes| {
        nodes.members.iter().filter(|member| member.node.is_leader()).count() == 2
    });
}
