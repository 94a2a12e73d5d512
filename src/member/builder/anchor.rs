//! The option that replaces the founders by an anchor (docs/design/anchor.md), and the settings
//! that follow from it.

use std::{
    future::Future,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use sha2::{Digest as _, Sha256};

use super::Builder;
use crate::{
    base::{
        config::{ANCHORED_TTL_MAX, RecoveryWait, recovery::round_up_to_seconds},
        path::Path,
    },
    member::{Anchor, MemberError, anchor::UnspawnedTask, settings::AnchorSettings},
    sys::platform::system::boot_id,
};

/// # Instances without disks or names
impl Builder {
    /// Finds the cluster through `anchor`, in place of [`founders`](Self::founders). Instances then
    /// need neither stable addresses nor a data directory that outlives them.
    ///
    /// `spawn` must run one future in the background, as `tokio::spawn` does. That future makes the
    /// calls to the anchor, and ends with the member. Its runtime must keep running until then, so
    /// await `shutdown` instead of blocking in `stop`.
    ///
    /// The tree lives only as long as its instances: an orderly stop of the last one or a recovery
    /// can empty it. The member therefore refuses values, ACLs and quotas outside the subtrees in
    /// `rebuildable`, as [`rebuildable`](Self::rebuildable) describes. Locks, leaders, schedules,
    /// partitions, registrations and ids need no entry there. The znode `/quorate/founded`
    /// [announces each new cluster](crate::manual::anchors#what-a-new-cluster-forgets). Fencing
    /// tokens and [ids](crate::service::Ids) keep growing.
    ///
    /// - The cluster [chooses its voters](crate::manual::anchors#limits). If one of two voters is
    ///   lost, the anchor lets the other [go on alone](crate::manual::failures#two-replicas), with
    ///   its sessions and locks.
    /// - The first start waits for an existing cluster to appear, and a later one for the leases of
    ///   the previous cluster to expire. Calls allow for either wait: their timeout counts only
    ///   once the member has started, or at the latest after [the longest normal
    ///   start](crate::manual::anchors#starting), which includes any wait for a recovery.
    /// - Without [`recover_after`](Self::recover_after), a healthy cluster does not depend on the
    ///   anchor, but needs a rescue if most of its voters are lost at once.
    /// - **Call [`shutdown`](crate::Member::shutdown) before the process exits**, which hands over
    ///   the vote. Dropping the member counts as a crash. The last instance [waits for a
    ///   successor](Self::wait_for_successor). The timeout of
    ///   [`leave_on_stop`](Self::leave_on_stop) replaces [the limits on the time to
    ///   leave](crate::manual::anchors#the-last-instance).
    /// - Schedules continue from one cluster to the next, even with an empty tree.
    /// - [The longest TTL](crate::manual::deploying#the-longest-ttl) of a session or lease is lower
    ///   than without an anchor.
    /// - An instance that listens on all interfaces announces the address of its default route,
    ///   unless you set [`advertise`](Self::advertise).
    ///
    /// [The manual](crate::manual::anchors) has the guarantees and their exceptions.
    ///
    /// ```no_run
    /// # use quorate::member::Anchor;
    /// # async fn run(anchor: impl Anchor) -> Result<(), Box<dyn std::error::Error>> {
    /// let member = quorate::Member::builder("orders")
    ///     .data("/scratch")
    ///     .listen("0.0.0.0:7001")
    ///     .secret(quorate::tcp::ClusterSecret::from_file("/etc/orders.secret")?)
    ///     .anchor(anchor, tokio::spawn, &["/cache"])
    ///     .start()?;
    /// member.ready().await?;
    /// // Serve until the process is told to stop.
    /// member.shutdown().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "stateless", alias = "Deployment", alias = "discovery")]
    pub fn anchor<T>(
        mut self,
        anchor: impl Anchor,
        spawn: impl FnOnce(Pin<Box<dyn Future<Output = ()> + Send>>) -> T + Send + 'static,
        rebuildable: &[&str],
    ) -> Self {
        self.anchor = Some(UnspawnedTask::new(anchor, spawn));
        self.rebuildable(rebuildable)
    }

    /// Refuses what a cluster with an [`anchor`](Self::anchor) could lose, except in `subtrees`,
    /// which the application can rebuild. `anchor` sets this itself. Set it on a
    /// [standalone](crate::Member::standalone) member, so that a test gets the same refusals.
    ///
    /// Elsewhere, storing a value or an ACL in a znode that is not ephemeral, or setting a quota,
    /// fails with [`SubmitError::NotRebuildable`](crate::error::SubmitError::NotRebuildable). That
    /// includes counters and values with a TTL. Each member applies its own list, to its own calls
    /// and to those of its clients. A second call replaces the list.
    ///
    /// ```
    /// let member = quorate::Member::standalone().rebuildable(&["/cache"]).start()?;
    /// member.put("/cache/rates", "1.08").wait()?;
    /// assert!(member.put("/last-invoiced", "17").wait().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn rebuildable(mut self, subtrees: &[&str]) -> Self {
        self.rebuildable = Some(subtrees.iter().map(|&path| path.to_owned()).collect());
        self
    }

    /// Replaces a cluster that has lost its quorum without an operator, once its leader has not
    /// renewed the [anchor](Self::anchor)'s record for `wait`. Default: a
    /// [rescue](crate::Member::rescue) is needed.
    ///
    /// **The cluster then depends on the anchor.** It
    /// [pauses](crate::manual::failures#outages-of-the-anchor) in an outage of the anchor, and
    /// resumes by itself afterwards. With two or more replicas,
    /// [`outlast_anchor_outage`](Self::outlast_anchor_outage) postpones that pause, and with it the
    /// recovery from the loss of all voters.
    ///
    /// - No lock is held twice and tokens keep growing, even if the old cluster is only cut off or
    ///   paused.
    /// - A recovery ends all sessions, and continues from the best survivor. **It can lose
    ///   acknowledged writes, or the whole tree** if no instance with data answers.
    /// - Calls such as `lead` and `schedule` continue in the new cluster.
    /// - The cluster follows the option of its leader, so a rolling update can add, change or
    ///   remove it. [`Status::recover_after`](crate::status::Status::recover_after) is the value in
    ///   force.
    ///
    /// `wait` must be from 20 s to one hour, and is rounded up to whole seconds. It also
    /// [limits](crate::manual::deploying#the-longest-ttl) TTLs. The start fails if `wait` is
    /// outside its range, if there is no anchor, or if [`session_ttl`](Self::session_ttl) exceeds
    /// the longest TTL. [The manual](crate::manual::failures#automatic-recovery) has the times of a
    /// recovery, and helps to choose.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate::member::{Anchor, Builder};
    /// # fn example(builder: Builder, lease: impl Anchor) -> Builder {
    /// builder.anchor(lease, tokio::spawn, &[]).recover_after(Duration::from_secs(20))
    /// # }
    /// ```
    #[doc(alias = "auto_rescue", alias = "lease_duration")]
    pub fn recover_after(mut self, wait: Duration) -> Self {
        self.recover_after = Some(wait);
        self
    }

    /// Keeps a cluster with [`recover_after`](Self::recover_after) serving through an outage of its
    /// [anchor](Self::anchor) that lasts up to `outage`. Default: zero, which adds nothing.
    ///
    /// The cluster must have two or more voters, and keep them and its leader during the outage.
    /// A leader ignores the option [just after a restart](crate::manual::failures#crash-loops).
    ///
    /// **If such a cluster loses all its voters at once, no new instance is ready for [longer than
    /// `outage`](crate::manual::failures#the-price)**, so the whole service is down, unless an
    /// operator [rescues](crate::Member::rescue) the cluster. Calls at the start of a process allow
    /// for that delay before they time out. While the anchor works, this option delays neither an
    /// orderly stop, nor the recovery of a cluster that had a single replica, or in which at least
    /// one voter survives.
    ///
    /// The cluster follows the option of its leader, so a rolling update can add, change or remove
    /// it. It has no effect without `recover_after`, because a cluster then outlasts any outage.
    ///
    /// `outage` is rounded up to whole seconds. The start fails if it exceeds one hour.
    /// [The manual](crate::manual::failures#automatic-recovery) has the guarantees.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate::member::{Anchor, Builder};
    /// # fn example(builder: Builder, lease: impl Anchor) -> Builder {
    /// builder
    ///     .anchor(lease, tokio::spawn, &[])
    ///     .recover_after(Duration::from_secs(20))
    ///     .outlast_anchor_outage(Duration::from_secs(60))
    /// # }
    /// ```
    #[doc(alias = "failsafe", alias = "grace_period")]
    pub fn outlast_anchor_outage(mut self, outage: Duration) -> Self {
        self.anchor_outage = outage;
        self
    }

    /// Sets whether the last instance with an [anchor](Self::anchor) [waits at its
    /// shutdown](crate::manual::anchors#the-last-instance) for a successor that takes its tree.
    /// Default: true.
    ///
    /// Turn this off if the application does not need its tree, as when it has only locks,
    /// elections and schedules. In Kubernetes, an update with the strategy `Recreate` or a scale to
    /// zero then skips that wait, but **draining the node of a single replica starts an empty
    /// tree**. Schedules keep their positions and tokens keep growing either way, and an instance
    /// that has joined already still gets the tree.
    ///
    /// ```no_run
    /// # use quorate::member::{Anchor, Builder};
    /// # fn example(builder: Builder, lease: impl Anchor) -> Builder {
    /// builder.anchor(lease, tokio::spawn, &[]).wait_for_successor(false)
    /// # }
    /// ```
    #[doc(alias = "Recreate", alias = "fast_shutdown")]
    pub fn wait_for_successor(mut self, wait: bool) -> Self {
        self.waits_for_successor = wait;
        self
    }
}

impl Builder {
    /// Checks the other options of an instance that has an anchor.
    pub(super) fn check_anchor(&self) -> Result<(), MemberError> {
        if !self.founders.is_empty() {
            return Err(MemberError::AnchorAndFounders);
        }
        if self.anchor_outage > RecoveryWait::MAX {
            return Err(MemberError::OutageTooLong { outage: self.anchor_outage });
        }
        // The limit on TTLs lets a successor of this cluster know when all leases have expired.
        // `fast_takeover` is a TTL that replaces `session_ttl`.
        let ttl = self.fast_takeover.unwrap_or(self.session_ttl);
        let max = self.recovery_wait()?.map_or(ANCHORED_TTL_MAX, RecoveryWait::ttl_max);
        if ttl > max {
            return Err(MemberError::TtlTooLong { ttl, max });
        }
        Ok(())
    }

    /// Returns the checked value of `rebuildable`.
    pub(super) fn rebuildable_subtrees(&self) -> Result<Option<Arc<[Path]>>, MemberError> {
        let parse = |paths: &Vec<String>| paths.iter().map(|path| Path::new(path)).collect();
        self.rebuildable.as_ref().map(parse).transpose().map_err(MemberError::Subtree)
    }

    /// Returns the checked value of `recover_after`.
    fn recovery_wait(&self) -> Result<Option<RecoveryWait>, MemberError> {
        let Some(wait) = self.recover_after else { return Ok(None) };
        match RecoveryWait::new(wait) {
            Some(checked) => Ok(Some(checked)),
            None => Err(MemberError::RecoveryOutOfRange { wait }),
        }
    }

    /// Finds the IP address and the machine of this instance, or returns `None` without an anchor.
    pub(super) fn anchor_settings(
        &self,
        listen: SocketAddr,
    ) -> Result<Option<AnchorSettings>, MemberError> {
        if self.anchor.is_none() {
            return Ok(None);
        }
        let mut ip = listen.ip();
        // The first instance has no peer that could tell it its address.
        if ip.is_unspecified() && self.advertise.is_none() {
            ip = default_source(ip).ok_or(MemberError::NoOwnAddress)?;
        }
        // Containers on one machine share the kernel's boot id. The leader uses its hash to spread
        // the votes over machines.
        let machine = boot_id().ok().map(|id| {
            u64::from_le_bytes(Sha256::digest(id)[..8].try_into().expect("the hash has 32 bytes"))
        });
        let outage = round_up_to_seconds(self.anchor_outage);
        Ok(Some(AnchorSettings {
            ip,
            machine,
            recover_after: self.recovery_wait()?,
            outage: if outage.is_zero() { None } else { Some(outage) },
            waits_for_successor: self.waits_for_successor,
        }))
    }
}

/// Returns the source address of the default route, in a family that `listen` accepts.
fn default_source(listen: IpAddr) -> Option<IpAddr> {
    // A listener on `[::]` accepts IPv4 too, so that is the fallback.
    if listen.is_ipv6() {
        if let Some(source) = source_towards(listen, REMOTE_IPV6.into()) {
            return Some(source);
        }
    }
    source_towards(Ipv4Addr::UNSPECIFIED.into(), REMOTE_IPV4.into())
}

/// Returns the source address of the route to `remote`. Connecting a UDP socket only selects that
/// route, and sends nothing.
fn source_towards(unspecified: IpAddr, remote: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect((remote, DISCARD_PORT)).ok()?;
    match socket.local_addr().ok()?.ip() {
        // Peers cannot use such an address without the name of an interface.
        IpAddr::V6(ip) if ip.is_unicast_link_local() => None,
        ip => Some(ip),
    }
}

/// Addresses that are reserved for documentation, so that only the default route leads there.
const REMOTE_IPV4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const REMOTE_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
/// The port does not affect the route, but must not be 0.
const DISCARD_PORT: u16 = 9;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_that_of_the_route_and_not_the_unspecified_address() {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        assert_eq!(source_towards(Ipv4Addr::UNSPECIFIED.into(), loopback), Some(loopback));
    }
}
