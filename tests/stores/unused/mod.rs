//! Writes the store of a single member whose locks have left more unused transient containers than
//! a leader keeps, so that it has removed some with `ReapUnused`.
//!
//! The locks are `/flood/0` to `/flood/1549`. The first removals are in the history of a snapshot,
//! and the second ones only in the log. The other containers are within their grace period.
//!
//! This module may only use the API of release 0.9.0.

use std::{ops::Range, path::Path as Dir, time::Duration};

use quorate::{Limits, Service, client::Client};

use crate::{
    common::compress_log,
    single::{self, Result, Single, path},
};

pub(crate) fn write(dir: &Dir) -> Result<()> {
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = SNAPSHOT_LOG_BYTES;
    limits.history_count_max = 300;
    single::write(dir, limits, flood)?;
    compress_log(&dir.join("1"))
}

fn flood(member: &mut Single, client: &Client) -> Result<()> {
    let service = Service::new(client.clone());
    // A leader removes all but 1,000 containers once there are more than 1,250.
    use_locks(member, &service, 0..1_275)?;
    // This causes the snapshot. The write fails, so that its data is not in that snapshot.
    let filler = client.set(&path("/absent"), vec![0; SNAPSHOT_LOG_BYTES], None);
    member.wait(filler).expect_err("the znode is missing");
    member.run(Duration::from_secs(1));
    use_locks(member, &service, 1_275..1_550)?;
    let (left, _) = member.host.node().view().descendants(&path("/flood"), u64::MAX)?;
    assert!((1_000..1_250).contains(&left), "{left} containers are left");
    Ok(member.wait(service.close())?)
}

/// Takes and releases each lock, five at a time, so that no grace period ends meanwhile.
fn use_locks(member: &mut Single, service: &Service, numbers: Range<u32>) -> Result<()> {
    for first in numbers.step_by(5) {
        let lock = |offset| service.with_lock(format!("/flood/{}", first + offset), |_| async {});
        member.wait(async { tokio::try_join!(lock(0), lock(1), lock(2), lock(3), lock(4)) })?;
    }
    Ok(())
}

/// The commands of the first locks take less than this.
const SNAPSHOT_LOG_BYTES: usize = 512 << 10;
