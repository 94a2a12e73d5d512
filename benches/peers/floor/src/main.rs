//! The floor for one call at a time: the syncs and round trips of Raft, and no other work.
//!
//! For a read, the leader sends a message to both followers, and waits for the first answer. For a
//! write, all three also overwrite a part of a file and sync it. The leader then tells the
//! followers of the commit, which is their event. The settings:
//!
//! - `protocol`: the caller's task does the leader's part
//! - `thread`: the leader has a thread of its own, as in a library that must also answer its peers
//!   while nobody calls it

use std::{
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use mio::{Events, Interest, Poll, Token, Waker};
use tokio::sync::{mpsc::UnboundedSender, oneshot};

struct Floor {
    role: Role,
    watcher: Watcher,
}

enum Role {
    Follower,
    Leader(Mutex<Leader>),
    LeaderThread(mpsc::Sender<(Kind, oneshot::Sender<()>)>, Waker),
}

/// The channel of the task that waits for a member's events.
type Watcher = Arc<OnceLock<UnboundedSender<()>>>;

/// The kind of a message, which is its first byte.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Heartbeat,
    Append,
    Commit,
}

struct Leader {
    poll: Poll,
    events: Events,
    followers: [mio::net::TcpStream; 2],
    /// The number of requests that each follower has answered, with one byte for each.
    answered: [usize; 2],
    requests: usize,
    log: Log,
    watcher: Watcher,
}

/// A file that is written in advance, so that a sync changes no metadata.
struct Log {
    file: File,
    appended: usize,
}

fn main() {
    load::main::<Floor>()
}

impl load::Member for Floor {
    async fn start(id: u16, dir: PathBuf, setting: String) -> Self {
        let log = Log::create(&dir);
        let watcher = Watcher::default();
        let own = Arc::clone(&watcher);
        if id != 1 {
            let listener = TcpListener::bind(address(id)).unwrap();
            thread::spawn(move || follow(listener.accept().unwrap().0, log, &own));
            return Self { role: Role::Follower, watcher };
        }

        let leader = Leader::connect(log, own).await;
        if setting == "protocol" {
            return Self { role: Role::Leader(Mutex::new(leader)), watcher };
        }
        let waker = Waker::new(leader.poll.registry(), Token(2)).unwrap();
        let (sender, calls) = mpsc::channel();
        thread::spawn(move || leader.serve(&calls));
        Self { role: Role::LeaderThread(sender, waker), watcher }
    }

    async fn leads(&self) -> bool {
        !matches!(self.role, Role::Follower)
    }

    async fn put(&self, _: usize, _: Vec<u8>) -> Result<(), String> {
        self.call(Kind::Append).await;
        Ok(())
    }

    async fn get(&self, key: usize) -> Result<Vec<u8>, String> {
        self.call(Kind::Heartbeat).await;
        Ok(load::value(key))
    }

    async fn watch(&self, arrivals: UnboundedSender<Instant>) {
        let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
        self.watcher.set(sender).unwrap();
        tokio::spawn(async move {
            while events.recv().await.is_some() && arrivals.send(Instant::now()).is_ok() {}
        });
    }
}

impl Floor {
    async fn call(&self, kind: Kind) {
        match &self.role {
            Role::Follower => unreachable!("all calls are made on the leader"),
            Role::Leader(leader) => leader.lock().unwrap().replicate(kind, || {}),
            Role::LeaderThread(calls, waker) => {
                let (done, result) = oneshot::channel();
                calls.send((kind, done)).unwrap();
                waker.wake().unwrap();
                result.await.unwrap();
            }
        }
    }
}

impl Leader {
    async fn connect(log: Log, watcher: Watcher) -> Self {
        let poll = Poll::new().unwrap();
        let mut followers = Vec::new();
        while followers.len() < 2 {
            let Ok(stream) = TcpStream::connect(address(2 + followers.len() as u16)) else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            stream.set_nodelay(true).unwrap();
            stream.set_nonblocking(true).unwrap();
            let mut stream = mio::net::TcpStream::from_std(stream);
            let token = Token(followers.len());
            poll.registry().register(&mut stream, token, Interest::READABLE).unwrap();
            followers.push(stream);
        }
        let followers = followers.try_into().unwrap();
        let events = Events::with_capacity(4);
        Self { poll, events, followers, answered: [0; 2], requests: 0, log, watcher }
    }

    fn serve(mut self, calls: &mpsc::Receiver<(Kind, oneshot::Sender<()>)>) {
        loop {
            match calls.try_recv() {
                Ok((kind, done)) => self.replicate(kind, || done.send(()).unwrap()),
                Err(_) => self.wait(),
            }
        }
    }

    /// Makes one round trip to a quorum, and then calls `respond`.
    fn replicate(&mut self, kind: Kind, respond: impl FnOnce()) {
        self.requests += 1;
        self.broadcast(kind);
        if kind == Kind::Append {
            self.log.append();
        }
        while !self.answered.contains(&self.requests) {
            self.wait();
        }
        respond();
        // Without a watcher, the next append could carry the commit.
        if kind == Kind::Append && self.watcher.get().is_some() {
            notify(&self.watcher);
            self.broadcast(Kind::Commit);
        }
    }

    fn broadcast(&mut self, kind: Kind) {
        for follower in &mut self.followers {
            follower.write_all(&[kind as u8; MESSAGE_BYTES]).unwrap();
        }
    }

    /// Waits for a call or an answer, and counts the answers.
    fn wait(&mut self) {
        if let Err(error) = self.poll.poll(&mut self.events, None) {
            assert_eq!(error.kind(), ErrorKind::Interrupted);
        }
        for Token(index) in self.events.iter().map(|event| event.token()) {
            if let Some(follower) = self.followers.get_mut(index) {
                self.answered[index] += follower.read(&mut [0; 4096]).unwrap_or(0);
            }
        }
    }
}

fn follow(mut leader: TcpStream, mut log: Log, watcher: &Watcher) {
    leader.set_nodelay(true).unwrap();
    let mut message = [0; MESSAGE_BYTES];
    while leader.read_exact(&mut message).is_ok() {
        if message[0] == Kind::Commit as u8 {
            notify(watcher);
            continue;
        }
        if message[0] == Kind::Append as u8 {
            log.append();
        }
        leader.write_all(&[0]).unwrap();
    }
}

fn notify(watcher: &Watcher) {
    if let Some(watcher) = watcher.get() {
        // The task ends with its phase.
        let _ = watcher.send(());
    }
}

fn address(id: u16) -> String {
    format!("127.0.0.1:700{id}")
}

impl Log {
    fn create(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let file = File::create(dir.join("log")).unwrap();
        // Larger writes would fill the page cache with huge pages, each of which syncs slowly.
        for _ in 0..LOG_MESSAGES {
            (&file).write_all(&[0; MESSAGE_BYTES]).unwrap();
        }
        file.sync_all().unwrap();
        Self { file, appended: 0 }
    }

    fn append(&mut self) {
        let offset = self.appended % LOG_MESSAGES * MESSAGE_BYTES;
        self.file.write_all_at(&[1; MESSAGE_BYTES], offset as u64).unwrap();
        self.file.sync_data().unwrap();
        self.appended += 1;
    }
}

/// A value of 256 bytes with its key and its headers.
const MESSAGE_BYTES: usize = 384;
const LOG_MESSAGES: usize = 1 << 14;
