//! A transport on TCP, and the loop that turns a host on it.
//!
//! A frame is a length of four bytes and that many bytes. The first frame of a connection has the
//! number and the address of the server that has dialed it.

use std::{
    collections::BTreeMap,
    error::Error,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::{Bytes, Client, Consistency, Host, NodeId, Service, driver::Inbox, status::Ended};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The largest message. Each server must declare it with `ConfigBuilder::frame_bytes_max`.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 10;

/// Makes `server` a voter, and tells all servers its address. Repeating this is harmless.
pub(crate) async fn admit(service: &Service, server: NodeId, address: SocketAddr) -> Outcome {
    service.put(format!("/servers/{server}"), address.to_string()).await?;
    Ok(service.client().add_voter(server, Duration::from_secs(30)).await?)
}

/// Turns `host` until it ends. Dropping the future closes all connections.
pub(crate) async fn run(mut host: Host, listener: TcpListener) -> Outcome<Ended> {
    let network = Network {
        greeting: format!("{} {}", host.id(), listener.local_addr()?).into(),
        client: host.client(),
        callers: Arc::default(),
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(network.clone().accept(listener, host.inbox()));

    let mut queues = BTreeMap::new();
    loop {
        let turn = host.turn(host.now());
        for message in turn.messages {
            let queue = queues.entry(message.to).or_insert_with(|| {
                let (queue, messages) = mpsc::channel(1_024);
                tasks.spawn(network.clone().send(message.to, messages));
                queue
            });
            // The loop must not wait. A message that is dropped here is sent again.
            let _ = queue.try_send(message.bytes);
        }
        if let Some(ended) = turn.ended {
            // A drop would close the listener only later, when a restart may need its address.
            tasks.shutdown().await;
            return Ok(ended);
        }
        let _ = timeout(turn.timeout, host.woken()).await;
    }
}

#[derive(Clone)]
struct Network {
    greeting: Bytes,
    client: Client,
    /// The addresses of the servers that have dialed this one. A server that joins knows no others
    /// until it has received the tree.
    callers: Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>,
}

impl Network {
    async fn address_of(&self, server: NodeId) -> Outcome<SocketAddr> {
        if let Some(address) = self.callers.lock().expect("no holder panics").get(&server) {
            return Ok(*address);
        }
        // A local read needs no quorum, so it also works after a restart of all servers.
        let path = format!("/servers/{server}").parse()?;
        let (address, _) = self.client.get(&path, Consistency::Local).await?;
        Ok(std::str::from_utf8(&address)?.parse()?)
    }

    async fn send(self, server: NodeId, mut messages: mpsc::Receiver<Bytes>) {
        while let Some(first) = messages.recv().await {
            if self.dial_and_send(server, first, &mut messages).await.is_err() {
                sleep(RETRY_DELAY).await;
                // These are outdated by now, and would delay newer ones.
                while messages.try_recv().is_ok() {}
            }
        }
    }

    async fn dial_and_send(
        &self,
        server: NodeId,
        first: Bytes,
        messages: &mut mpsc::Receiver<Bytes>,
    ) -> Outcome {
        let address = self.address_of(server).await?;
        let mut stream = timeout(IO_TIMEOUT, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        write_frame(&mut stream, &self.greeting).await?;
        write_frame(&mut stream, &first).await?;
        while let Some(message) = messages.recv().await {
            write_frame(&mut stream, &message).await?;
        }
        Ok(())
    }

    async fn accept(self, listener: TcpListener, inbox: Inbox) {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    connections.spawn(self.clone().receive(stream, inbox.clone()));
                }
                // The process may be out of file descriptors.
                Err(_) => sleep(RETRY_DELAY).await,
            }
            while connections.try_join_next().is_some() {}
        }
    }

    /// Believes the greeting, so use this transport only on a network that you trust.
    async fn receive(self, stream: TcpStream, inbox: Inbox) -> Outcome {
        let mut stream = BufReader::new(stream);
        let greeting = timeout(IO_TIMEOUT, read_frame(&mut stream)).await??;
        let greeting = std::str::from_utf8(&greeting)?;
        let (number, address) = greeting.split_once(' ').ok_or("the greeting has no address")?;
        let server = NodeId::new(number.parse()?).ok_or("a server's number must not be 0")?;
        let address = address.parse()?;
        self.callers.lock().expect("no holder panics").insert(server, address);

        while let Ok(message) = read_frame(&mut stream).await {
            inbox.deliver(server, message);
        }
        inbox.disconnected(server);
        Ok(())
    }
}

async fn write_frame(stream: &mut TcpStream, bytes: &[u8]) -> Outcome {
    let length = u32::try_from(bytes.len())?.to_be_bytes();
    Ok(timeout(IO_TIMEOUT, stream.write_all(&[&length, bytes].concat())).await??)
}

async fn read_frame(stream: &mut BufReader<TcpStream>) -> Outcome<Bytes> {
    let length = usize::try_from(stream.read_u32().await?)?;
    if length > FRAME_BYTES_MAX {
        return Err(format!("a frame has {length} bytes, more than {FRAME_BYTES_MAX}").into());
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}

const IO_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);
