//! Prints the member's warnings, errors, bootstrap and elections to standard error.

use std::fmt::{self, Write as _};

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

use super::numbered;
use crate::console;

/// Returns a logger that never blocks the member's event loop, once `console::detach` has left the
/// writing to background threads.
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
            _ if [numbered::BOOTSTRAP_TAG, numbered::ELECTION_TAG].contains(&record.tag()) => {
                "note"
            }
            _ => return Ok(()),
        };
        let mut line = Line(format!("{level}: {}", record.msg()));
        // Append the record's own fields and then the logger's. Writing to a string cannot fail.
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        console::log(line.0);
        Ok(())
    }
}

/// A message to which `slog` appends each field as `key="value"`.
struct Line(String);

impl Serializer for Line {
    /// Quotes and escapes the value, which may come from an untrusted peer.
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={:?}", value.to_string())?)
    }
}
