//! Prints the member's warnings and errors to standard error.
//!
//! The main thread prints them, so that a full pipe cannot block the member's event loop.

use std::{
    fmt::{self, Write as _},
    io::{self, Write as _},
    sync::mpsc::{self, Receiver, SyncSender},
};

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

pub(crate) struct Log {
    pub(crate) logger: Logger,
    lines: Receiver<String>,
}

impl Log {
    pub(crate) fn new() -> Self {
        let (queue, lines) = mpsc::sync_channel(LINES_MAX);
        Self { logger: Logger::root(Queue(queue), slog::o!()), lines }
    }

    /// Prints the lines logged since the last call.
    pub(crate) fn print(&self) {
        for line in self.lines.try_iter().take(LINES_MAX) {
            // Keep serving if standard error is closed.
            let _ = io::stderr().write_all(line.as_bytes());
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.print();
    }
}

struct Queue(SyncSender<String>);

impl Drain for Queue {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let level = match record.level() {
            Level::Critical | Level::Error => "error",
            Level::Warning => "warning",
            _ => return Ok(()),
        };
        let mut line = Line(format!("{level}: {}", record.msg()));
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        let _ = self.0.try_send(line.0 + "\n");
        Ok(())
    }
}

struct Line(String);

impl Serializer for Line {
    /// Quotes and escapes the value, which may come from an untrusted peer.
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={:?}", value.to_string())?)
    }
}

/// The maximum number of queued lines. Further lines are dropped.
const LINES_MAX: usize = 1024;
