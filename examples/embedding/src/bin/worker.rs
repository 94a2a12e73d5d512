//! A worker of the servers of `own_loop`. It runs the same application over the same transport, but
//! is not a member and stores nothing.

use std::{env, process::ExitCode};

use embedding::{counter, udp};
use quorate::{ClusterId, driver::ClientHost, store::BoxError};
use tokio::net::UdpSocket;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[tokio::main]
async fn run() -> Result<(), BoxError> {
    let addresses: Vec<String> = env::args().skip(1).collect();
    if addresses.is_empty() {
        return Err("usage: worker ADDRESS..., with the IPv4 addresses of all servers".into());
    }
    let servers = udp::parse_servers(&addresses)?;
    let cluster = ClusterId::named("own loop");
    let host = ClientHost::new(cluster, servers.keys().copied(), udp::DATAGRAM_BYTES)?;
    let client = host.client();
    tokio::spawn(udp::run(host, UdpSocket::bind("0.0.0.0:0").await?, servers));
    counter::run(client, |event, value| println!("{event} {value}")).await
}
