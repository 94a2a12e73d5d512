//! Adds to `tests/stores/0.1`:
//!
//! - `rules/wall-clock`: the wall clock is set back by an hour between the creations of `/earlier`
//!   and `/later`. Under the rules of 0.1, the time of the znodes does not go back.
//! - `backup`: an image of the stored member 1. `backup.expected` lists the znodes after a restore.
//!
//! Copy this file and its module to `examples` in a checkout of release 0.1.0, and run
//! `cargo run --example write_rules_0_1 -- DIRECTORY` there, on the output of `write.rs`.

mod single;

use std::{fs, path::Path as Dir};

use quorate::{
    ClusterId, Config, CreateMode, DigestId, Identities, Identity, Limits, List, Path, View,
    client::Client,
};

use crate::single::{Result, Single, node_id, path};

fn main() -> Result<()> {
    let dir = single::output("0.1")?;
    single::write(&dir.join("rules/wall-clock"), Limits::default(), set_clock_back)?;
    write_backup(&dir)
}

fn set_clock_back(member: &mut Single, client: &Client) -> Result<()> {
    member.wait(client.create(&path("/earlier"), "", CreateMode::Persistent))?;
    member.wall_start_ms -= 3_600_000;
    member.wait(client.create(&path("/later"), "", CreateMode::Persistent))?;
    Ok(())
}

fn write_backup(dir: &Dir) -> Result<()> {
    let id = node_id(1);
    // This release opens a store or a backup only with the limits with which it was founded.
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 24 << 10;
    limits.history_count_max = 40;
    let ids = [1, 2, 3].map(node_id);
    let config = Config::founding(ClusterId::named("stores"), id, ids).limits(limits.clone());
    let (stored, _copy) = Single::recover(&dir.join("1"), config.build()?)?;
    let backup: Vec<u8> = stored.host.node().image().chunks().flatten().collect();
    fs::write(dir.join("backup"), &backup)?;

    let data = tempfile::tempdir()?;
    let config = Config::restoring(ClusterId::named("restored"), id, [id], [backup.into()]);
    let mut restored = Single::open(data.path(), config.limits(limits).build()?)?;
    restored.await_leader();
    // Only this identity may read `/secret`.
    let owner = Identity::Digest(DigestId::new("ann", "hash")?);
    let client = restored.host.client().with_identities(Identities::new([owner])?);
    let view = restored.wait(client.view())?;
    Ok(fs::write(dir.join("backup.expected"), listing(&view, &Path::root())?)?)
}

/// Lists a subtree, one znode per line: path, czxid, mzxid, version, lifetime and data.
fn listing(view: &View, path: &Path) -> Result<String> {
    let (data, stat) = view.read(path)?;
    let mut text = format!(
        "{path} {} {} {} {:?} {:?}\n",
        stat.czxid.as_u64(),
        stat.mzxid.as_u64(),
        stat.version,
        stat.lifetime,
        String::from_utf8_lossy(&data)
    );
    for child in view.list(&List::of(path.clone()))?.children {
        let child = format!("{}/{}", path.as_str().trim_end_matches('/'), child.name);
        text += &listing(view, &child.parse()?)?;
    }
    Ok(text)
}
