//! Turns each `Host` on the application's own loop, over its own TCP connections. One server founds
//! the cluster, and two more are added. One of them is then removed, and added again.
//!
//! `cargo run --example own_transport`

mod network;

use std::{net::SocketAddr, process::ExitCode};

use quorate::{ClusterId, Config, Host, NodeId, Service, status::Ended, store::MemoryStore};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::network::{FRAME_BYTES_MAX, Outcome, admit};

struct Server {
    number: NodeId,
    address: SocketAddr,
    service: Service,
    task: JoinHandle<Outcome<Ended>>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Outcome {
    let first = start(1, "127.0.0.1:0".parse()?).await?;
    let second = start(2, "127.0.0.1:0".parse()?).await?;
    let third = start(3, "127.0.0.1:0".parse()?).await?;
    // In a real system, a new server would ask any running one to do this.
    for server in [&first, &second, &third] {
        admit(&first.service, server.number, server.address).await?;
    }
    second.service.put("/topics/orders", "3 partitions").await?;
    print_voters("Two servers were added", &first).await?;

    let client = first.service.client();
    let member = client.status().await?.member_id(third.number).ok_or("it is no member")?;
    client.remove(member).await?;
    println!("Server 3 has stopped: {}", third.task.await??);
    print_voters("It was removed", &first).await?;

    // A removed server returns with an empty store.
    let third = start(3, third.address).await?;
    admit(&first.service, third.number, third.address).await?;
    print_voters("It was added again", &first).await?;
    println!("It reads {:?}.", third.service.get("/topics/orders").await?);
    Ok(())
}

/// Starts a server with an empty store. Server 1 founds the cluster, and all others join it.
async fn start(number: u64, address: SocketAddr) -> Outcome<Server> {
    let number = NodeId::new(number).ok_or("a server's number must not be 0")?;
    let cluster = ClusterId::named("example");
    let config = match number.as_u64() {
        1 => Config::founding(cluster, number, [number]).found_at_once(true),
        _ => Config::joining(cluster, number),
    };
    let runtime = tokio::runtime::Handle::current();
    let host = Host::builder(config.frame_bytes_max(FRAME_BYTES_MAX).build()?)
        .self_healing()
        .disk_jobs(move |job| drop(runtime.spawn_blocking(job)))
        .open_async(MemoryStore::new()) // or a directory, as a `PathBuf`
        .await?;

    let listener = TcpListener::bind(address).await?;
    Ok(Server {
        number,
        address: listener.local_addr()?,
        service: Service::new(host.client()),
        task: tokio::spawn(network::run(host, listener)),
    })
}

async fn print_voters(event: &str, server: &Server) -> Outcome {
    let status = server.service.client().status().await?;
    let voters = status.members.iter().filter(|(_, member)| member.voter);
    let numbers: Vec<u64> = voters.map(|(id, _)| status.server_number(*id).as_u64()).collect();
    println!("{event}. The voters are {numbers:?}.");
    Ok(())
}
