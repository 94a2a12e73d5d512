//! Adds two stores to `tests/stores/0.4/rules`:
//!
//! - `list-skips`: a transaction has a list whose filter skips 64 znodes, and puts `/listed`. The
//!   rules of 0.5 would count those as 4 against a `subtree_nodes_max` of 2, and refuse it.
//! - `zookeeper-number`: `/zookeeper` takes the root's first sequence number, so the sequential
//!   znode `/n-` gets 1. Under the rules of 0.5, it would get 0.
//!
//! Copy this file and its module to `examples` in a checkout of release 0.4.0, and run
//! `cargo run --example write_rules_0_4 -- DIRECTORY` there.

mod single;

use quorate::{Children, CreateMode, Limits, List, Op, Path, Txn, client::Client};

use crate::single::{Result, Single, path};

fn main() -> Result<()> {
    let dir = single::output("0.4")?.join("rules");
    let mut limits = Limits::default();
    limits.subtree_nodes_max = 2;
    single::write(&dir.join("list-skips"), limits, skip_znodes)?;
    single::write(&dir.join("zookeeper-number"), Limits::default(), take_numbers)
}

fn skip_znodes(member: &mut Single, client: &Client) -> Result<()> {
    let put = |text: &str| Op::Put { path: path(text), data: "".into() };
    let children = (0..64).map(|number| put(&format!("/parent/{number}")));
    member.wait(client.txn(Txn::all(children)))?;
    let list = List::of(path("/parent")).only(Children::Ephemeral);
    member.wait(client.txn(Txn::all([Op::List(list.into()), put("/listed")])))?;
    Ok(())
}

fn take_numbers(member: &mut Single, client: &Client) -> Result<()> {
    member.wait(client.create(&path("/zookeeper"), "", CreateMode::Persistent))?;
    let prefix = Path::sequential_prefix("/n-")?;
    member.wait(client.create_sequential(prefix, "", CreateMode::PersistentSequential))?;
    Ok(())
}
