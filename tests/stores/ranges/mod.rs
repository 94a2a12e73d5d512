//! Writes the results of every operation, list option and guard that the rules of 0.4 add, below
//! `/ranges`.
//!
//! This module may only use the API of release 0.4.0, because `write_0_4.rs` compiles it in a
//! checkout of that release.

use std::time::Duration;

use quorate::{Check, Guard, List, Op, Txn, client::Client, tree::ChildRange};

use crate::common::{Cluster, Result, path};

/// Makes the writes of one round, below `/ranges/ROUND`. `tests/integration/storage/ranges.rs`
/// checks the znodes that remain.
pub(crate) fn use_operations(cluster: &mut Cluster, client: &Client, round: u32) -> Result<()> {
    let root = path(&format!("/ranges/{round}"));
    let child = |name: &str| path(&format!("{root}/{name}"));
    let absent_or =
        |name, check| Guard { path: child(name), check: Check::AbsentOr(Box::new(check)) };
    let range = || ChildRange::of(root.clone());
    let list = || List::of(root.clone());
    let put_leased =
        |name, lease| Op::PutLeased { path: child(name), data: "leased".into(), lease };

    let session = cluster.wait(client.open_session(TTL))?;
    let lease = cluster.wait(session.grant_lease(TTL))?;
    let names = ["a", "b", "c/child", "d/child", "e1", "e2", "f", "moved"];
    let puts = names.map(|name| Op::Put { path: child(name), data: "put".into() });
    cluster.wait(session.txn(Txn::all(puts)))?;

    // A transaction has at most 128 guards. Only the last one fails, because `a` exists with
    // another version than 7, so the second branch runs and deletes `f`.
    let holding = vec![absent_or("absent", Check::Version(7)); 127];
    let guarded = holding.into_iter().fold(Txn::new(Op::DeleteRange(range())), Txn::guard);
    let guarded = guarded.guard(absent_or("a", Check::Version(7)));
    cluster.wait(session.txn(guarded.or_else([Op::DeleteRange(range().start("f").end("g"))])))?;

    // No later write of the session acknowledges the response to this transaction, so snapshots
    // keep it, with the result of each operation. The repeated put gives one result for a new
    // znode, and one for an existing one.
    let operations = [
        Op::Check(absent_or("a", Check::Version(0))),
        Op::GetIfPresent { path: child("a") },
        Op::GetIfPresent { path: child("absent") },
        put_leased("parent/created", Some(session.id().lease())),
        put_leased("parent/created", Some(session.id().lease())),
        put_leased("moved", Some(lease.id())),
        put_leased("released", Some(lease.id())),
        put_leased("released", None),
        Op::DeleteRange(range().start("b").end("d")),
        Op::DeleteRange(range().prefix("e").limit(1)),
        Op::DeleteRange(ChildRange::of(child("absent"))),
        Op::List(list().start("d").end("moved").with_count()),
        Op::List(list().recursive()),
    ];
    cluster.wait(session.txn(Txn::all(operations)))?;
    // The session and the lease stay in the stores.
    std::mem::forget((session, lease));
    Ok(())
}

const TTL: Duration = Duration::from_secs(3600);
