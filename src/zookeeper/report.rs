//! Responses to four-letter words.
//!
//! Tools parse these responses, so names and formats are ZooKeeper's. A value that has no
//! counterpart here is a constant.
//!
//! JVM-specific values are omitted. Long responses are truncated at a line boundary: see
//! [`WORD_BYTES_MAX`].

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Write as _,
    time::Duration,
};

use foldhash::fast::FixedState;

use crate::{
    base::{
        id::{LeaseId, SessionId},
        op::LeaseStat,
    },
    core::{
        namespace::View,
        node::{NotReady, Role, Status},
    },
    zookeeper::{
        client_socket::ClientSocket,
        machine,
        monitor::NOT_ESTABLISHED,
        options::ListenerOptions,
        servers::Numbering,
        traffic::{Latency, Traffic},
        watches::Watches,
        words::Word,
    },
};

/// The server state from which responses are rendered.
pub(super) struct ServerReport<'a> {
    pub(super) status: &'a Status,
    /// A view of the tree, which only `dump` needs.
    pub(super) view: Option<&'a View>,
    pub(super) options: &'a ListenerOptions,
    /// The contents of `/zookeeper/config`.
    pub(super) config: &'a str,
    pub(super) plain_port: Option<u16>,
    pub(super) secure_port: Option<u16>,
    pub(super) client_sockets: &'a HashMap<u64, ClientSocket, FixedState>,
    pub(super) watches: &'a Watches,
    /// Totals for all connections since startup or the last reset.
    pub(super) traffic: &'a Traffic,
    /// The number of connections that were refused, usually because there were too many.
    pub(super) rejected: u64,
    pub(super) uptime: Duration,
    /// The current time, in milliseconds since the Unix epoch.
    pub(super) wall_ms: u64,
}

/// Returns whether the member knows a leader, has not stopped, and waits for nothing that keeps it
/// from taking part.
pub(super) fn is_serving(status: &Status) -> bool {
    status.leader.is_some() && status.ended.is_none() && status.waiting.is_none()
}

/// Returns whether the member answers `word`, instead of reporting that it does not serve.
///
/// The words that scripts use as health checks require readiness. The others only require
/// `is_serving`, because they help to find out why a member lags or has a full disk.
///
/// `is_established` tells whether the listener has created `/zookeeper/config`.
pub(super) fn can_answer(word: Word, status: &Status, is_established: bool) -> bool {
    match word {
        Word::Isro | Word::Srvr | Word::Stat => status.check_ready().is_ok() && is_established,
        _ => is_serving(status),
    }
}

/// Returns the reason that the member is not serving. Returns `None` if it serves, or if it only
/// lacks a leader, for which the response is ZooKeeper's plain `NOT_SERVING`.
pub(super) fn not_serving_reason(status: &Status, is_established: bool) -> Option<String> {
    match status.check_ready() {
        Ok(()) => (!is_established).then(|| NOT_ESTABLISHED.to_owned()),
        Err(NotReady::NoLeader) => None,
        Err(cause) => Some(cause.to_string()),
    }
}

/// Returns the response to a word that does not need the member's status.
pub(super) fn local_text(word: Word) -> String {
    match word {
        Word::Ruok => "imok".into(),
        Word::Envi => machine::environment(VERSION),
        // The only other such word is `gtmk`, which asks for ZooKeeper's trace mask. There is no
        // such tracing here.
        _ => "0".into(),
    }
}

impl ServerReport<'_> {
    /// Renders the response to `word`. The documentation of `Word` says what each one reports.
    pub(super) fn text(&self, word: Word) -> String {
        match word {
            Word::Ruok | Word::Envi | Word::Gtmk => local_text(word),
            // Members have no read-only mode.
            Word::Isro => "rw".into(),
            Word::Conf => self.conf(),
            Word::Cons => self.connections(Detail::Whole) + "\n",
            Word::Crst => "Connection stats reset.\n".into(),
            Word::Srst => "Server stats reset.\n".into(),
            Word::Dirs => self.dirs(),
            Word::Dump => self.dump(),
            Word::Hash => {
                let zxid = self.status.zxid.as_u64();
                let digest = self.status.digest;
                // Java prints the digest as a signed number.
                format!("{zxid:x}: {}\n", digest as i64)
            }
            Word::Mntr => self.monitor(),
            Word::Srvr => format!("Zookeeper version: {VERSION}\n{}", self.server()),
            Word::Stat => {
                let clients = self.connections(Detail::Brief);
                format!("Zookeeper version: {VERSION}\nClients:\n{clients}\n{}", self.server())
            }
            Word::Wchc => self.watches_by_session(),
            Word::Wchp => self.watches_by_path(),
            Word::Wchs => {
                let (connections, paths, watches) = self.watches.summary();
                let connections = format!("{connections} connections watching {paths} paths");
                format!("{connections}\nTotal watches:{watches}\n")
            }
        }
    }

    fn mode(&self) -> &'static str {
        match self.status.role {
            Role::Leader if self.status.members.len() == 1 => "standalone",
            Role::Leader => "leader",
            Role::Learner => "observer",
            _ => "follower",
        }
    }

    fn outstanding(&self) -> usize {
        self.client_sockets.values().map(|socket| socket.connection.pending()).sum()
    }

    /// Renders the summary that `srvr` and `stat` share.
    fn server(&self) -> String {
        let Latency { min_ms, max_ms, .. } = self.traffic.latency;
        let mut out = String::new();
        let average = self.traffic.latency.average_ms();
        let _ = writeln!(out, "Latency min/avg/max: {min_ms}/{average:?}/{max_ms}");
        let _ = writeln!(out, "Received: {}", self.traffic.received);
        let _ = writeln!(out, "Sent: {}", self.traffic.sent);
        let _ = writeln!(out, "Connections: {}", self.client_sockets.len());
        let _ = writeln!(out, "Outstanding: {}", self.outstanding());
        let _ = writeln!(out, "Zxid: {:#x}", self.status.zxid.as_u64());
        let _ = writeln!(out, "Mode: {}", self.mode());
        let _ = writeln!(out, "Node count: {}", self.status.znodes);
        out
    }

    /// Renders one line for each connection, oldest first.
    fn connections(&self, detail: Detail) -> String {
        let mut ids: Vec<u64> = self.client_sockets.keys().copied().collect();
        ids.sort_unstable();
        let mut out = String::new();
        for socket in ids.iter().filter_map(|id| self.client_sockets.get(id)) {
            connection(socket, detail, &mut out);
            if truncate_if_long(&mut out) {
                break;
            }
        }
        out
    }

    /// Renders `conf`, with the names of ZooKeeper's settings. -1 stands for one that is not set.
    fn conf(&self) -> String {
        let status = self.status;
        let connection = &self.options.connection;
        let mut out = String::new();
        let mut put = |name: &str, value: String| {
            let _ = writeln!(out, "{name}={value}");
        };
        let port = |port: Option<u16>| port.map_or("-1".into(), |port| port.to_string());
        put("clientPort", port(self.plain_port));
        put("secureClientPort", port(self.secure_port));
        if let Some(dir) = &self.options.data_dir {
            put("dataDir", dir.display().to_string());
        }
        put("dataDirSize", status.disk.snapshot_bytes.to_string());
        if let Some(dir) = &self.options.data_dir {
            put("dataLogDir", dir.display().to_string());
        }
        put("dataLogSize", status.disk.log_bytes.to_string());
        // ZooKeeper's minimum session timeout is two of its ticks, so derive a tick from that.
        put("tickTime", (connection.timeout_min.as_millis() / 2).to_string());
        put("maxClientCnxns", self.options.connections_of_address_max.to_string());
        put("minSessionTimeout", connection.timeout_min.as_millis().to_string());
        put("maxSessionTimeout", connection.timeout_max.as_millis().to_string());
        put("clientPortListenBacklog", "-1".into());
        // A server's number (`myid`) stays the same when it takes a new member id.
        let numbering = Numbering(status.id_modulus);
        put("serverId", numbering.number(status.id).to_string());
        // A standalone ZooKeeper server does not report the remaining values.
        if status.members.len() > 1 {
            let own_port =
                self.options.servers.get(&status.id).and_then(|address| address.peer_port());
            if let Some(port) = own_port {
                // Members have no separate port for elections.
                put("electionPort", "0".into());
                put("quorumPort", port.to_owned());
            }
            // ZooKeeper has 0 for a participant, and 1 for an observer.
            put("peerType", u8::from(status.role == Role::Learner).to_string());
            out += "membership: \n";
            out += &numbering.config(self.config);
        }
        out
    }

    fn dirs(&self) -> String {
        let disk = self.status.disk;
        format!("datadir_size: {}\nlogdir_size: {}\n", disk.snapshot_bytes, disk.log_bytes)
    }

    /// Lists the sessions and their ephemeral znodes. The leader groups sessions by the tick in
    /// which they expire, and other members list their timeouts.
    fn dump(&self) -> String {
        let leases = self.leases();
        // Each session has one lease whose id equals the session's. Other leases are not sessions.
        let is_session = |stat: &&LeaseStat| stat.lease == stat.session.lease();
        let sessions: Vec<&LeaseStat> = leases.iter().filter(is_session).collect();
        let mut out = String::from("SessionTracker dump:\n");
        if self.status.role == Role::Leader {
            self.dump_deadlines(&sessions, &mut out);
        } else {
            let _ = writeln!(out, "Global Sessions({}):", self.status.sessions);
            for stat in &sessions {
                let session = stat.session.as_u64();
                let ms = stat.ttl.as_millis();
                let _ = writeln!(out, "{session:#x}\t{ms}ms");
            }
        }
        // `nodes` is the number of ephemeral znodes that a session or lease owns.
        let mut owners = leases.iter().filter(|stat| stat.nodes > 0).peekable();
        let mut owned = String::new();
        let mut count = 0;
        while let Some(owner) = owners.next_if(|_| owned.len() < WORD_BYTES_MAX) {
            let _ = writeln!(owned, "{:#x}:", owner.lease.as_u64());
            self.dump_owned(owner.lease, &mut owned);
            count += 1;
        }
        let _ = writeln!(out, "ephemeral nodes dump:\nSessions with Ephemerals ({count}):");
        out += &owned;
        truncate_if_long(&mut out);
        out += "Connections dump:\n";
        out
    }

    /// Returns the first sessions and leases, up to about [`DUMPED_LEASES_MAX`].
    fn leases(&self) -> Vec<LeaseStat> {
        let mut all: Vec<LeaseStat> = Vec::new();
        let Some(view) = self.view else { return all };
        while all.len() < DUMPED_LEASES_MAX {
            let page = view.leases(all.last().map(|stat| stat.lease)).unwrap_or_default();
            if page.is_empty() {
                break;
            }
            all.extend(page);
        }
        all
    }

    /// Lists the sessions by their expiry, which ZooKeeper rounds up to its next tick.
    fn dump_deadlines(&self, sessions: &[&LeaseStat], out: &mut String) {
        // As in `conf`, a tick is half of the minimum session timeout.
        let tick_ms = u64::try_from(self.options.connection.timeout_min.as_millis() / 2);
        let tick_ms = tick_ms.unwrap_or(1).max(1);
        let mut sets: BTreeMap<u64, Vec<SessionId>> = BTreeMap::new();
        for stat in sessions {
            let left_ms = u64::try_from(stat.remaining.as_millis()).unwrap_or(u64::MAX);
            let due_ms = self.wall_ms.saturating_add(left_ms) / tick_ms * tick_ms;
            sets.entry(due_ms.saturating_add(tick_ms)).or_default().push(stat.session);
        }
        let _ = writeln!(out, "Session Sets ({})/({}):", sets.len(), self.status.sessions);
        for (due_ms, set) in &sets {
            let _ = writeln!(out, "{} expire at {}:", set.len(), machine::date(*due_ms));
            for session in set {
                let _ = writeln!(out, "\t{:#x}", session.as_u64());
            }
        }
    }

    /// Lists the ephemeral znodes of a session or lease.
    fn dump_owned(&self, lease: LeaseId, out: &mut String) {
        let Some(view) = self.view else { return };
        let mut after = None;
        while let Ok(page) = view.owned(lease, after.as_ref()) {
            for path in &page.paths {
                let _ = writeln!(out, "\t{path}");
            }
            after = page.resume;
            if after.is_none() || out.len() >= WORD_BYTES_MAX {
                break;
            }
        }
    }

    fn session_of(&self, connection: u64) -> Option<SessionId> {
        self.client_sockets.get(&connection)?.connection.session().map(|attached| attached.session)
    }

    fn watches_by_session(&self) -> String {
        let mut out = String::new();
        for (connection, paths) in self.watches.by_connection() {
            let Some(session) = self.session_of(connection) else { continue };
            let mut paths = paths.peekable();
            if paths.peek().is_some() {
                let _ = writeln!(out, "{:#x}", session.as_u64());
            }
            while let Some(path) = paths.next_if(|_| out.len() < WORD_BYTES_MAX) {
                let _ = writeln!(out, "\t{path}");
            }
            if truncate_if_long(&mut out) {
                break;
            }
        }
        out + "\n"
    }

    fn watches_by_path(&self) -> String {
        let mut out = String::new();
        for (path, connections) in self.watches.by_path() {
            let _ = writeln!(out, "{path}");
            for session in connections.into_iter().filter_map(|id| self.session_of(id)) {
                let _ = writeln!(out, "\t{:#x}", session.as_u64());
            }
            if truncate_if_long(&mut out) {
                break;
            }
        }
        out + "\n"
    }

    /// Renders `mntr`, with one name and value per line.
    fn monitor(&self) -> String {
        let status = self.status;
        let traffic = self.traffic;
        let mut out = String::new();
        let mut put = |name: &str, value: &dyn std::fmt::Display| {
            let _ = writeln!(out, "zk_{name}\t{value}");
        };
        put("version", &VERSION);
        put("server_state", &self.mode());
        put("ephemerals_count", &status.ephemerals);
        put("num_alive_connections", &self.client_sockets.len());
        put("outstanding_requests", &self.outstanding());
        put("znode_count", &status.znodes);
        put("global_sessions", &status.sessions);
        put("local_sessions", &0);
        put("packets_sent", &traffic.sent);
        put("packets_received", &traffic.received);
        put("bytes_received_count", &traffic.received_bytes);
        put("connection_rejected", &self.rejected);
        // ZooKeeper reports the sum of its two tables, of data watches and of child watches.
        put("watch_count", &self.watches.len_in_tables());
        put("approximate_data_size", &status.tree_bytes);
        put("uptime", &self.uptime.as_millis());
        let (open, max) = machine::descriptors();
        if let Some(open) = open {
            put("open_file_descriptor_count", &open);
        }
        if let Some(max) = max {
            put("max_file_descriptor_count", &max);
        }
        let reads_and_updates =
            [("readlatency", traffic.reads), ("updatelatency", traffic.updates)];
        for (name, latency) in [("latency", traffic.latency)].into_iter().chain(reads_and_updates) {
            put(&format!("avg_{name}"), &format!("{:?}", latency.average_ms()));
            put(&format!("min_{name}"), &latency.min_ms);
            put(&format!("max_{name}"), &latency.max_ms);
        }
        for (name, latency) in reads_and_updates {
            put(&format!("cnt_{name}"), &latency.count);
            put(&format!("sum_{name}"), &latency.sum_ms);
        }
        if status.members.len() > 1 {
            out += &self.monitor_ensemble();
        }
        out
    }

    /// Renders the values of `mntr` that a standalone ZooKeeper server does not have.
    fn monitor_ensemble(&self) -> String {
        let status = self.status;
        let voters = status.members.values().filter(|member| member.voter).count();
        let is_voter = |id| status.members.get(id).is_some_and(|member| member.voter);
        // On the leader, `status.synced` has the peers that have caught up.
        let synced = status.synced.iter().filter(|id| is_voter(id)).count();
        let observers = status.synced.len() - synced;
        let peer_state = match status.role {
            Role::Leader => "leading",
            Role::Learner => "observing",
            _ => "following",
        };
        // `broadcast` is the phase of ZooKeeper's protocol in which a server is in normal
        // operation.
        let mut out =
            format!("zk_peer_state\t{peer_state} - broadcast\nzk_quorum_size\t{voters}\n");
        if status.role == Role::Leader {
            for (name, value) in [
                // ZooKeeper calls this value `followers` up to 3.5, and `learners` since then.
                ("followers", status.synced.len()),
                ("learners", status.synced.len()),
                ("synced_followers", synced),
                ("synced_non_voting_followers", 0),
                ("synced_observers", observers),
                ("pending_syncs", 0),
            ] {
                let _ = writeln!(out, "zk_{name}\t{value}");
            }
        }
        out
    }
}

/// The level of detail in a connection listing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// For `stat`: the address and the packet counts.
    Brief,
    /// For `cons`: also the session and the latencies.
    Whole,
}

/// Appends the line for one connection.
fn connection(socket: &ClientSocket, detail: Detail, out: &mut String) {
    let traffic = &socket.traffic;
    // A connection without a session may take no input because it waits for its session, or for the
    // response to a four-letter word. That is not throttling.
    let is_unthrottled = socket.connection.session().is_none() || socket.connection.wants_input();
    // ZooKeeper prints the socket's interest set here, which is 1 while it is being read.
    let interest = u8::from(is_unthrottled);
    let queued = socket.connection.pending();
    let received = traffic.received;
    let sent = traffic.sent;
    let _ =
        write!(out, " /{}[{interest}](queued={queued},recved={received},sent={sent}", socket.peer);
    if detail == Detail::Whole {
        session_details(socket, out);
    }
    *out += ")\n";
}

/// Appends the session and the latencies of a connection, if it has a session.
fn session_details(socket: &ClientSocket, out: &mut String) {
    let Some(session) = socket.connection.session() else { return };
    let traffic = &socket.traffic;
    let last = traffic.last;
    // In ZooKeeper's abbreviations, `est` is the time of the accept and `to` the timeout. The
    // prefix `l` marks the last operation, xid, zxid, time of response and latency.
    let op = last.map_or("NA", |last| last.op);
    let _ = write!(out, ",sid={:#x},lop={op}", session.session.as_u64());
    let _ = write!(out, ",est={},to={}", socket.accepted_at_ms, session.ttl.as_millis());
    if let Some(xid) = last.and_then(|last| last.xid) {
        let _ = write!(out, ",lcxid={xid:#x}");
    }
    let zxid = last.map_or(-1, |last| last.zxid);
    let at_ms = last.map_or(0, |last| last.at.as_millis());
    let Latency { min_ms, max_ms, count, sum_ms } = traffic.latency;
    let latency_ms = last.map_or(0, |last| last.latency_ms);
    let average_ms = sum_ms.checked_div(count).unwrap_or(0);
    let _ = write!(out, ",lzxid={zxid:#x},lresp={at_ms},llat={latency_ms}");
    let _ = write!(out, ",minlat={min_ms},avglat={average_ms},maxlat={max_ms}");
}

/// Truncates an oversized response after its last complete line. Returns whether it did so.
fn truncate_if_long(out: &mut String) -> bool {
    if out.len() < WORD_BYTES_MAX {
        return false;
    }
    let last_newline = out.as_bytes()[..WORD_BYTES_MAX].iter().rposition(|byte| *byte == b'\n');
    let end = last_newline.map_or(0, |at| at + 1);
    out.truncate(end);
    *out += "...\n";
    true
}

/// The response while there is no leader.
pub(super) const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";
/// The reported version, from which clients infer the supported features.
const VERSION: &str = "3.9.0-quorate, built on 2026-01-01 00:00 UTC";
/// The maximum size of a response. A truncated response ends with `...`.
const WORD_BYTES_MAX: usize = 4 << 20;
/// The maximum number of sessions and leases that `dump` examines.
const DUMPED_LEASES_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_behind_a_whole_line() {
        let line = "x".repeat(99) + "\n";
        // As many lines of 100 bytes as stay below the limit.
        let mut text = line.repeat(WORD_BYTES_MAX / 100);
        let short = text.clone();
        assert!(!truncate_if_long(&mut text) && text == short);
        text += &line;
        assert!(truncate_if_long(&mut text));
        assert_eq!(text, short + "...\n");
    }
}
