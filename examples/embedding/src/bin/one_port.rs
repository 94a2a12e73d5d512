//! An axum service whose instances form a cluster through HTTP upgrades on its only port.
//!
//! ```console
//! export SECRET=$(openssl rand -hex 32) FOUNDERS=127.0.0.1:3001,127.0.0.1:3002,127.0.0.1:3003
//! for i in 1 2 3; do cargo run -p embedding --bin one_port -- 127.0.0.1:300$i data-$i & done
//! cargo run -p quorate-cli -- init --data data-1  # only for the first start
//! curl -X PUT -d blue 127.0.0.1:3001/settings/color
//! curl 127.0.0.1:3002/settings/color
//! ```

use std::{
    env, net::SocketAddr, os::unix::net::UnixStream, process::ExitCode, sync::Arc, time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{ConnectInfo, Path, Request, State},
    http::{StatusCode, header},
    response::IntoResponse,
    routing::get,
    serve::ListenerExt as _,
};
use hyper::upgrade::{self, Upgraded};
use hyper_util::rt::TokioIo;
use quorate::{
    Member,
    store::BoxError,
    tcp::{ClusterSecret, Streams},
};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    time::timeout,
};

/// quorate redials a peer that hangs, so attempts without a timeout would accumulate.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const UPGRADE: [(header::HeaderName, &str); 2] =
    [(header::CONNECTION, "upgrade"), (header::UPGRADE, "quorate")];

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[tokio::main]
async fn run() -> Result<(), BoxError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let ([listen, data], Ok(founders), Ok(secret)) =
        (&arguments[..], env::var("FOUNDERS"), env::var("SECRET"))
    else {
        return Err("usage: FOUNDERS=ADDRESS,... SECRET=... one_port ADDRESS DIRECTORY".into());
    };
    let listener = TcpListener::bind(listen).await?;

    // quorate calls this on one of its own threads, so it spawns through a handle.
    let runtime = Handle::current();
    let streams = Streams::new(move |address, socket| {
        runtime.spawn(async move {
            forward(timeout(DIAL_TIMEOUT, dial(&address)).await??, socket).await
        });
    });
    let member = Member::builder("one port")
        .data(data)
        .listen(listener.local_addr()?)
        .streams(streams.clone())
        .founders(founders.split(','))
        // Every client of the service can reach the upgrade route.
        .secret(ClusterSecret::new(secret.as_bytes())?)
        .start()?;

    let app = Router::new()
        .route("/settings/{name}", get(read).put(write).with_state(Arc::new(member)))
        .route("/quorate", get(accept).with_state(streams));
    // Without this, small frames on the accepted connections wait for delayed acknowledgements.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    Ok(axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await?)
}

async fn read(
    State(member): State<Arc<Member>>,
    Path(name): Path<String>,
) -> Result<Bytes, (StatusCode, String)> {
    let value = member.get(format!("/settings/{name}")).await.map_err(failure)?;
    value.ok_or((StatusCode::NOT_FOUND, format!("{name} is not set")))
}

async fn write(
    State(member): State<Arc<Member>>,
    Path(name): Path<String>,
    value: Bytes,
) -> Result<(), (StatusCode, String)> {
    member.put(format!("/settings/{name}"), value).await.map_err(failure)
}

fn failure(error: quorate::Error) -> (StatusCode, String) {
    let status = if error.is_transient() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::BAD_REQUEST
    };
    (status, error.to_string())
}

/// Upgrades a connection from another member or from a remote client.
async fn accept(
    State(streams): State<Streams>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
) -> impl IntoResponse {
    let protocol = request.headers().get(header::UPGRADE);
    if !protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"quorate")) {
        return (StatusCode::UPGRADE_REQUIRED, UPGRADE);
    }
    tokio::spawn(async move { forward(upgrade::on(request).await?, streams.accept(peer)?).await });
    (StatusCode::SWITCHING_PROTOCOLS, UPGRADE)
}

/// Connects to another instance, and upgrades the connection.
async fn dial(address: &str) -> Result<Upgraded, BoxError> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut request = Request::get("/quorate").header(header::HOST, address);
    for (name, value) in UPGRADE {
        request = request.header(name, value);
    }
    let response = sender.send_request(request.body(Body::empty())?);
    // The connection is polled here, not in a task, so that a timeout closes it.
    let (response, ()) = tokio::try_join!(response, connection.with_upgrades())?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("{address} has refused the upgrade: {}", response.status()).into());
    }
    Ok(upgrade::on(response).await?)
}

/// Copies bytes between an upgraded connection and quorate's socket, until either is closed.
async fn forward(connection: Upgraded, socket: UnixStream) -> Result<(), BoxError> {
    socket.set_nonblocking(true)?;
    let (mut from_member, mut to_member) = tokio::net::UnixStream::from_std(socket)?.into_split();
    let (mut from_peer, mut to_peer) = tokio::io::split(TokioIo::new(connection));
    tokio::select! {
        result = tokio::io::copy(&mut from_member, &mut to_peer) => result?,
        result = tokio::io::copy(&mut from_peer, &mut to_member) => result?,
    };
    Ok(())
}
