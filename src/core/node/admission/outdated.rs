//! The refusal of peers that run a release before the floor (docs/design/releases.md, "The floor").
//!
//! Only a `Hello` names a release, so the boot that has sent it is remembered, and its other frames
//! are refused too. Such a peer may have the cluster's data, so its probes and rejections still
//! count, and so does all evidence against a bootstrap.

use super::{Admission, Context, context::MISSING_ELECTIONS};
use crate::{
    base::{
        collections::SmallMap,
        config::MEMBERS_MAX,
        id::{Incarnation, NodeId},
        release::Release,
    },
    core::{
        node::{StepError, Waiting},
        wire::Frame,
    },
};

/// The latest refused boot of each peer.
#[derive(Debug, Default)]
pub(super) struct OutdatedPeers(SmallMap<NodeId, OutdatedPeer>);

#[derive(Clone, Copy, Debug)]
struct OutdatedPeer {
    incarnation: Incarnation,
    release: Release,
    /// The tick of its last frame.
    tick: u64,
}

impl Admission {
    /// Refuses the frames of a boot that has named a release before the floor.
    pub(super) fn check_release(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
    ) -> Result<(), StepError> {
        let Frame { from, incarnation, .. } = *frame;
        if let Some(hello) = frame.body.hello().filter(|hello| hello.release < Release::FLOOR) {
            let peer = OutdatedPeer { incarnation, release: hello.release, tick: cx.tick };
            if self.outdated.record(from, peer) {
                slog::warn!(cx.config.logger, "{}", describe(cx, [(from, hello.release)]));
            }
        }

        match self.outdated.0.get_mut(&from) {
            Some(peer) if peer.incarnation == incarnation => {
                peer.tick = cx.tick;
                let why = "it runs a release before 0.10: upgrade it to 0.10 first";
                Err(StepError::Refused { from, why })
            }
            _ => Ok(()),
        }
    }

    /// Returns a warning that names the refused peers that still run, with the remedy.
    pub(in crate::core::node) fn outdated_peers_warning(&self, cx: &Context<'_>) -> Option<String> {
        let mut peers = self.outdated.running(cx).peekable();
        peers.peek()?;
        Some(describe(cx, peers))
    }

    /// Returns the wait of a member that has no leader, and refuses a peer that it may need: a
    /// voter or, if this member is empty, any peer.
    pub(in crate::core::node) fn waits_for_outdated_peers(
        &self,
        cx: &Context<'_>,
    ) -> Option<Waiting> {
        let is_needed = |id| !self.has_state(cx) || cx.voters().any(|voter| voter == id);
        if cx.leader.is_some() || !self.outdated.running(cx).any(|(id, _)| is_needed(id)) {
            return None;
        }
        self.outdated_peers_warning(cx).map(Waiting::Cluster)
    }
}

impl OutdatedPeers {
    /// Records a refused boot. Returns `true` if it is a new one.
    fn record(&mut self, id: NodeId, peer: OutdatedPeer) -> bool {
        if self.0.len() >= MEMBERS_MAX && !self.0.contains_key(&id) {
            // Any process can send a `Hello`, so the entries are bounded. A peer that is evicted
            // although it runs gets no answer, and so greets again.
            let longest_silent = self.0.iter().min_by_key(|(_, peer)| peer.tick);
            let (&evicted, _) = longest_silent.expect("the map is full");
            self.0.remove(&evicted);
        }
        self.0.insert(id, peer).is_none_or(|known| known.incarnation != peer.incarnation)
    }

    /// Returns the peers that have sent a frame recently, and have not been upgraded since.
    fn running(&self, cx: &Context<'_>) -> impl Iterator<Item = (NodeId, Release)> {
        let silence_max = cx.election_timeouts(MISSING_ELECTIONS);
        self.0.iter().filter_map(move |(&id, peer)| {
            let silence = cx.tick - peer.tick;
            let is_upgraded = cx.activity.within(id, cx.tick, silence);
            (silence <= silence_max && !is_upgraded).then_some((id, peer.release))
        })
    }
}

fn describe(cx: &Context<'_>, peers: impl IntoIterator<Item = (NodeId, Release)>) -> String {
    let peers: Vec<String> = peers
        .into_iter()
        .map(|(id, release)| format!("member {id} runs release {release}"))
        .collect();
    let floor = Release::FLOOR;
    let own = Release::OWN;
    let remedy = if cx.rules >= floor {
        format!("start each with release {own}")
    } else {
        format!(
            "upgrade all members to {floor} first, and finish that upgrade. With data on disks, \
             you can instead stop all members, and start them with release {own}"
        )
    };
    format!("{}, and this member refuses releases before {floor}: {remedy}", peers.join(", "))
}
