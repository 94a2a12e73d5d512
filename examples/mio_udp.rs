//! A single-threaded server on mio and UDP, with a bare `Node` and a data directory.
//!
//! `cargo run -p quorate --example mio_udp` starts three such processes, and kills the leader of
//! their election twice. Each time another takes over, and the killed one restarts from its disk.
//!
//! To start one by hand, pass its number, its directory and the addresses of all three. Add `init`
//! once, on one server, to found the cluster:
//!
//! `mio_udp 1 data/1 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003 init`
//!
//! The servers trust the source address of a datagram. A real network needs authentication.

use std::{
    env,
    error::Error,
    io::{self, BufRead, BufReader},
    net::SocketAddr,
    path::Path,
    process::{Child, Command, ExitCode, Stdio},
    sync::mpsc::{self, Sender},
    thread,
    time::Duration,
};

use mio::{Events, Interest, Poll, Token, net::UdpSocket};
use quorate::{Bytes, ClusterId, Config, NodeId, disk::Disk, driver::SystemClock, node::Event};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// The node splits larger messages, so that each fits into one packet.
const DATAGRAM_BYTES: usize = 1_200;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments[..] {
        [] => demonstrate(),
        [number, data, first, second, third, rest @ ..] => {
            let id = NodeId::new(number.parse()?).ok_or("a number must not be 0")?;
            let addresses = [first.parse()?, second.parse()?, third.parse()?];
            let servers = (1..).filter_map(NodeId::new).zip(addresses).collect::<Vec<_>>();
            serve(id, data.as_ref(), &servers, rest == ["init"])
        }
        _ => Err("usage: mio_udp [NUMBER DIRECTORY ADDRESS ADDRESS ADDRESS [init]]".into()),
    }
}

fn serve(id: NodeId, data: &Path, servers: &[(NodeId, SocketAddr)], founds: bool) -> Result {
    let address_of = |id: NodeId| servers.iter().find(|it| it.0 == id).map(|it| it.1);
    let mut socket = UdpSocket::bind(address_of(id).ok_or("the number must be 1, 2 or 3")?)?;
    let (mut poll, mut readiness) = (Poll::new()?, Events::with_capacity(1));
    poll.registry().register(&mut socket, Token(0), Interest::READABLE)?;

    let config = Config::founding(ClusterId::named("relays"), id, servers.iter().map(|it| it.0));
    let (mut node, mut disk) = Disk::open(config.frame_bytes_max(DATAGRAM_BYTES).build()?, data)?;
    if founds {
        node.found();
    }
    node.set_session_ttl(Duration::from_secs(2))?;
    node.join_election("/leader", id.to_string())?;

    let (clock, mut buffer) = (SystemClock::start(), [0; DATAGRAM_BYTES]);
    loop {
        node.tick(clock.now())?;
        while let Some(ready) = node.ready() {
            for message in ready.messages {
                // The node repeats a message that is lost.
                let _ = address_of(message.to).map(|to| socket.send_to(&message.bytes, to));
            }
            disk.persist(&mut node, ready.write);
            for event in ready.events {
                match event {
                    Event::Acquired { fence, .. } => {
                        eprintln!("{id} leads with the token {}", fence.token());
                        node.put_fenced(&fence, "/route", id.to_string())?;
                    }
                    Event::Written { .. } => println!("{id} has published its route"),
                    Event::Lost { .. } => eprintln!("{id} no longer leads"),
                    Event::Failed { error, .. } => eprintln!("a call of {id} has failed: {error}"),
                    _ => {}
                }
            }
        }

        match socket.recv_from(&mut buffer) {
            Ok((length, source)) => {
                if let Some(&(from, _)) = servers.iter().find(|it| it.1 == source) {
                    // The node reports a peer whose messages it keeps rejecting.
                    let _ = node.step(from, Bytes::copy_from_slice(&buffer[..length]));
                }
            }
            Err(_) => match poll.poll(&mut readiness, Some(node.timeout(clock.now())?)) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(error.into());
                }
                _ => {}
            },
        }
    }
}

/// A running server, which is killed when this is dropped.
struct Process(Child);

impl Process {
    /// Starts a server, which sends its number to `leaders` whenever it has published its route.
    #[expect(clippy::disallowed_methods, reason = "a thread reads the output of each server")]
    fn start(number: usize, arguments: &[String], leaders: Sender<usize>) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        let mut child = command.args(arguments).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        thread::spawn(move || {
            for line in output.lines().map_while(io::Result::ok) {
                println!("{line}");
                let _ = leaders.send(number);
            }
        });
        Ok(Self(child))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn demonstrate() -> Result {
    let data = tempfile::tempdir()?;
    let sockets = [(); 3].map(|()| std::net::UdpSocket::bind("127.0.0.1:0"));
    let addresses = sockets.into_iter().map(|socket| Ok(socket?.local_addr()?.to_string()));
    let addresses = addresses.collect::<Result<Vec<String>>>()?;
    let (sender, leaders) = mpsc::channel();
    let start = |number: usize, founds: bool| {
        let directory = data.path().join(number.to_string()).display().to_string();
        let mut arguments = [&[number.to_string(), directory], &addresses[..]].concat();
        arguments.extend(founds.then(|| "init".to_owned()));
        Process::start(number, &arguments, sender.clone())
    };
    let mut processes = [Some(start(1, true)?), Some(start(2, false)?), Some(start(3, false)?)];

    let mut leader = leaders.recv_timeout(Duration::from_secs(60))?;
    for _ in 0..2 {
        println!("killing {leader}");
        processes[leader - 1] = None;
        let next = leaders.recv_timeout(Duration::from_secs(60))?;
        println!("restarting {leader}");
        processes[leader - 1] = Some(start(leader, false)?);
        leader = next;
    }
    Ok(())
}
