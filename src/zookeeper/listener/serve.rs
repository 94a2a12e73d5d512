//! What the connections of a listener have to do in one turn: reading, asking and sending.

use std::{
    collections::hash_map::Entry,
    io::{self, Read as _},
    mem,
    time::Duration,
};

use super::{LOOKS_MAX, Server};

impl Server {
    /// Reads, asks and sends for all that have something to do.
    pub(super) fn serve(&mut self, now: Duration) {
        let mut touched = mem::take(&mut self.touched);
        let mut read = 0;
        // A thousand handshakes at once must not keep the node from its heartbeats.
        while read < touched.len() && self.client.now().saturating_sub(now) <= LOOKS_MAX {
            self.read(touched[read], now);
            read += 1;
        }
        // Those that are left come first, or who sends without end would keep them out.
        let again = mem::replace(&mut self.touched, touched.split_off(read));
        self.touched.extend(again);
        self.gateway.send(mem::take(&mut self.asks));
        for id in touched {
            self.write(id, now);
        }
        self.gateway.send(mem::take(&mut self.asks));
    }

    fn read(&mut self, id: u64, now: Duration) {
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        line.touched = false;
        if line.lingers.is_some() {
            if !line.pass_over(&mut self.buffer, now) {
                self.close(id);
            } else if line.stream.is_readable() {
                line.touch(id, &mut self.touched);
            }
            return;
        }
        let (mut left, mut word) = (READS_PER_TURN, None);
        while line.stream.is_readable() && self.draining.is_none() && line.connection.wants_input()
        {
            if left == 0 {
                line.touch(id, &mut self.touched);
                break;
            }
            left -= 1;
            match line.stream.read(&mut self.buffer) {
                Ok(0) => line.connection.hang_up(),
                Ok(count) => {
                    #[cfg(feature = "tls-no-provider")]
                    line.certify();
                    line.connection.receive(&self.buffer[..count], &mut self.watches, now);
                    // Who asks a word may say at once that there is no more.
                    word = line.connection.take_word();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => line.connection.abort(),
            }
        }
        line.connection.take_asks(|ask| self.asks.push((id, ask)));
        self.attend(id);
        if let Some(letters) = word {
            self.take_word(id, letters);
        }
    }

    /// Adds up what went through a connection, and begins the change of members that it asks for.
    fn attend(&mut self, id: u64) {
        if let Some(line) = self.lines.get_mut(&id) {
            if let Some(asked) = line.connection.take_reconfig() {
                self.reconfigs.begin(id, asked);
            }
            let news = line.connection.take_traffic();
            line.traffic.absorb(&news);
            self.traffic.absorb(&news);
        }
    }

    pub(super) fn write(&mut self, id: u64, now: Duration) {
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        while line.stream.is_writable() && !line.connection.output().is_empty() {
            match line.send() {
                Ok(0) => {
                    line.connection.abort();
                    break;
                }
                Ok(count) => line.connection.sent(count, &mut self.watches, now),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => {
                    line.connection.abort();
                    break;
                }
            }
        }
        // What had to wait for room may be asked now.
        line.connection.take_asks(|ask| self.asks.push((id, ask)));
        if self.draining.is_some() && line.connection.is_idle() {
            line.connection.leave();
            line.connection.take_asks(|ask| self.asks.push((id, ask)));
        }
        // The last responses may still be in the TLS buffer. The connection's timeout applies.
        let is_flushing = line.connection.is_finished() && line.stream.has_unsent();
        if line.connection.is_finished() && !is_flushing && !line.has_parted() {
            line.linger(now);
        }
        let reads = self.draining.is_none() && line.connection.wants_input();
        if line.stream.is_readable() && (reads || line.lingers.is_some()) {
            line.touch(id, &mut self.touched);
        }
        let is_over = line.connection.is_over() && !is_flushing && line.lingers.is_none();
        self.attend(id);
        if is_over {
            self.close(id);
        }
    }

    pub(super) fn close(&mut self, id: u64) {
        let Some(mut line) = self.lines.remove(&id) else {
            return;
        };
        line.connection.abort();
        line.connection.take_asks(|ask| self.asks.push((id, ask)));
        self.watches.leave(id);
        if let Entry::Occupied(mut crowd) = self.crowds.entry(line.peer.ip()) {
            *crowd.get_mut() -= 1;
            if *crowd.get() == 0 {
                crowd.remove();
            }
        }
        line.stream.deregister(&self.place);
    }

    pub(super) fn close_all(&mut self) {
        let all: Vec<u64> = self.lines.keys().copied().collect();
        all.into_iter().for_each(|id| self.close(id));
        self.gateway.send(mem::take(&mut self.asks));
    }
}

/// Buffers that one connection may fill in a turn: the node has its own turn between, and others
/// wait for both.
const READS_PER_TURN: usize = 1;
