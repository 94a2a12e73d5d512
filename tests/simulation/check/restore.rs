//! Fencing tokens keep increasing when a backup is restored, even if it was restored before.
//!
//! A token is a zxid. The cluster that made a backup goes on issuing zxids, so a restored cluster
//! must continue far above the backup's. The check drives single nodes by hand, without the
//! simulator.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    base::{
        config::{Config, ConfigBuilder},
        id::{Boot, ClusterId, Lineage, StoreId, Zxid},
        time::Now,
    },
    core::node::{Image, Node, Restored},
};

/// Restores a backup of `source` twice, and then a backup of the result twice, a minute apart.
///
/// `configure` must set the same intervals as `source` has, because a restore requires those that
/// are stored in the backup.
pub(in crate::sim) fn check_restores(
    source: &Node,
    configure: impl Fn(ConfigBuilder) -> ConfigBuilder,
) -> Result<(), String> {
    let id = source.status().id;
    let mut latest = source.image();
    // The numbers are the times of the restores, in minutes on the wall clock.
    for generation in [[1, 2], [3, 4]] {
        let backup: Vec<Bytes> = latest.chunks().collect();
        for minute in generation {
            let config = Config::restoring(ClusterId::named("restored"), id, [id], backup.clone());
            let config = configure(config).found_at_once(true).build();
            let restored = restore(config.map_err(|error| error.to_string())?, minute)?;
            let issued = Zxid::new(latest.zxid().as_u64() + TOKENS_PER_MINUTE);
            if restored.zxid() <= issued {
                let next = restored.zxid();
                return Err(format!("a restore continues at {next}, but {issued} may be in use"));
            }
            latest = restored;
        }
    }
    Ok(())
}

/// Runs a sole founder until it has applied its first entry, and returns its state. Its wall clock
/// shows `minute`, which also gives it a store id of its own.
fn restore(config: Config, minute: u8) -> Result<Image, String> {
    let tick_interval = config.tick_interval();
    let store = Restored::new(StoreId::from_bytes([minute; 16]), Boot { counter: 1, nonce: 1 });
    let mut node = Node::open(config, store).map_err(|error| error.to_string())?;
    let mut now = Now { mono: Duration::ZERO, wall_ms: u64::from(minute) * 60_000 };
    for _ in 0..TICKS_MAX {
        // There is no disk, so each write counts as durable at once.
        while let Some(ready) = node.ready() {
            if let Some((_, token)) = ready.write {
                node.confirm(token).map_err(|error| error.to_string())?;
            }
        }
        // The first entry starts the lineage, and adds the wall clock in microseconds to the zxid.
        if node.view().lineage() != Lineage::NONE {
            return Ok(node.image());
        }
        now.mono += tick_interval;
        node.tick(now).map_err(|error| error.to_string())?;
    }
    Err("a restored sole voter does not become the leader".to_owned())
}

/// The number of tokens that a cluster is assumed to issue between two restores: 100,000 per
/// second. That is a tenth of what a minute on the wall clock adds to a restored zxid.
const TOKENS_PER_MINUTE: u64 = 6_000_000;
/// Far more than a sole voter needs to elect itself.
const TICKS_MAX: u32 = 1_000;
