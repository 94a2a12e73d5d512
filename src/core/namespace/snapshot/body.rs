//! Validates a snapshot's items in order, and builds the state from them.
//!
//! The input is untrusted: order, parents, counts, owners and limits are all checked. The state may
//! be older than its current limits, so it is checked against `Frozen::widest`.
//!
//! Each `take` method returns the item that the encoder would write for the decoded value. The
//! caller compares that canonical item with the input, which rejects any other encoding.

use std::{num::NonZeroU64, sync::Arc};

use bytes::Bytes;
use imbl::OrdSet;

use crate::{
    base::{
        config::{ClusterWait, Parameters, RecoveryWait},
        id::{LeaseId, Lineage, NodeId, SecretHash, SessionId, Zxid},
        mutant::Mutant,
        op::{Lifetime, Stat, Usage},
        path::Path,
        proto::{self, snapshot_record::Kind},
        release::Release,
    },
    core::{
        command::access::{acl_to_bytes, identities_from_bytes, quota_from_proto},
        namespace::{
            Ancestry, Frozen,
            access::{StoredAcl, shared},
            digest::Fingerprint,
            history::History,
            lease::Lease,
            names::NamesBuilder,
            protos::{
                cached_to_proto, change_to_proto, end_to_proto, lease_to_proto, path,
                reply_from_proto, session_to_proto, stat_from_proto, stat_to_proto,
                stored_acl_from_bytes,
            },
            quota::{self, Metered},
            rules::Rules,
            session::{Opener, Session},
            sessions::Sessions,
            snapshot::{COUNTER_MAX, change::decode_and_undo, check, version_under},
            table::Batch,
            tree::Tree,
            znode::{Attributes, Listing, Special, Value, Znode, copy_bytes},
        },
    },
};

/// The state decoded so far. Errors describe the problem with the current item.
pub(super) struct SnapshotBody {
    pub(super) state: Frozen,
    /// The encoded members and the ids of removed members, which only the node interprets.
    pub(super) members: Bytes,
    pub(super) removed: Bytes,
    /// The checksum of the first item, which the last item repeats. The caller of `new` sets
    /// it, because it covers the encoded bytes.
    pub(super) head_crc: u32,
    /// The part to which the latest item belongs.
    pub(super) part: Part,
    /// The session whose leases and replies are being read.
    session: Option<(SessionId, Session)>,
    last_session_id: u64,
    /// The most recently read znode and its ancestors.
    open: Vec<Open>,
    /// The finished znodes, which enter the tree together. That takes too long for a running
    /// member, which has `None` here and inserts them one by one.
    batch: Option<Batch>,
    /// A copy of the tree in which the changes read so far, which come newest first, are undone.
    past: Option<Tree>,
    /// The member's current tree. Equal values are shared with it, so that installing a snapshot
    /// does not need the memory of two trees.
    earlier: Option<Tree>,
}

impl SnapshotBody {
    /// Validates the *head*, which is the first item. Returns a state that has only the head's
    /// values so far, and the head's canonical form.
    pub(super) fn new(
        head: proto::SnapshotHead,
        earlier: Option<Tree>,
    ) -> Result<(Self, proto::SnapshotHead), &'static str> {
        let parameters = head.parameters.ok_or("the head has no parameters")?;
        let parameters = Parameters::from_proto(parameters);
        let widest = head.widest.map_or(parameters, Parameters::from_proto);
        check(
            parameters.are_possible()
                && widest.are_possible()
                // `widest` must be at least as permissive as the current limits.
                && widest == widest.widest(&parameters)
                // The encoder omits `widest` if it equals the parameters.
                && head.widest.is_none_or(|_| widest != parameters),
            "the parameters are not valid",
        )?;
        check(
            head.zxid < COUNTER_MAX
                && head.clock_us < COUNTER_MAX
                && (1..=NEXT_SESSION_MAX).contains(&head.next_session),
            "the head's counters are not valid",
        )?;
        check(head.history_floor <= head.zxid, "the history starts after the last zxid")?;
        // Release 0.1 does not write this field, so 0 stands for that release.
        let release = Release::from_field(head.release);
        let rules = Rules::of(release);
        check(
            head.version == version_under(rules),
            "the format version does not match the release",
        )?;
        // A missing lineage must be encoded as no bytes.
        let lineage = match &head.lineage[..] {
            [] => Some(Lineage::NONE),
            bytes => bytes
                .try_into()
                .ok()
                .map(Lineage::from_bytes)
                .filter(|&lineage| lineage != Lineage::NONE),
        };
        let predecessors = Lineage::decode_list(&head.predecessors);
        let ancestry = Ancestry {
            predecessors: predecessors.ok_or("the predecessors are not valid")?.into(),
            awaited_voters: head.awaited_voters,
            is_anchored: head.anchored,
            inherited: head.inherited,
            recovery: decode_recovery(&head)?,
        };
        // Only a cluster that was founded with automatic recovery has `inherited`, the number of
        // predecessors whose tree it continues.
        let uses_recovery = ancestry.recovery.is_some() || ancestry.inherited.is_some();
        check(
            !uses_recovery || (head.anchored && rules.has_recovery),
            "automatic recovery needs an anchor, and the rules of release 0.7 or later",
        )?;
        check(
            !head.anchored || rules.has_anchors,
            "a cluster with an anchor must use the rules of release 0.6 or later",
        )?;
        check(
            !ancestry.is_restored() || rules.has_ancestry,
            "a restored cluster must use the rules of release 0.3 or later",
        )?;
        check(
            !head.allows_short_sessions || rules.has_short_sessions,
            "short sessions need the rules of release 0.5 or later",
        )?;
        check(
            head.voter_list.is_none() || rules.has_voter_list,
            "a list of voters needs the rules of release 0.10 or later",
        )?;
        let voter_list = head.voter_list.clone().map(crate::base::op::VoterList::from_proto);
        let voter_list = voter_list.map(|list| list.ok_or("the list of voters is not valid"));
        let body = Self {
            state: Frozen {
                voter_list: voter_list.transpose()?.map(Into::into),
                parameters,
                widest,
                release,
                lineage: lineage.ok_or("the lineage is not valid")?,
                ancestry,
                allows_short_sessions: head.allows_short_sessions,
                zxid: Zxid::new(head.zxid),
                clock_us: head.clock_us,
                wall_ms: head.wall_ms,
                tree: Tree::empty(&parameters),
                sessions: Sessions::starting_at(head.next_session),
                history: History::new(Zxid::new(head.history_floor)),
            },
            // Copy, because a slice would keep the whole chunk alive.
            members: copy_bytes(&head.members),
            removed: copy_bytes(&head.removed),
            head_crc: 0,
            part: Part::Sessions,
            session: None,
            last_session_id: 0,
            open: Vec::new(),
            batch: earlier.is_none().then(Batch::default),
            past: None,
            earlier,
        };
        let canonical = proto::SnapshotHead {
            parameters: Some(parameters.to_proto()),
            widest: head.widest.map(|_| widest.to_proto()),
            ..head
        };
        Ok((body, canonical))
    }

    /// Adds an item after the head to the state, and returns its canonical form.
    pub(super) fn take(&mut self, kind: Kind) -> Result<Kind, &'static str> {
        let part = match &kind {
            Kind::Head(_) | Kind::Label(_) => return Err("there is a second head"),
            Kind::Session(_) | Kind::Lease(_) | Kind::Reply(_) => Part::Sessions,
            Kind::Znode(_) => Part::Znodes,
            Kind::Change(_) => Part::Changes,
            Kind::End(_) => Part::End,
        };
        check(part >= self.part && self.part != Part::End, "the record is out of order")?;
        if self.part == Part::Sessions && part > Part::Sessions {
            self.close_session()?;
        }
        if part > Part::Znodes {
            while !self.open.is_empty() {
                self.close_znode()?;
            }
            if let Some(batch) = self.batch.take() {
                self.state.tree.fill(batch);
            }
        }
        self.part = part;
        match kind {
            Kind::Head(_) | Kind::Label(_) => Err("there is a second head"),
            Kind::Session(item) => self.take_session(&item).map(Kind::Session),
            Kind::Lease(item) => self.take_lease(&item).map(Kind::Lease),
            Kind::Reply(item) => self.take_reply(item).map(Kind::Reply),
            Kind::Znode(item) => self.take_znode(item).map(Kind::Znode),
            Kind::Change(item) => self.take_change(&item).map(Kind::Change),
            Kind::End(item) => self.take_end(&item).map(Kind::End),
        }
    }

    fn take_session(
        &mut self,
        item: &proto::SessionRecord,
    ) -> Result<proto::SessionRecord, &'static str> {
        self.close_session()?;
        let state = &self.state;
        let parameters = &self.state.widest;
        let id = SessionId::new(item.session).ok_or("the session's id is not valid")?;
        check(
            item.session > self.last_session_id && item.session < state.sessions.next_id(),
            "the session's id is out of order",
        )?;
        // Sessions and leases share one sequence of ids.
        check(state.sessions.lease(id.lease()).is_none(), "a lease has the session's id")?;
        check(
            (state.sessions.len() as u64) < parameters.sessions_max,
            "there are more sessions than the cluster allows",
        )?;
        let secret = item.secret_hash[..]
            .try_into()
            .map(SecretHash)
            .map_err(|_| "the session's secret hash must be 32 bytes long")?;
        check(state.sessions.with_secret(secret).is_none(), "two sessions have the same secret")?;
        // If the cluster allows short sessions, a keep-alive may have lowered the TTL below the
        // minimum. Such a session keeps the deadline of its earlier, longer TTL.
        let (ttl_us_min, longest_us) = if state.allows_short_sessions {
            (parameters.ttl_us_min.min(parameters.short_ttl_us_min()), parameters.ttl_us_max)
        } else {
            (parameters.ttl_us_min, item.ttl_us)
        };
        // A renewal sets the deadline to the clock, a safety margin of one tick, and the TTL.
        let deadline_us_max =
            state.clock_us.saturating_add(parameters.tick_us).saturating_add(longest_us);
        check(
            (ttl_us_min..=parameters.ttl_us_max).contains(&item.ttl_us)
                && item.deadline_us <= deadline_us_max,
            "the session's times are not valid",
        )?;
        check(
            item.epoch >= 1 && item.acked <= item.last_seq && item.last_seq < COUNTER_MAX,
            "the session's counters are not valid",
        )?;
        check(
            (1..=state.zxid.as_u64()).contains(&item.opened_zxid),
            "the session's zxid is not valid",
        )?;
        let opened = Zxid::new(item.opened_zxid);
        let mut session = Session::new(secret, item.ttl_us, item.deadline_us, opened);
        session.epoch = item.epoch;
        session.opener = NodeId::new(item.opener_node)
            .map(|node| Opener { node, boot_nonce: item.opener_nonce });
        session.last_seq = item.last_seq;
        session.acked = item.acked;
        session.keep_alive = item.keep_alive;
        let identities = identities_from_bytes(item.identities.clone())
            .map_err(|_| "the session's identities are not valid")?;
        session.set_identities(identities);
        let canonical = session_to_proto(id, &session);
        self.last_session_id = item.session;
        self.session = Some((id, session));
        Ok(canonical)
    }

    fn take_lease(
        &mut self,
        item: &proto::LeaseRecord,
    ) -> Result<proto::LeaseRecord, &'static str> {
        let parameters = self.state.widest;
        let state = &mut self.state;
        let (session_id, session) = self.session.as_mut().ok_or("the lease has no session")?;
        let id = LeaseId::new(item.lease).ok_or("the lease's id is not valid")?;
        check(item.session == session_id.as_u64(), "the lease belongs to another session")?;
        check(session.window_count() == 0, "a lease comes after a reply")?;
        check(
            // A lease is newer than its session. The leases of a session come in ascending order.
            id > session_id.lease()
                && session.leases.get_max().is_none_or(|max| *max < id)
                && state.sessions.lease(id).is_none()
                && item.lease < state.sessions.next_id(),
            "the lease's id is out of order",
        )?;
        session.leases.insert(id);
        check(
            session.leases.len() as u64 <= parameters.session_leases_max
                && (state.sessions.leases() as u64) < parameters.leases_max,
            "there are more leases than the cluster allows",
        )?;
        // A renewal sets the deadline to the clock, a safety margin of one tick, and the TTL.
        let deadline_us_max =
            state.clock_us.saturating_add(parameters.tick_us).saturating_add(item.ttl_us);
        check(
            (parameters.ttl_us_min..=parameters.ttl_us_max).contains(&item.ttl_us)
                && item.deadline_us <= deadline_us_max,
            "the lease's times are not valid",
        )?;
        check((1..=session.epoch).contains(&item.epoch), "the lease's epoch is not valid")?;
        let granted = Zxid::new(item.granted_zxid);
        check(granted > session.opened && granted <= state.zxid, "the lease's zxid is not valid")?;
        let lease = Lease {
            session: *session_id,
            ttl_us: item.ttl_us,
            deadline_us: item.deadline_us,
            epoch: item.epoch,
            keep_alive: item.keep_alive,
            granted,
            ephemerals: OrdSet::new(),
        };
        let canonical = lease_to_proto(id, &lease);
        state.sessions.insert_lease(id, lease);
        Ok(canonical)
    }

    fn take_reply(&mut self, item: proto::CachedReply) -> Result<proto::CachedReply, &'static str> {
        let parameters = &self.state.widest;
        let (id, session) = self.session.as_mut().ok_or("the reply has no session")?;
        check(item.session == id.as_u64(), "the reply belongs to another session")?;
        check(
            // The cached replies are those after `acked`, up to `last_seq`. `window_count` is the
            // number that has been read so far.
            item.seq == session.acked + session.window_count() + 1 && item.seq <= session.last_seq,
            "the reply is out of order",
        )?;
        let reply = item.reply.and_then(reply_from_proto).ok_or("the reply is not valid")?;
        check(
            reply.zxid >= session.opened && reply.zxid <= self.state.zxid,
            "the reply's zxid is not valid",
        )?;
        // 0 stands for no fingerprint.
        let fingerprint = NonZeroU64::new(item.fingerprint).map(Fingerprint);
        check(
            fingerprint.is_none() || self.state.rules().keeps_fingerprints,
            "a reply's fingerprint needs the rules of release 0.8 or later",
        )?;
        let canonical = cached_to_proto(*id, item.seq, &reply, fingerprint);
        session.restore(reply, fingerprint);
        check(
            session.window_count() <= parameters.window_count_max
                && session.window_bytes() <= parameters.window_bytes_max,
            "the session caches more replies than the cluster allows",
        )?;
        Ok(canonical)
    }

    /// Adds the session that is being read to the state, once all its leases and replies are read.
    fn close_session(&mut self) -> Result<(), &'static str> {
        let Some((id, mut session)) = self.session.take() else {
            return Ok(());
        };
        check(
            session.acked + session.window_count() == session.last_seq,
            "the previous session lacks replies",
        )?;
        if Mutant::RepliesNotRestored.active() {
            session.acknowledge(session.last_seq);
        } else if Mutant::DeadlinesNotRestored.active() {
            session.deadline_us = self.state.clock_us;
        }
        self.state.sessions.insert(id, session);
        Ok(())
    }

    fn take_znode(&mut self, item: proto::ZnodeRecord) -> Result<proto::ZnodeRecord, &'static str> {
        let path = path(&item.path).ok_or("the znode's path is not valid")?;
        let stat =
            item.stat.as_ref().and_then(stat_from_proto).ok_or("the znode's stat is not valid")?;
        let is_root = path.is_root();
        self.check_stat(&stat, &item, is_root)?;
        // A znode enters the tree only after its descendants, and is in `open` until then.
        let placed = self.state.tree.len() + self.batch.as_ref().map_or(0, Batch::len);
        let placed = (placed + self.open.len()) as u64;
        check(placed < self.state.widest.nodes_max, "there are more znodes than allowed")?;
        if is_root {
            check(placed == 0, "there is a second root")?;
        } else {
            // The order is depth-first, so the open znodes below the parent are complete.
            while self.open.last().map(|open| open.znode.path()) != path.parent_str() {
                check(!self.open.is_empty(), "the znode's parent is missing")?;
                self.close_znode()?;
            }
            let parent = self.open.last_mut().ok_or("the first znode is not the root")?;
            check(parent.znode.owner.is_none(), "an ephemeral znode has a child")?;
            let names = parent.names.get_or_insert_default();
            check(names.push(path.name()), "the znode is out of order")?;
        }
        if let Some(owner) = stat.owner {
            self.state.sessions.own(owner, path.shared());
        }
        let acl = stored_acl_from_bytes(&item.acl).ok_or("the znode's ACL is not valid")?;
        let canonical_acl = acl.as_ref().map(acl_to_bytes).unwrap_or_default();
        let acl = acl.and_then(StoredAcl::new);
        // `Special` has the attributes that few znodes use. Equal ones are shared with the parent.
        let special = Special::of_stat(acl, &stat, item.since_us);
        let parent = self.open.last().map(|open| &open.znode);
        let special = special.map(|special| match parent {
            Some(parent) => shared(special, parent),
            None => Arc::new(special),
        });
        let value = value_of(&path, &stat, &item.data, special);
        let earlier = self.earlier.as_ref().and_then(|tree| tree.get(path.as_str()));
        let value = match earlier {
            Some(earlier) if earlier.value == value => earlier.value.clone(),
            _ => value,
        };
        let znode = Znode::new(value, listing_of(&stat, item.next_sequence));
        let quota = item.quota.as_ref().map(quota_from_proto);
        let nodes = item.usage_nodes;
        let bytes = item.usage_bytes;
        check(quota.is_some() || (nodes, bytes) == (0, 0), "the znode's usage is not valid")?;
        self.open.push(Open {
            children: stat.children,
            names: None,
            usage: quota::znode_usage(znode.data().len()),
            metered: quota.map(|quota| Metered { quota, usage: Usage { nodes, bytes } }),
            znode,
        });
        Ok(proto::ZnodeRecord { stat: Some(stat_to_proto(&stat)), acl: canonical_acl, ..item })
    }

    /// Checks that a stat fits its item, the limits and the sessions.
    fn check_stat(
        &self,
        stat: &Stat,
        item: &proto::ZnodeRecord,
        is_root: bool,
    ) -> Result<(), &'static str> {
        let state = &self.state;
        let bytes = item.data.len() as u64;
        check(
            stat.data_length == bytes
                && bytes <= state.widest.payload_bytes_max
                && !(stat.null && bytes > 0),
            "the znode's data is not valid",
        )?;
        check(
            // Only the root was created at zxid 0.
            stat.czxid <= stat.mzxid.min(stat.pzxid)
                && stat.mzxid.max(stat.pzxid) <= state.zxid
                && (stat.czxid == Zxid::ZERO) == is_root,
            "the znode's zxids are not valid",
        )?;
        let counters = [stat.version, stat.cversion, stat.aversion, item.next_sequence];
        check(
            counters.into_iter().all(|counter| counter < COUNTER_MAX),
            "the znode's counters are not valid",
        )?;
        check(
            // `since_us` is the start of a TTL, or of an empty container's grace period. Neither an
            // ephemeral znode nor the root can have one.
            item.since_us <= state.clock_us
                && (!stat.is_transient || state.rules().has_transient_containers)
                && (item.since_us == 0 || stat.lifetime != Lifetime::Unlimited)
                && (stat.lifetime == Lifetime::Unlimited || (stat.owner.is_none() && !is_root)),
            "the znode's lifetime is not valid",
        )?;
        let Some(owner) = stat.owner else {
            return Ok(());
        };
        let lease = state.sessions.lease(owner);
        let id = lease.map_or(owner.session(), |lease| lease.session);
        let session = state.sessions.get(id).ok_or("the znode's owner is missing")?;
        // A lease can own znodes that were created in the transaction that granted it.
        let czxid_min = lease.map_or(session.opened.next(), |lease| lease.granted);
        check(
            czxid_min <= stat.czxid && stat.children == 0 && !is_root,
            "the ephemeral znode is not valid",
        )?;
        check(
            session.owned < state.widest.ephemerals_max,
            "a session has more ephemeral znodes than the cluster allows",
        )
    }

    /// Finishes the innermost open znode, once all its descendants have been read.
    fn close_znode(&mut self) -> Result<(), &'static str> {
        if let Some(mut open) = self.open.pop() {
            if let Some(names) = open.names {
                open.znode.set_children(names.finish());
            }
            check(
                open.znode.children() == open.children,
                "a previous znode has the wrong number of children",
            )?;
            if let Some(metered) = open.metered {
                check(metered.usage == open.usage, "a previous znode has the wrong quota usage")?;
                self.state.tree.replace_quota(&Arc::from(open.znode.path()), Some(metered));
            }
            if let Some(parent) = self.open.last_mut() {
                parent.usage.nodes += open.usage.nodes;
                parent.usage.bytes += open.usage.bytes;
            }
            match &mut self.batch {
                Some(batch) => self.state.tree.place_later(batch, open.znode),
                None => _ = self.state.tree.place(open.znode),
            }
        }
        Ok(())
    }

    /// Validates a change and undoes it in `past`, where all later changes are already undone.
    fn take_change(
        &mut self,
        item: &proto::ChangeRecord,
    ) -> Result<proto::ChangeRecord, &'static str> {
        let state = &mut self.state;
        // The changes come newest first, so none may be later than the previous item.
        let zxid_max = state.history.first().map_or(state.zxid, |change| change.zxid).as_u64();
        check(
            item.zxid > state.history.floor().as_u64() && item.zxid <= zxid_max,
            "the change's zxid is not valid",
        )?;
        let past = self.past.get_or_insert_with(|| state.tree.clone());
        let change = decode_and_undo(item, past, state.clock_us, &state.widest)?;
        let canonical = change_to_proto(&change);
        state.history.push_front(change);
        // Applying a command trims the history to the current limits, so `widest` is not needed.
        check(
            state.history.fits(&state.parameters),
            "there are more changes than the cluster keeps",
        )?;
        Ok(canonical)
    }

    fn take_end(&mut self, item: &proto::SnapshotEnd) -> Result<proto::SnapshotEnd, &'static str> {
        let canonical = end_to_proto(&self.state, self.head_crc);
        check(
            (canonical.sessions, canonical.leases, canonical.znodes, canonical.changes)
                == (item.sessions, item.leases, item.znodes, item.changes),
            "the record counts do not match the snapshot",
        )?;
        check(canonical.head_crc == item.head_crc, "the checksum of the head does not match")?;
        // These deliberate bugs change the state, and are meant for the simulator's other checks.
        let ignores_digest =
            Mutant::RepliesNotRestored.active() || Mutant::DeadlinesNotRestored.active();
        check(canonical == *item || ignores_digest, "the digest does not match the decoded state")?;
        check(canonical.znodes > 0, "the root is missing")?;
        Ok(*item)
    }
}

/// Decodes the cluster wait. Both of its fields are 0 if automatic recovery is off.
fn decode_recovery(head: &proto::SnapshotHead) -> Result<Option<ClusterWait>, &'static str> {
    if head.recovery_seconds == 0 && head.recovery_zxid == 0 {
        return Ok(None);
    }
    let wait = RecoveryWait::decode(head.recovery_seconds)
        .ok_or("the wait before a recovery is not valid")?;
    Ok(Some(ClusterWait { wait, zxid: Zxid::new(head.recovery_zxid) }))
}

/// A znode for which more descendants may follow.
struct Open {
    /// The number of children according to the stat.
    children: u64,
    /// The children that have been read so far.
    names: Option<Box<NamesBuilder>>,
    /// The usage of the znode and its descendants read so far.
    usage: Usage,
    /// The recorded quota and usage.
    metered: Option<Metered>,
    znode: Znode,
}

/// The parts of a snapshot, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Sessions,
    Znodes,
    Changes,
    End,
}

pub(super) fn value_of(
    path: &Path,
    stat: &Stat,
    data: &[u8],
    special: Option<Arc<Special>>,
) -> Value {
    let attributes = Attributes {
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        ctime_ms: stat.ctime_ms,
        mtime_ms: stat.mtime_ms,
        version: stat.version,
        owner: stat.owner,
        special,
    };
    Value::new(path.as_str(), attributes, (!stat.null).then_some(data))
}

pub(super) fn listing_of(stat: &Stat, next_sequence: u64) -> Listing {
    Listing { pzxid: stat.pzxid, cversion: stat.cversion, next_sequence }
}

/// The value of `next_session` once all ids of sessions and leases, which have 56 bits, are used.
const NEXT_SESSION_MAX: u64 = 1 << 56;
