//! Keeps the configuration in step with the membership, as ZooKeeper does after a `reconfig`.
//!
//! A server with an empty disk knows only its configuration. If that lacked the servers that were
//! added later, it could start a second cluster.
//!
//! Invariant: a line is removed, or a participant made an observer, only after this process has
//! seen that change. The configuration may list servers that have yet to join, as after a restore.
//! The addresses in a line are the operator's, and are never changed.
//!
//! `dynamicConfigFile` has a line `server.N` for each participant (voter) and observer (learner). A
//! server that has lost its store can briefly have two member ids.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use quorate::{
    NodeId,
    internal::{Fs as _, OsFs},
    status::Status,
    zookeeper::ServerAddress,
};

use super::server::{Options, RecordedAddresses, numbered};
use crate::{console, properties};

/// The writer of `dynamicConfigFile`.
pub(super) struct DynamicConfig {
    file: Option<PathBuf>,
    /// The option that lists the servers, for an operator who has to edit it.
    source: String,
    /// Whether each server that the configuration lists is a participant there.
    configured: BTreeMap<u64, bool>,
    /// The servers of the last status.
    servers: Servers,
    /// The changes that are not in the configuration yet. `None` removes a line.
    unwritten: BTreeMap<u64, Option<Edit>>,
    /// The last warning that was printed, which is not repeated.
    reported: String,
}

/// The members, by server number.
type Servers = BTreeMap<u64, Server>;

#[derive(Clone, PartialEq, Eq, Debug)]
struct Server {
    /// The member id that votes, if one does.
    voter: Option<NodeId>,
    /// All its member ids. There are two while a new store replaces a lost one.
    ids: Vec<NodeId>,
    address: Option<ServerAddress>,
}

/// The content that a server's line must get.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Edit {
    votes: bool,
    /// The addresses of a server that the configuration does not list.
    address: Option<ServerAddress>,
}

impl DynamicConfig {
    pub(super) fn new(options: &Options) -> Self {
        let is_observer = |id: &NodeId| options.is_observer(*id);
        let configured = options.servers().into_keys().chain(options.id);
        let settings = &options.zoo_cfg;
        Self {
            file: settings.dynamic_file.clone(),
            source: settings.dynamic_file.as_ref().or(settings.file.as_ref()).map_or_else(
                || "--peers and --observers".to_owned(),
                |file| file.display().to_string(),
            ),
            configured: configured.map(|id| (numbered::server(id), !is_observer(&id))).collect(),
            servers: Servers::new(),
            unwritten: BTreeMap::new(),
            reported: String::new(),
        }
    }

    /// Writes the changes in the membership to the file, or asks the operator to make them.
    pub(super) fn update(&mut self, status: &Status, recorded: &RecordedAddresses) {
        // A server that has not joined yet does not know the membership.
        if !status.belongs {
            return;
        }
        self.observe(servers(status, recorded));
        if self.unwritten.is_empty() {
            return;
        }
        // After a complete write, the warning is forgotten, so that it is printed if it recurs.
        let problem = match self.write() {
            Ok(()) if self.unwritten.is_empty() => return self.reported.clear(),
            Ok(()) => "their addresses are not known".to_owned(),
            Err(problem) => problem,
        };
        let request = format!(
            "warning: the ensemble has changed, and the configuration does not show that \
             ({problem}). If this server loses its disk, it could start a second cluster. \
             In {}: {}",
            self.source,
            self.describe_edits()
        );
        if request != self.reported {
            console::log(&request);
            self.reported = request;
        }
    }

    /// Derives the edits from the difference to the configuration, and to the last status.
    fn observe(&mut self, servers: Servers) {
        // These servers have been removed since the last status.
        for number in self.servers.keys().filter(|number| !servers.contains_key(number)) {
            self.unwritten.remove(number);
            if self.configured.contains_key(number) {
                self.unwritten.insert(*number, None);
            }
        }
        for (&number, server) in &servers {
            let before = self.servers.get(&number);
            let listed_as_voter = self.configured.get(&number).copied();
            // A server is demoted only if the same id has stopped voting. A learner under another
            // id is replacing the voter, and is promoted next.
            let is_demoted = server.voter.is_none()
                && before
                    .and_then(|before| before.voter)
                    .is_some_and(|id| server.ids.contains(&id));
            let pending = self.unwritten.get(&number).and_then(Option::as_ref);
            let was_participant = pending.map(|edit| edit.votes).or(listed_as_voter);
            // A server that is listed as a participant, but is a learner and was not seen to be
            // demoted, may have yet to be promoted. Its line keeps that role.
            let votes = server.voter.is_some() || was_participant == Some(true) && !is_demoted;
            let needs_address = listed_as_voter.is_none();
            if needs_address || listed_as_voter != Some(votes) {
                let address = if needs_address { server.address.clone() } else { None };
                self.unwritten.insert(number, Some(Edit { votes, address }));
            } else {
                self.unwritten.remove(&number);
            }
        }
        self.servers = servers;
    }

    /// Writes the edits to the file, except for those that need addresses which are not known.
    fn write(&mut self) -> Result<(), String> {
        let file = self.file.clone().ok_or("there is no dynamicConfigFile")?;
        let failed =
            |why: &dyn std::fmt::Display| format!("cannot write {}: {why}", file.display());
        let bytes = crate::input::read_small(&file).map_err(|error| failed(&error))?;
        let mut lines =
            properties::parse(&properties::decode(&bytes)).map_err(|why| failed(&why))?;
        // A value that was not decoded would be written back as another.
        for (key, value) in &lines {
            properties::check(key, value).map_err(|why| failed(&why))?;
        }
        let mut written = Vec::new();
        for (&number, edit) in &self.unwritten {
            if apply(&mut lines, number, edit.as_ref(), self.servers.get(&number)) {
                written.push(number);
            }
        }
        if written.is_empty() {
            return Ok(());
        }
        let text: String = lines.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        // Parsing has removed the escapes of Java properties, so backslashes need theirs again.
        replace(&file, &text.replace('\\', "\\\\")).map_err(|error| failed(&error))?;
        for number in written {
            match self.unwritten.remove(&number).flatten() {
                Some(edit) => self.configured.insert(number, edit.votes),
                None => self.configured.remove(&number),
            };
        }
        Ok(())
    }

    fn describe_edits(&self) -> String {
        let describe = |(number, edit): (&u64, &Option<Edit>)| match edit {
            None => format!("remove server {number}"),
            Some(Edit { votes, address: Some(address) }) => {
                format!("list `server.{number}={}`", line(address, *votes))
            }
            Some(Edit { votes, address: None }) => {
                format!("list server {number} as {}", role(*votes))
            }
        };
        self.unwritten.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

/// Groups the members by server number. `recorded` has the addresses in `/zookeeper/config`.
fn servers(status: &Status, recorded: &RecordedAddresses) -> Servers {
    let mut servers = Servers::new();
    for (&id, member) in &status.members {
        let empty = Server { voter: None, ids: Vec::new(), address: None };
        let server = servers.entry(numbered::server(id)).or_insert(empty);
        server.ids.push(id);
        server.voter = server.voter.or(member.voter.then_some(id));
        // No other machine finds a server at a wildcard address.
        let is_routable = |address: &&ServerAddress| {
            !address.peer.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_unspecified())
        };
        server.address = server.address.take().or(recorded.get(&id).filter(is_routable).cloned());
    }
    servers
}

/// Edits the line of a server. Returns `false` if it needs addresses that are not known.
fn apply(
    lines: &mut Vec<(String, String)>,
    number: u64,
    edit: Option<&Edit>,
    server: Option<&Server>,
) -> bool {
    let is_own =
        |key: &str| key.strip_prefix("server.").and_then(|n| n.parse().ok()) == Some(number);
    let Some(Edit { votes, .. }) = edit else {
        lines.retain(|(key, _)| !is_own(key));
        return true;
    };
    // As in Java, the last line with a key counts.
    let existing = lines.iter_mut().rfind(|(key, _)| is_own(key));
    let known = server.and_then(|server| server.address.as_ref());
    match (existing, known) {
        (Some((_, value)), _) => *value = with_role(value, *votes),
        (None, Some(address)) => lines.push((format!("server.{number}"), line(address, *votes))),
        (None, None) => return false,
    }
    true
}

fn line(address: &ServerAddress, votes: bool) -> String {
    let client = address.client.as_ref().map(|client| format!(";{client}")).unwrap_or_default();
    format!("{}:{}:{}{client}", address.peer, address.election, role(votes))
}

/// Replaces the role in the value of a `server.N` line, and keeps all of its addresses.
fn with_role(value: &str, votes: bool) -> String {
    // The value is `HOST:PORT:PORT[:ROLE]`, possibly several with `|`, and then `;` and client
    // ports.
    let (addresses, clients) = value.split_at(value.find(';').unwrap_or(value.len()));
    let replace = |address: &str| {
        let address = address.trim();
        let is_role =
            |last: &str| [true, false].map(role).iter().any(|role| last.eq_ignore_ascii_case(role));
        let ports = address.rsplit_once(':').filter(|(_, last)| is_role(last));
        format!("{}:{}", ports.map_or(address, |(ports, _)| ports), role(votes))
    };
    addresses.split('|').map(replace).collect::<Vec<_>>().join("|") + clients
}

fn role(votes: bool) -> &'static str {
    if votes { "participant" } else { "observer" }
}

/// Replaces the contents of a file durably, and atomically unless only the file itself is writable.
fn replace(file: &Path, text: &str) -> io::Result<()> {
    // A rename would otherwise replace a symbolic link, and not the file that it leads to.
    let file = fs::canonicalize(file)?;
    let permissions = fs::metadata(&file)?.permissions();
    if permissions.readonly() {
        return Err(io::Error::other("it is read-only"));
    }
    // Opening comes first, so that a file that this process may not write is not replaced by a
    // rename either.
    let mut in_place = File::options().write(true).open(&file)?;
    let mut staged = file.clone().into_os_string();
    staged.push(".new");
    let staged = PathBuf::from(staged);
    let rename = || {
        // A leftover file of this name is removed and not overwritten, because it may be a link to
        // another file.
        let _ = fs::remove_file(&staged);
        let mut new = File::create_new(&staged)?;
        new.set_permissions(permissions)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        OsFs.rename(&staged, &file)
    };
    let Err(error) = rename() else {
        return file.parent().map_or(Ok(()), |dir| OsFs.sync_dir(dir));
    };
    let _ = fs::remove_file(&staged);
    // On a full disk, a write in place could leave half a file.
    if error.kind() == io::ErrorKind::StorageFull {
        return Err(error);
    }
    // The directory is read-only, or the file is mounted by itself.
    in_place.write_all(text.as_bytes())?;
    in_place.set_len(text.len() as u64)?;
    in_place.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A later member id of server 2. A server's number is its id modulo 10^12.
    const REPLACEMENT: u64 = 7_000_000_000_002;

    /// Writes `text` to `file`, and returns its writer. `configured` has the number of each listed
    /// server, and whether it is a participant.
    fn config(file: &Path, text: &str, configured: &[(u64, bool)]) -> DynamicConfig {
        fs::write(file, text).unwrap();
        DynamicConfig {
            file: Some(file.to_owned()),
            configured: configured.iter().copied().collect(),
            ..DynamicConfig::new(&Options::default())
        }
    }

    /// Lets `config` observe a membership, and returns the content of its file afterwards. Each
    /// member is its id, whether it votes, and its recorded host, which is empty if unknown. A
    /// recorded address has the peer port 1 and the election port 0.
    fn see(config: &mut DynamicConfig, members: &[(u64, bool, &str)]) -> String {
        let server = |&(id, votes, host): &(u64, bool, &str)| {
            let id = NodeId::new(id).unwrap();
            let address = (!host.is_empty()).then(|| ServerAddress::new(format!("{host}:1")));
            (numbered::server(id), Server { voter: votes.then_some(id), ids: vec![id], address })
        };
        config.observe(members.iter().map(server).collect());
        let _ = config.write();
        fs::read_to_string(config.file.as_ref().unwrap()).unwrap()
    }

    #[test]
    fn the_file_follows_each_change_that_the_server_sees() {
        let dir = tempfile::tempdir().unwrap();
        let first = "server.1=a:1:2|z:1:2;3;4\n";
        let mut config = config(&dir.path().join("dynamic"), first, &[(1, true)]);
        // Returns the lines after that of server 1, when `second` is the rest of the membership.
        let mut with = |second: &[_]| {
            let text = see(&mut config, &[&[(1, true, "a")], second].concat());
            text.strip_prefix(first).unwrap().to_owned()
        };
        assert_eq!(with(&[]), "");
        assert_eq!(with(&[(2, false, "")]), "", "its address is not recorded yet");
        assert_eq!(with(&[(2, false, "b")]), "server.2=b:1:0:observer\n");
        assert_eq!(with(&[(2, true, "b")]), "server.2=b:1:0:participant\n");
        // A learner under a new id replaces the voter, which is no demotion.
        assert_eq!(with(&[(REPLACEMENT, false, "b")]), "server.2=b:1:0:participant\n");
        // The operator may have edited the line, and the recorded address may be the older one.
        assert_eq!(with(&[(REPLACEMENT, true, "c")]), "server.2=b:1:0:participant\n");
        // The same id stops voting, which is a demotion.
        assert_eq!(with(&[(REPLACEMENT, false, "c")]), "server.2=b:1:0:observer\n");
        assert_eq!(with(&[]), "");
    }

    #[test]
    fn servers_that_have_yet_to_join_keep_their_lines() {
        let dir = tempfile::tempdir().unwrap();
        let text = "# restored\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
        let mut config = config(&dir.path().join("dynamic"), text, &[1, 2, 3].map(|n| (n, true)));
        assert_eq!(see(&mut config, &[(1, true, "a")]), text);
        assert_eq!(see(&mut config, &[(1, true, "a"), (2, false, "b")]), text);
    }

    #[test]
    fn a_change_of_role_keeps_all_addresses() {
        assert_eq!(
            with_role("a:1:2|[::1]:1:2;3;4", false),
            "a:1:2:observer|[::1]:1:2:observer;3;4"
        );
        assert_eq!(with_role("a:1:2:OBSERVER", true), "a:1:2:participant");
    }

    #[test]
    fn a_read_only_file_is_kept_and_the_edit_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("dynamic");
        let mut config = config(&file, "server.1=a:1:2\n", &[(1, true)]);
        let mut permissions = fs::metadata(&file).unwrap().permissions();
        permissions.set_readonly(true);
        fs::set_permissions(&file, permissions).unwrap();
        assert_eq!(see(&mut config, &[(1, true, "a"), (2, true, "b")]), "server.1=a:1:2\n");
        assert!(config.write().unwrap_err().contains("read-only"));
        assert_eq!(config.describe_edits(), "list `server.2=b:1:0:participant`");
    }
}
