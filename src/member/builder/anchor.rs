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
    ///   lost, the anchor lets the other [go on alone](crate::manual::anchors#two-replicas), with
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
    /// - [The longest TTL](crate::manual::anchors#limits) of a session or lease is lower
    ///   than without an anchor.
    /// - An instance that listens on all interfaces announces the address of its default route,
    ///   unless you set [`advertise`](Self::advertise).
    ///
    /// [The manual](crate::manual::anchors) has the guarantees and their exceptions.
    ///
    /// Each instance reads the record every 5 s<!--=protocol::RENEWAL_INTERVAL-->, and one voter
    /// renews it as often. After a scale to zero, the wait for the old leases continues across
    /// restarts, provided that each process lives about 10 s. An instance that lacks the disk space
    /// to found a cluster deletes its stores of earlier clusters. If that is not enough, another
    /// instance becomes the founder. An instance that is made a learner twice within
    /// 10 s<!--=RELAPSE--> because it lags must keep up for a minute<!--=PROBATION--> before it
    /// votes again.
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
    ///
    /// # What needs no entry
    ///
    /// Empty znodes are allowed at any path, and may be read-only for everyone, or have the ACL
    /// with which a ZooKeeper client creates them. A `put` counts as lasting even on an ephemeral
    /// znode, because it would create one that is not. ZooKeeper clients get `NoAuth` for a refused
    /// write.
    ///
    /// # Rebuilding a subtree
    ///
    /// The znode `/quorate/founded` holds the lineage of the cluster, a space, and the origin of
    /// the tree: `empty` or `survivor`. Follow that znode to rebuild your subtrees. Set the ACL
    /// before the values, which inherit it, and in the same transaction, so that no new cluster can
    /// come between them:
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use quorate::tree::{Acl, Identities, Op, Txn};
    /// use quorate::{Error, Member, Path, Service};
    ///
    /// /// Runs on every instance, so it must be harmless to repeat. `/cache` is a listed subtree.
    /// async fn rebuild(member: &Member, acl: Acl) -> Result<(), Error> {
    ///     let service = Service::new(member.client().with_identities(Identities::superuser()));
    ///     let founded = service.follow("/quorate/founded").await?;
    ///     let cache = Path::new("/cache")?;
    ///     loop {
    ///         let rates = "1.08"; // load them from your database
    ///         let txn = Txn::all([
    ///             // Znodes that other clients have written until now would keep their ACLs.
    ///             Op::Put { path: cache.clone(), data: "".into() },
    ///             Op::DeleteTree { path: cache.clone() },
    ///             Op::Put { path: cache.clone(), data: "".into() },
    ///             Op::SetAcl { path: cache.clone(), acl: acl.clone(), version: None },
    ///             Op::Put { path: Path::new("/cache/rates")?, data: rates.into() },
    ///         ]);
    ///         match service.txn(txn).await {
    ///             Ok(_) => drop(founded.changed().await?),
    ///             Err(error) if error.is_transient() => {
    ///                 service.sleep(Duration::from_secs(1)).await?;
    ///             }
    ///             Err(error) => return Err(error),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// Until that transaction, any client may write there. With [`never_found`](Self::never_found),
    /// an empty tree starts only when you ask for it, so you can block the clients first. ACLs that
    /// separate tenants need `/` as a rebuildable subtree.
    pub fn rebuildable(mut self, subtrees: &[&str]) -> Self {
        self.rebuildable = Some(subtrees.iter().map(|&path| path.to_owned()).collect());
        self
    }

    /// Replaces a cluster that has lost its quorum without an operator, once its leader has not
    /// renewed the [anchor](Self::anchor)'s record for `wait`. Default: a
    /// [rescue](crate::Member::rescue) is needed.
    ///
    /// **The cluster then depends on the anchor.** It
    /// [pauses](crate::manual::anchors#outages-of-the-anchor) in an outage of the anchor, and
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
    /// [limits](crate::manual::anchors#limits) TTLs. The start fails if `wait` is
    /// outside its range, if there is no anchor, or if [`session_ttl`](Self::session_ttl) exceeds
    /// the longest TTL. [The manual](crate::manual::anchors#automatic-recovery) has the times of a
    /// recovery, and helps to choose.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate::member::{Anchor, Builder};
    /// # fn example(builder: Builder, lease: impl Anchor) -> Builder {
    /// builder.anchor(lease, tokio::spawn, &[]).recover_after(Duration::from_secs(20))
    /// # }
    /// ```
    ///
    /// # A slow anchor
    ///
    /// A member drops a call to the anchor after 5 s<!--=register::CALL_TIMEOUT-->. Calls of up to
    /// 3 s cause no pause, even during a rolling update, because the leader serves for longer after
    /// each renewal while calls are slow. A recovery must wait for that time too, so it takes up to
    /// about 30 s longer, plus the time of its own calls. A new instance joins within 10 s plus the
    /// duration of 15 calls.
    ///
    /// If a change of this option lowers the longest TTL, an open session keeps the old TTL, and
    /// delays a recovery by the excess. An instance whose options differ from the leader's says so
    /// in `Health::warnings`.
    ///
    /// # What still needs an operator
    ///
    /// - No instance with data answers, and `never_found` is set. Run `quorate rescue
    ///   --allow-empty`.
    /// - Only new instances can use the anchor. Restore access for the instances with data, or stop
    ///   them to give up the tree.
    /// - No instance with data has the disk space to start a cluster from it. Free some space, or
    ///   stop those instances to give up the tree.
    /// - A survivor has stopped, because its disk was full during a recovery. Its store is kept.
    ///   Free some space, or replace the survivor.
    /// - The others wait for the founder of the new cluster, whose disk hangs. Stop that instance.
    /// - The record is deleted, and the quorum is lost before the leader has renewed the recreated
    ///   record. Rescue the cluster.
    /// - The record is overwritten with that of another cluster. Delete the record.
    #[doc(alias = "auto_rescue", alias = "lease_duration")]
    pub fn recover_after(mut self, wait: Duration) -> Self {
        self.recover_after = Some(wait);
        self
    }

    /// Keeps a cluster with [`recover_after`](Self::recover_after) serving through an outage of its
    /// [anchor](Self::anchor) that lasts up to `outage`. Default: zero, which adds nothing.
    ///
    /// The cluster must have two or more voters, and keep them and its leader during the outage. A
    /// follower that freezes for a second deposes the leader of two replicas, but not of three. The
    /// leader logs `the cluster runs without its anchor`, with the time of the coming pause.
    ///
    /// **If such a cluster loses all its voters at once, no new instance is ready for [longer than
    /// `outage`](crate::manual::anchors#the-price)**, so the whole service is down, unless an
    /// operator [rescues](crate::Member::rescue) the cluster. Calls at the start of a process allow
    /// for that delay before they time out. While the anchor works, this option delays neither an
    /// orderly stop, nor the recovery of a cluster that had a single replica, or in which at least
    /// one voter survives.
    ///
    /// The cluster follows the option of its leader, so a rolling update can add, change or remove
    /// it. It has no effect without `recover_after`, because a cluster then outlasts any outage.
    ///
    /// `outage` is rounded up to whole seconds. The start fails if it exceeds one hour.
    /// [The manual](crate::manual::anchors#automatic-recovery) has the guarantees.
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
    ///
    /// # The longer wait
    ///
    /// The wait applies whenever none of the voters that the record lists survives and can use the
    /// anchor. It lasts at least `outage` plus 20 s<!--=OUTAGE_MARGIN--> plus the longest TTL, and
    /// 2% more for clock drift. The log, `Health::ready` and `quorate status` say when it ends.
    /// Note that `helm --wait` gives up after five minutes.
    ///
    /// # Crash loops
    ///
    /// A bad image can make every pod crash soon after it starts. If each return of their cluster
    /// began the longer wait again, the pods of a fixed image might never recover it. A Raft leader
    /// therefore ignores this option for 60 s<!--=PROBATION--> after a restart on an existing data
    /// directory. With the Helm chart's defaults, a fixed pod then serves within 120 s of starting.
    /// The tree may be empty, unless that pod has joined during one of the returns.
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
    /// Without the wait and without open sessions, a `Recreate` update takes at most 5 s longer
    /// than stopping and starting the pods. A stopping survivor then skips the recovery too, and
    /// the restart after a failed liveness probe can cost a single replica its tree.
    ///
    /// # During the wait
    ///
    /// - Remote clients are served, so workers keep their locks. The cluster pauses if the anchor
    ///   then fails for 2 s.
    /// - Any stopping instance has 40 s<!--=departure::ordinary--> in all to hand over its vote and
    ///   its tree, or five minutes<!--=departure::longest--> while a successor waits for the tree.
    ///   The only survivor of a lost quorum uses those minutes to recover the cluster for the
    ///   successor. `leave_on_stop` replaces both limits with its timeout.
    /// - Without a successor, the instance closes the cluster, even with a full disk. The next
    ///   cluster starts at once, or after the TTL of any session that was left open.
    /// - Once its jobs have ended, the instance notes in the record that it is stopping. After a
    ///   kill, the next cluster can therefore start, empty, within 10 s, plus the TTL of any open
    ///   session and the delays of a slow anchor or disk. While a remote client is connected, allow
    ///   3 s and the longest TTL in place of the TTL of its session. A spot machine's warning of 15
    ///   s is thus enough if your jobs end in time.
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
