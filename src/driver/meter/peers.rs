//! The series that have a `peer` label.
//!
//! The `metrics` facade cannot delete a series, and every new learner has a new id. Only voters
//! therefore get their own label value, and all other peers share one.

use std::collections::BTreeMap;

use super::series::Series;
use crate::{base::id::NodeId, core::node::MemberEntry, driver::Link};

type Members = BTreeMap<NodeId, MemberEntry>;

/// Publishes the lag of each voter, and the largest lag among the learners. A lag is the number of
/// log entries that the peer has not acknowledged to the leader.
pub(super) fn publish_lags(
    series: &mut Series,
    members: &Members,
    lags: impl Iterator<Item = (NodeId, u64)>,
) {
    let mut largest = BTreeMap::new();
    for (peer, lag) in lags {
        let largest = largest.entry(label(members, peer)).or_insert(lag);
        *largest = lag.max(*largest);
    }
    for (peer, lag) in largest {
        series.gauge("quorate_lag_entries", &[("peer", &peer)], lag);
    }
}

/// Publishes the state of the connections in `links`, and their traffic since `previous`.
pub(super) fn publish_links(
    series: &mut Series,
    members: &Members,
    previous: &BTreeMap<NodeId, Link>,
    links: &BTreeMap<NodeId, Link>,
) {
    let mut connected = BTreeMap::new();
    for (id, link) in links {
        let peer = label(members, *id);
        let before = previous.get(id).cloned().unwrap_or_default();
        for (name, total, before) in [
            ("quorate_connection_failures_total", link.failures, before.failures),
            ("quorate_sent_bytes_total", link.sent_bytes, before.sent_bytes),
            ("quorate_dropped_frames_total", link.dropped_frames, before.dropped_frames),
        ] {
            // Several peers may share a label, so each adds its increase instead of setting a
            // total.
            series.increment(name, &[("peer", &peer)], total.saturating_sub(before));
        }
        // Only members count, because the transport may still dial a removed one, which is not
        // expected to answer. A node that is still joining knows no members, so all of its peers
        // count.
        if members.is_empty() || members.contains_key(id) {
            // A label that several peers share is connected only if all of them are.
            *connected.entry(peer).or_insert(true) &= link.connected;
        }
    }
    for (peer, connected) in connected {
        series.gauge("quorate_peer_connected", &[("peer", &peer)], connected.into());
    }
}

/// Returns the value of the `peer` label.
fn label(members: &Members, peer: NodeId) -> String {
    if members.get(&peer).is_some_and(|member| member.voter) {
        peer.to_string()
    } else {
        "other".to_owned()
    }
}
