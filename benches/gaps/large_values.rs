//! Puts of 1 MB in quorate, and their floor.
//!
//! The floor has only the work that Raft needs. The caller plays the leader, and sends the bytes to
//! two followers over TCP. All three overwrite a part of a file and sync it, and the caller waits
//! for the first follower.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::mpsc,
    thread,
};

use quorate::Bytes;

use crate::{
    Outcome, Run,
    cluster::{Cluster, MEMBERS},
    timing,
};

pub(crate) fn quorate(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let cluster = Cluster::found(run)?;
    let value = Bytes::from(vec![1; VALUE_BYTES]);
    measure(run, || Ok(cluster.leader().put("/value", value.clone()).wait()?))
}

pub(crate) fn floor(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let (sender, synced) = mpsc::channel();
    thread::scope(|scope| {
        let mut followers = Vec::new();
        for number in 1..MEMBERS {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let follower = TcpStream::connect(listener.local_addr()?)?;
            follower.set_nodelay(true)?;
            followers.push(follower);
            let (leader, _) = listener.accept()?;
            let log = Log::create(&run.dir.join(number.to_string()))?;
            let sender = sender.clone();
            scope.spawn(move || follow(leader, log, &sender));
        }
        drop(sender);
        let mut log = Log::create(&run.dir.join("0"))?;
        measure(run, || {
            for follower in &mut followers {
                follower.write_all(log.entry())?;
            }
            log.append()?;
            while synced.recv()? < log.entries {}
            Ok(())
        })
    })
}

/// Returns the mean time of a put, and the bytes that a member writes for each byte of the values.
///
/// The mean includes the pauses for snapshots and new segments. As many puts come before the
/// measurement, so that the log has reached its steady state.
fn measure(run: &Run<'_>, mut put: impl FnMut() -> Outcome) -> Outcome<Vec<f64>> {
    let puts = PUTS / run.divisor;
    let mut put_all = || (0..puts).try_for_each(|_| put());
    put_all()?;
    let before = written_bytes()?;
    let time = timing::once(put_all)?;
    let written = (written_bytes()? - before) / (MEMBERS * VALUE_BYTES) as f64;
    Ok(vec![time / f64::from(puts), written / f64::from(puts)])
}

/// Returns the number of bytes that this process has written to disks.
fn written_bytes() -> Outcome<f64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.ok_or("the kernel does not count written bytes")?.parse()?)
}

/// Appends the leader's entries until it disconnects, and reports their number after each.
fn follow(mut leader: TcpStream, mut log: Log, synced: &mpsc::Sender<u64>) -> io::Result<()> {
    loop {
        leader.read_exact(log.entry())?;
        log.append()?;
        synced.send(log.entries).map_err(io::Error::other)?;
    }
}

/// A file that is written in advance, so that a sync changes no metadata.
struct Log {
    file: File,
    entries: u64,
    buffer: Vec<u8>,
}

impl Log {
    fn create(path: &Path) -> io::Result<Self> {
        fs::write(path, vec![0; LOG_ENTRIES as usize * ENTRY_BYTES])?;
        let file = File::options().write(true).open(path)?;
        file.sync_all()?;
        #[cfg(target_os = "linux")]
        rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT)?;
        Ok(Self { file, entries: 0, buffer: vec![1; ENTRY_BYTES + BLOCK_BYTES] })
    }

    /// Returns the buffer of the next entry.
    fn entry(&mut self) -> &mut [u8] {
        aligned(&mut self.buffer)
    }

    fn append(&mut self) -> io::Result<()> {
        let offset = self.entries % LOG_ENTRIES * ENTRY_BYTES as u64;
        self.file.write_all_at(aligned(&mut self.buffer), offset)?;
        self.entries += 1;
        self.file.sync_data()
    }
}

/// Returns an entry's part of `buffer`, aligned for direct I/O.
fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
    &mut buffer[start..start + ENTRY_BYTES]
}

const VALUE_BYTES: usize = 1_000_000;
const PUTS: u32 = 300;
const BLOCK_BYTES: usize = 4_096;
const ENTRY_BYTES: usize = VALUE_BYTES.next_multiple_of(BLOCK_BYTES);
const LOG_ENTRIES: u64 = 32;
