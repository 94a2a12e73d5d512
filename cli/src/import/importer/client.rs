//! A ZooKeeper client whose connection is shared between threads. A closed connection is replaced
//! on the next request.

use std::{
    io,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::{PathRecord, Request};

use super::{
    answer::{Error, PendingResponse},
    connection::{Connection, SESSION_TIMEOUT},
};

pub(crate) struct Client {
    /// The `host:port` address of each server.
    servers: Vec<String>,
    /// The chroot prefix of every path: `/app` for `host:2181/app`, otherwise empty.
    chroot: String,
    /// The scheme and the credentials, which each new connection presents.
    auth: Option<(String, String)>,
    connection: Mutex<Option<Connection>>,
}

impl Client {
    /// Opens a session at one of `HOST:PORT,..`, which may be followed by a chroot such as `/app`.
    /// `auth` is a scheme with its credentials.
    pub(crate) fn connect(servers: &str, auth: Option<(&str, &str)>) -> io::Result<Self> {
        let (hosts, chroot) = servers.split_at(servers.find('/').unwrap_or(servers.len()));
        let hosts = hosts.split([',', ';', ' ']).filter(|host| !host.is_empty());
        let servers: Vec<_> = hosts.map(with_port).collect::<io::Result<_>>()?;
        if servers.is_empty() {
            return Err(io::Error::other("the server list must contain at least one HOST:PORT"));
        }
        let client = Self {
            servers,
            chroot: chroot.trim_end_matches('/').to_owned(),
            auth: auth.map(|(scheme, proof)| (scheme.to_owned(), proof.to_owned())),
            connection: Mutex::new(None),
        };
        let connection = client.open()?;
        *client.connection.lock().unwrap_or_else(PoisonError::into_inner) = Some(connection);
        Ok(client)
    }

    /// Returns `path` with the chroot prefix.
    pub(crate) fn with_chroot(&self, path: &str) -> String {
        // A path must not end with a slash, so the root of a chroot is the prefix alone.
        let below = if path == "/" && !self.chroot.is_empty() { "" } else { path };
        format!("{}{below}", self.chroot)
    }

    /// Returns `true` if the server answers a small request, but closes the connection on one of
    /// `bytes` bytes. ZooKeeper's protocol has no other way to learn the server's limit on packets.
    pub(crate) fn refuses_size(&self, bytes: usize) -> bool {
        // The first request may still go to a connection that the server has closed.
        if self.sync().or_else(|_| self.sync()).is_err() {
            return false;
        }
        // A read with a long path tests the size without changing anything.
        let path = format!("/{}", "x".repeat(bytes));
        let answer = self.send_request(&Request::GetAcl(PathRecord { path: &path }));
        // `take` waits for the response, and this closure accepts a response of any type.
        answer.and_then(|answer| answer.take(|_| Some(()))) == Err(Error::Lost)
    }

    /// Sends a request, ordered after all earlier ones.
    pub(crate) fn send_request(&self, request: &Request<'_>) -> Result<PendingResponse, Error> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(answer) =
            connection.as_mut().and_then(|connection| connection.send_request(request))
        {
            return Ok(answer);
        }
        // The connection is closed, and the request was not sent on it, so this sends no duplicate.
        *connection = self.open().ok();
        connection
            .as_mut()
            .and_then(|connection| connection.send_request(request))
            .ok_or(Error::Lost)
    }

    /// Ensures that later reads see every write that was acknowledged before this call. Returns a
    /// zxid up to which they see all.
    pub(crate) fn sync(&self) -> Result<i64, Error> {
        let path = self.with_chroot("/");
        self.send_request(&Request::Sync(PathRecord { path: &path }))?
            .take_with_zxid(|zxid, _| Some(zxid))
    }

    /// Tries each server in turn, and begins no further round after one session timeout.
    fn open(&self) -> io::Result<Connection> {
        let auth = self.auth.as_ref().map(|(scheme, proof)| (&**scheme, &**proof));
        let begun = Instant::now();
        loop {
            for (position, server) in self.servers.iter().enumerate() {
                match Connection::open(server.as_str(), auth) {
                    Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
                        // The time is checked only after the last server. A frozen server uses up
                        // the whole timeout, and the others must still be tried.
                        let is_last = position + 1 == self.servers.len();
                        if is_last && begun.elapsed() > SESSION_TIMEOUT {
                            return Err(error);
                        }
                    }
                    // Wrong credentials would fail on every server.
                    opened_or_denied => return opened_or_denied,
                }
            }
            thread::sleep(ROUND_PAUSE);
        }
    }
}

/// Appends the default port 2181 if `host` has no port.
fn with_port(host: &str) -> io::Result<String> {
    match host.rsplit_once(':') {
        Some((name, port)) if !name.is_empty() && port.parse::<u16>().is_ok() => {
            Ok(host.to_owned())
        }
        // In a bracketed IPv6 address without a port, the colon belongs to the address.
        Some(_) if !host.ends_with(']') => {
            Err(io::Error::other(format!("invalid address `{host}`: must be HOST:PORT")))
        }
        _ => Ok(format!("{host}:2181")),
    }
}

/// The pause before all servers are tried again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
