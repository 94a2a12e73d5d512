//! Links with a limited bandwidth, on loopback.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// Forwards the connections to a new port to the port `to`, for as long as the process runs.
/// Returns the new port.
pub(crate) fn proxy(to: u16, megabits: u32) -> io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(("127.0.0.1", to)) else { continue };
            let _ = near.set_nodelay(true);
            thread::spawn(move || {
                join(&far, &near, megabits, || drop(near.shutdown(Shutdown::Both)))
            });
        }
    });
    Ok(port)
}

/// Copies both directions between two sockets, until either ends. `close` closes the `near` one.
pub(crate) fn join<S: Sync>(far: &TcpStream, near: &S, megabits: u32, close: impl Fn())
where
    for<'a> &'a S: Read + Write,
{
    let _ = far.set_nodelay(true);
    thread::scope(|scope| {
        scope.spawn(|| {
            copy(near, far, megabits);
            far.shutdown(Shutdown::Both)
        });
        copy(far, near, megabits);
        close();
    });
}

fn copy(mut from: impl Read, mut to: impl Write, megabits: u32) {
    let mut buffer = [0; 16 << 10];
    let mut free_at = Instant::now();
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let time = Duration::from_micros(8 * count as u64) / megabits;
        // A sleep that was too long is made up for.
        free_at = free_at.max(Instant::now() - Duration::from_millis(5)) + time;
        thread::sleep(free_at.saturating_duration_since(Instant::now()));
        if to.write_all(&buffer[..count]).is_err() {
            return;
        }
    }
}
