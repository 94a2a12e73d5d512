//! Thousands of clients with a secret move from a killed member to the other two. The benchmark
//! fails if any of them loses its session.

use std::{
    error::Error,
    io::stdin,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use quorate::{
    Consistency, Member,
    client::{Client, LeaseState, Session},
    service::Service,
    status::Role as RaftRole,
    tcp::ClusterSecret,
    tree::CreateMode,
};

use crate::role::{CLIENTS_PER_PROCESS, Role};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Connects `count` clients to the leader, kills it, and prints how long they take to move.
pub(crate) fn run(dir: &Path, count: usize) -> Outcome<()> {
    let (mut members, addresses) = start_members(dir)?;
    let mut leader = None;
    wait_for("a leader", || {
        leader = reports(&mut members)?.iter().position(|it| it.is_leader);
        Ok(leader.is_some())
    })?;
    let leader = leader.ok_or("there is no leader")?;
    // A client connects to the address that it is given, and learns the others from that member.
    let each = count.min(CLIENTS_PER_PROCESS);
    let start = |_| Ok(Role::start(CLIENTS, &[&each.to_string(), &addresses[leader]])?.0);
    let mut groups = (0..count.div_ceil(each)).map(start).collect::<Outcome<Vec<_>>>()?;
    let count = groups.len() * each;
    let before = reports(&mut members)?[leader];

    drop(members.remove(leader));
    let killed = Instant::now();
    let moved = wait_for("all clients to reconnect", || {
        Ok(reports(&mut members)?.iter().map(|it| it.clients).sum::<usize>() >= count)
    });
    let moved_in = killed.elapsed();
    // By then, the new leader has expired every session that was not renewed.
    sleep(TTL * 2);
    let mut alive = 0;
    for group in &mut groups {
        alive += group.query()?.parse::<usize>()?;
    }
    let refused: u64 = reports(&mut members)?.iter().map(|it| it.refused).sum();
    moved?;
    println!(
        "{count} clients with a secret, {} of them on the killed {}: all reconnected in {:.1} s, \
         {refused} handshakes refused, {} sessions lost (TTL {} s)",
        before.clients,
        if before.is_leader { "leader" } else { "follower" },
        moved_in.as_secs_f64(),
        count - alive,
        TTL.as_secs(),
    );
    if alive == count { Ok(()) } else { Err("sessions were lost".into()) }
}

/// Runs a child process until its input is closed. Returns if `role` is not of this scenario.
pub(crate) fn run_role(role: &str, rest: &[String]) -> Outcome<()> {
    match (role, rest) {
        (MEMBER, [dir, listen, founders]) => run_member(dir, listen, founders)?,
        (CLIENTS, [count, address]) => run_clients(count.parse()?, address)?,
        _ => return Ok(()),
    }
    std::process::exit(0);
}

/// The state of a member process.
#[derive(Clone, Copy)]
struct Report {
    is_leader: bool,
    clients: usize,
    refused: u64,
}

fn start_members(dir: &Path) -> Outcome<(Vec<Role>, Vec<String>)> {
    let addresses = testkit::ports::addresses::<3>().to_vec();
    let start = |(at, address): (usize, &String)| {
        let data = dir.join(format!("failover-{at}")).display().to_string();
        Ok(Role::start(MEMBER, &[&data, address, &addresses.join(",")])?.0)
    };
    let members = addresses.iter().enumerate().map(start).collect::<Outcome<_>>()?;
    Ok((members, addresses))
}

fn reports(members: &mut [Role]) -> Outcome<Vec<Report>> {
    let report = |member: &mut Role| {
        let line = member.query()?;
        let [is_leader, clients, refused] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("invalid report {line:?}").into());
        };
        let is_leader = is_leader.parse()?;
        Ok(Report { is_leader, clients: clients.parse()?, refused: refused.parse()? })
    };
    members.iter_mut().map(report).collect()
}

fn wait_for(what: &str, mut holds: impl FnMut() -> Outcome<bool>) -> Outcome<()> {
    let start = Instant::now();
    while !holds()? {
        if start.elapsed() > WAIT_MAX {
            return Err(format!("timed out after {WAIT_MAX:?} waiting for {what}").into());
        }
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Responds to each line of input with a [`Report`].
fn run_member(dir: &str, listen: &str, founders: &str) -> Outcome<()> {
    let member = Member::builder("bench")
        .data(dir)
        .listen(listen)
        .founders(founders.split(','))
        .found_at_once(true)
        .secret(ClusterSecret::new("the secret of the members")?)
        .client_secret(ClusterSecret::new(CLIENT_SECRET)?)
        .start()?;
    println!("started");
    for _ in stdin().lines().map_while(Result::ok) {
        let status = member.client().status().wait();
        let is_leader = status.is_ok_and(|it| it.role == RaftRole::Leader);
        let inbound = member.transport().status().inbound;
        println!("{is_leader} {} {}", inbound.clients, inbound.refused.values().sum::<u64>());
    }
    Ok(())
}

/// Opens sessions, and responds to each line of input with the number that are alive.
fn run_clients(count: usize, address: &str) -> Outcome<()> {
    let secret = ClusterSecret::new(CLIENT_SECRET)?;
    let mut opening = Vec::new();
    for _ in 0..count {
        opening.push(Client::connect([address]).secret(secret.clone()).start()?.open_session(TTL));
    }
    let sessions = opening.into_iter().map(|it| it.wait()).collect::<Result<Vec<_>, _>>()?;
    // The ephemeral znode of a session shows whether the cluster still has the session.
    let path = |it: &Session| format!("/session-{}", it.id()).parse();
    let paths = sessions.iter().map(path).collect::<Result<Vec<quorate::Path>, _>>()?;
    let all = || sessions.iter().zip(&paths);
    let created: Vec<_> =
        all().map(|(it, path)| it.create(path, "", CreateMode::Ephemeral)).collect();
    created.into_iter().try_for_each(|it| it.wait().map(drop))?;
    println!("connected");
    for _ in stdin().lines().map_while(Result::ok) {
        let read = |(it, path): (&Session, _)| it.get(path, Consistency::Linearizable);
        let reads: Vec<_> = all().map(read).collect();
        let exist = reads.into_iter().map(|it| it.wait().is_ok());
        let alive =
            exist.zip(&sessions).filter(|(exists, it)| *exists && it.state() != LeaseState::Lost);
        println!("{}", alive.count());
    }
    Ok(())
}

const MEMBER: &str = "--failover-member";
const CLIENTS: &str = "--failover-clients";
const CLIENT_SECRET: &str = "the secret of the clients";
const TTL: Duration = Service::TTL;
const WAIT_MAX: Duration = Duration::from_secs(60);
