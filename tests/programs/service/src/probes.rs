//! HTTP health probes for an orchestrator. `GET /alive`, `GET /ready` and `POST /may_stop` respond
//! with 200, or with 503 and the reason. So does `GET /votes`, which is meant for operators.
//! `/quorum`, the path that the chart probes on founders, is the same as `/ready` here.
//!
//! `/may_stop` reserves the permission to stop, so keep this port private.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

use quorate::Member;

/// Serves the probes at `address` until the member is dropped.
pub(crate) fn serve(address: &str, member: &Arc<Member>) -> io::Result<()> {
    let probes = TcpListener::bind(address)?;
    let member = Arc::downgrade(member);
    thread::spawn(move || {
        for connection in probes.incoming().flatten() {
            let Some(member) = member.upgrade() else { return };
            // Respond concurrently, because `may_stop` can take longer than a probe's timeout.
            thread::spawn(move || answer(&connection, &member));
        }
    });
    Ok(())
}

fn answer(mut connection: &TcpStream, member: &Member) -> io::Result<()> {
    connection.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut lines = BufReader::new(connection.take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    // Read the whole request. Otherwise, closing can reset the connection and lose the response.
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let mut words = request.split(' ');
    let answer = match (words.next(), words.next()) {
        (Some("GET"), Some("/alive")) => member.health().alive,
        (Some("GET"), Some("/ready" | "/quorum")) => member.health().ready,
        (Some("GET"), Some("/votes")) => votes(member),
        (Some("POST"), Some("/may_stop")) => member.may_stop(),
        _ => Err("unknown request: use GET /alive, /ready or /votes, or POST /may_stop".to_owned()),
    };
    let (code, text) = match answer {
        Ok(()) => ("200 OK", "yes\n".to_owned()),
        Err(why) => ("503 Service Unavailable", why + "\n"),
    };
    let length = text.len();
    write!(
        connection,
        "HTTP/1.1 {code}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{text}"
    )
}

/// Succeeds if this member is a voter.
fn votes(member: &Member) -> Result<(), String> {
    let status = member.client().status().wait().map_err(|error| error.to_string())?;
    let voters = status.members.values().filter(|entry| entry.voter).count();
    let votes = status.members.get(&status.id).is_some_and(|entry| entry.voter);
    let members = status.members.len();
    votes.then_some(()).ok_or_else(|| format!("{voters} of {members} members vote, not this one"))
}

/// The most that is read of a request, so that a client cannot exhaust the memory.
const REQUEST_BYTES_MAX: u64 = 8 << 10;
