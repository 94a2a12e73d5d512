//! Follows the znode with which an operator drains this instance.

use std::{convert::Infallible, future::pending};

use slog::info;

use super::{Followed, name, operating::drain_marker};
use crate::{client::Client, task::unless};

/// Calls `report` with the current state, and then with each change.
///
/// A marker that cannot be followed does not drain, so that it never keeps all work from running.
pub(super) async fn follow(client: &Client, report: impl Fn(bool) + Sync) -> Infallible {
    let mut was_drained = false;
    loop {
        let name = name::of(client);
        let path = drain_marker(&name).expect("names are checked");
        let marker = Followed::value(client, path);
        let follow = async {
            while let Ok(data) = marker.changed().await {
                let is_drained = data.is_some();
                let logger = client.shared().logger();
                if is_drained && !was_drained {
                    info!(logger, "this instance is drained, and gives up its leaderships, \
                        schedules and partitions until `quorate undrain`"; "name" => &name);
                } else if was_drained && !is_drained {
                    info!(logger, "this instance is no longer drained"; "name" => &name);
                }
                was_drained = is_drained;
                report(is_drained);
            }
            report(false);
            pending::<()>().await;
        };
        let is_renamed = || (name::of(client) != name).then_some(());
        let _ = unless(client.shared().name_changed.wait_for(is_renamed), follow).await;
    }
}
