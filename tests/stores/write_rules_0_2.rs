//! Adds `rules/reserved-quota` to `tests/stores/0.2`: the quota on the root is used up, and refuses
//! a superuser's creation of `/quorate`. The rules of 0.3 exempt that znode.
//!
//! Copy this file and its module to `examples` in a checkout of release 0.2.0, and run
//! `cargo run --example write_rules_0_2 -- DIRECTORY` there.

mod single;

use quorate::{CreateMode, Identities, Limits, Path, Quota, client::Client};

use crate::single::{Result, Single, path};

fn main() -> Result<()> {
    let dir = single::output("0.2")?;
    single::write(&dir.join("rules/reserved-quota"), Limits::default(), exceed_quota)
}

fn exceed_quota(member: &mut Single, client: &Client) -> Result<()> {
    let admin = client.with_identities(Identities::superuser());
    member.wait(admin.create(&path("/filler"), "", CreateMode::Persistent))?;
    let quota = Quota { nodes_hard: Some(1), ..Quota::default() };
    member.wait(admin.set_quota(&Path::root(), Some(quota)))?;
    let created = member.wait(admin.create(&path("/quorate"), "", CreateMode::Persistent));
    let error = created.expect_err("the quota is used up");
    assert!(format!("{error:?}").contains("Quota"), "{error:?}");
    Ok(())
}
