//! Measures how much a client that stops reading its socket delays the writes of another client.
#![expect(clippy::disallowed_types, reason = "the relay has sockets")]

use std::{
    error::Error,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::members::members;
use quorate::{
    client::Client,
    tree::{CreateMode, Detail, Filter, Watch},
};

/// Fails if the writes take more than [`RATIO_MAX`] times as long beside the stalled client.
pub(super) fn run(dir: &Path) -> Result<(), Box<dyn Error>> {
    let members = members(dir, 1)?;
    let address = members[0].transport().local_addr();
    let writer = Client::connect([address]).start()?;
    let path: quorate::Path = "/watched".parse()?;
    writer.create(&path, "", CreateMode::Persistent).wait()?;
    let time_writes = || {
        let start = Instant::now();
        let write = |_| writer.set(&path, vec![7; VALUE_BYTES], None).wait().map(drop);
        (0..WRITES).try_for_each(write).map(|()| start.elapsed())
    };
    let alone = time_writes()?;

    let is_stalled = Arc::new(AtomicBool::new(false));
    let reader = Client::connect([relay(address, Arc::clone(&is_stalled))?]).start()?;
    let watch = Watch { detail: Detail::After, ..Watch::of(Filter::Node(path.clone()), 1_024) };
    let _watcher = reader.watch_with(watch).wait()?;
    is_stalled.store(true, Ordering::SeqCst);
    let beside = time_writes();
    is_stalled.store(false, Ordering::SeqCst);

    let ratio = beside?.div_duration_f64(alone);
    println!("{WRITES} writes: {alone:.1?} alone, {ratio:.2} times that beside a stalled reader");
    if ratio > RATIO_MAX {
        return Err(format!("the ratio must be at most {RATIO_MAX}, but is {ratio:.2}").into());
    }
    Ok(())
}

/// Forwards one connection to `member`, and reads nothing from the member while `is_stalled`.
fn relay(member: SocketAddr, is_stalled: Arc<AtomicBool>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> io::Result<()> {
        let (mut client, _) = listener.accept()?;
        let mut member = TcpStream::connect(member)?;
        let mut from_client = client.try_clone()?;
        let mut to_member = member.try_clone()?;
        thread::spawn(move || io::copy(&mut from_client, &mut to_member));
        let mut block = [0; 16 << 10];
        while let count @ 1.. = member.read(&mut block)? {
            while is_stalled.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(10));
            }
            client.write_all(&block[..count])?;
        }
        Ok(())
    });
    Ok(address)
}

/// Together, these are far more than the buffers of a socket hold.
const WRITES: usize = 100;
const VALUE_BYTES: usize = 500_000;
const RATIO_MAX: f64 = 3.0;
