//! Runs three members in one process, using loopback TCP and temporary directories. They elect a
//! leader, take a lock and write. Then the leader is stopped, and no acknowledged write is lost.
//!
//! `cargo run --example driver_cluster`

use std::{error::Error, path::Path, process::ExitCode, time::Duration};

use quorate::{
    Client, ClusterId, Config, Consistency, Host, NodeId, Service,
    client::LeaseState,
    driver::{Driver, Inbox},
    tcp::TcpTransport,
};

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome<()> {
    let data = tempfile::tempdir()?;
    let mut nodes = start_cluster(data.path())?;
    println!("Three members are up, each with its own log under {:?}.", data.path());

    // Each member has an instance of the application, whose session has a TTL of 2 s.
    let service = |node: &Driver| Service::with_ttl(node.client().clone(), Duration::from_secs(2));
    let services: Vec<_> = nodes.iter().map(service).collect();
    for service in &services {
        service.ready().wait()?;
    }
    let leader = leader_of(nodes[0].client())?.as_u64() as usize - 1;
    let (first, second, third) = (leader, (leader + 1) % 3, (leader + 2) % 3);

    // Two instances campaign in an election, and the third follows its leader.
    let chief = services[first].join_election("/app/leader", "the first").wait()?;
    let (node, token) = (leader + 1, chief.elected().wait()?.token());
    println!(
        "Member {node} is the Raft leader. Its instance wins the election with token {token}."
    );
    let standby = services[second].join_election("/app/leader", "the second").wait()?;
    let mut leaders = services[third].follow_leader("/app/leader").wait()?;
    println!("The third instance sees leader {:?}.", leaders.latest());

    // A lock's term needs only the local clock to determine whether the lock is still held.
    let survivor = services[third].client();
    let lock = services[third].lock("/locks/report").acquire().wait()?;
    if let LeaseState::Held { until } = lock.term().state() {
        let (token, left) = (lock.term().token(), until.saturating_sub(survivor.now()));
        println!("It holds a lock, too: token {token}, safe for another {left:.1?}.");
    }
    lock.release().wait()?;

    let written = write_acknowledged(&services[first], 1_000)?;
    println!("{written} writes were acknowledged: each is on the disks of at least two members.");

    println!("Stopping member {node}. The session of its instance must expire first.");
    let stopped = survivor.now();
    nodes.remove(leader).stop();
    println!("  its instance still leads: {}", chief.is_leader());

    let successor = standby.elected().wait()?;
    let took = survivor.now().saturating_sub(stopped);
    println!("The second instance took over after {took:.1?}.");
    println!("  its token is {} (before: {token})", successor.token());
    assert!(successor.token() > token, "each leader has a higher token");
    for value in leaders.blocking() {
        if value?.is_some_and(|name| name == "the second") {
            println!("The third instance sees the new leader.");
            break;
        }
    }

    for n in 0..written {
        let path = format!("/orders/{n}").parse()?;
        let (order, _) = survivor.get(&path, Consistency::Linearizable).wait()?;
        assert_eq!(order, format!("order {n}"), "an acknowledged write is never lost");
    }
    println!("All {written} acknowledged writes survived; member {} leads.", leader_of(survivor)?);
    Ok(())
}

/// Starts three members that know each other's addresses.
fn start_cluster(data: &Path) -> Outcome<Vec<Driver>> {
    let cluster = ClusterId::named("drivers");
    let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("ids start at 1"));
    let mut members = Vec::new();
    for id in ids {
        // All input for a member goes through its inbox.
        let inbox = Inbox::new();
        let transport = TcpTransport::bind(id, cluster, "127.0.0.1:0", inbox.clone())?;
        members.push((id, transport, inbox));
    }
    let addresses: Vec<_> = members.iter().map(|it| (it.0, it.1.local_addr())).collect();
    let mut nodes = Vec::new();
    for (id, transport, inbox) in members {
        for (peer, address) in addresses.iter().filter(|it| it.0 != id) {
            transport.connect(*peer, address)?;
        }
        let config = Config::founding(cluster, id, ids).build()?;
        let host =
            Host::builder(config).transport(transport, inbox).open(data.join(id.to_string()))?;
        nodes.push(Driver::spawn(host)?);
    }
    // The directories are new. A real service makes this request once, when its operator asks.
    nodes[0].found().wait()?;
    Ok(nodes)
}

/// Pipelines `count` writes. A service's writes apply exactly once and in order, even if the leader
/// changes.
fn write_acknowledged(service: &Service, count: usize) -> Outcome<usize> {
    let mut answers = Vec::new();
    for i in 0..count {
        answers.push(service.put(format!("/orders/{i}"), format!("order {i}")));
    }
    for answer in answers {
        answer.wait()?;
    }
    Ok(count)
}

fn leader_of(client: &Client) -> Outcome<NodeId> {
    Ok(client.status().wait()?.leader.ok_or("the cluster has no leader")?)
}
