//! Prints the member's warnings, errors, bootstrap and elections to standard error.

use std::fmt::{self, Write as _};

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

use super::ids;
use crate::console;

/// Returns a logger that never blocks the member's event loop, once the console is detached.
pub(super) fn logger() -> Logger {
    Logger::root(ConsoleDrain, slog::o!())
}

struct ConsoleDrain;

impl Drain for ConsoleDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let level = match record.level() {
            Level::Critical | Level::Error => "error",
            Level::Warning => "warning",
            _ if [ids::BOOTSTRAP_TAG, ids::ELECTION_TAG].contains(&record.tag()) => "note",
            _ => return Ok(()),
        };
        let mut line = Line(format!("{level}: {}", record.msg()));
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        console::log(line.0);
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
