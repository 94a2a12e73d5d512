//! A small HTTP server for GET and HEAD. Connections are bounded in number, size and duration.

mod slots;

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpListener},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crate::platform::net;
use slots::{Slot, Slots};

pub(crate) struct Request {
    method: String,
    /// The path and the query.
    pub(crate) target: String,
    /// The `Host` header, if there is exactly one. The UI checks it against DNS rebinding.
    pub(crate) host: Option<String>,
}

pub(crate) struct Response {
    pub(crate) status: &'static str,
    pub(crate) content_type: &'static str,
    /// Further headers, each with its line ending.
    pub(crate) headers: &'static str,
    pub(crate) body: String,
}

/// A handler, and the limit on the connections of all its listeners.
#[derive(Clone)]
pub(crate) struct Server {
    handler: Arc<dyn Fn(&Request) -> Response + Send + Sync>,
    slots: Arc<Slots>,
}

impl Response {
    /// Creates a response in plain text, which is also the type of Prometheus's metrics.
    pub(crate) fn text(status: &'static str, body: impl Into<String>) -> Self {
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        Self { status, content_type, headers: "", body: body.into() }
    }
}

pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    net::bind(address, BACKLOG)
}

impl Server {
    pub(crate) fn new(handler: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Self {
        Self { handler: Arc::new(handler), slots: Arc::default() }
    }

    /// Serves `listener` until the process exits.
    pub(crate) fn spawn(&self, listener: TcpListener) -> io::Result<()> {
        let server = self.clone();
        thread::Builder::new()
            .name("quorate-http".into())
            .spawn(move || server.accept(&listener))?;
        Ok(())
    }

    fn accept(&self, listener: &TcpListener) {
        for connection in listener.incoming() {
            let Ok(connection) = connection else {
                // The process may be out of file descriptors.
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let server = self.clone();
            // At the limit, this waits for a free slot, and ends the oldest connection if that
            // takes long.
            let slot = self.slots.admit(connection);
            // If no thread can be started, the slot is dropped, which closes the connection.
            let _ = thread::Builder::new().spawn(move || server.answer(&slot));
        }
    }

    fn answer(&self, slot: &Slot) -> io::Result<()> {
        let request = read_request(&slot.connection)?;
        let Response { status, content_type, headers, body } = match &request {
            Some(request) if ["GET", "HEAD"].contains(&request.method.as_str()) => {
                (self.handler)(request)
            }
            Some(_) => Response::text("405 Method Not Allowed", "use GET\n"),
            None => Response::text("400 Bad Request", "malformed request\n"),
        };
        let mut response = format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\
             Content-Type: {content_type}\r\n{headers}\r\n",
            body.len()
        );
        if request.is_none_or(|request| request.method != "HEAD") {
            response += &body;
        }
        let mut socket = &slot.connection.socket;
        socket.set_write_timeout(Some(TIMEOUT))?;
        socket.write_all(response.as_bytes())
    }
}

/// Returns `None` if the request is malformed or too large.
fn read_request(connection: &net::Connection) -> io::Result<Option<Request>> {
    let deadline = Instant::now() + TIMEOUT;
    let mut buffer = vec![0; REQUEST_BYTES_MAX];
    let mut length = 0;
    while length < buffer.len() {
        match connection.read(&mut buffer[length..], deadline)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => length += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&buffer[..length]) {
            Ok(httparse::Status::Partial) => {}
            Ok(httparse::Status::Complete(_)) => return Ok(to_request(&request)),
            Err(_) => break,
        }
    }
    Ok(None)
}

fn to_request(parsed: &httparse::Request<'_, '_>) -> Option<Request> {
    let mut hosts = parsed.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    // A request with several `Host` headers is treated as having none.
    let host = match (hosts.next(), hosts.next()) {
        (Some(host), None) => Some(host),
        _ => None,
    };
    Some(Request {
        method: parsed.method?.to_owned(),
        target: parsed.path?.to_owned(),
        host: host.map(|header| String::from_utf8_lossy(header.value).into_owned()),
    })
}

/// The length of the kernel's accept queue. If it is full, a new connection, such as that of an
/// orchestrator's health probe, is delayed by a second or more.
const BACKLOG: i32 = 1_024;
/// The limit for the request line and the headers. A body is never read.
const REQUEST_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;
/// The time limit for reading a request, and for each write of the response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, which would otherwise fail again in a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
