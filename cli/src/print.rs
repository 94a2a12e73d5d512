//! Output formatting: plain text for terminals, JSON for scripts, and raw bytes for pipes.

use std::{
    io::{self, BufWriter, IsTerminal as _, StdoutLock, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};

use base64::prelude::*;
use quorate::tree::{Lifetime, Stat};
use serde_json::{Value, json};

pub(crate) use crate::console::{line, log as note, plain};
use crate::{console::is_unsafe, failure::Failure};

/// Prints a value: unchanged to a pipe or file, and as escaped text to a terminal.
pub(crate) fn data(data: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        let text = plain(&String::from_utf8_lossy(data));
        let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        return check_write(write!(out, "{text}{end}"));
    }
    check_write(out.write_all(data).and_then(|()| out.flush()))
}

/// Prints and flushes one line, since the reader may be waiting for only this line.
pub(crate) fn say(line: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    check_write(writeln!(out, "{}", plain(line)).and_then(|()| out.flush()))
}

/// Standard output for a long listing, which a system call for each line would slow down.
pub(crate) struct Listing(BufWriter<StdoutLock<'static>>);

impl Listing {
    pub(crate) fn new() -> Self {
        Self(BufWriter::new(io::stdout().lock()))
    }

    /// Adds a line that is safe on a terminal, as the results of [`line()`] and [`json()`] are.
    pub(crate) fn push(&mut self, line: &str) -> Result<(), Failure> {
        check_write(writeln!(self.0, "{line}"))
    }

    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        check_write(self.0.flush())
    }
}

/// Prints one line, for a command whose exit code matters more than its output.
pub(crate) fn say_if_open(line: &str) {
    let _ = writeln!(io::stdout(), "{}", plain(line));
}

/// Prints the result of a command that changes something, as JSON or as a sentence.
pub(crate) fn result(as_json: bool, value: &Value, sentence: &str) -> Result<(), Failure> {
    say(&if as_json { json(value) } else { line(sentence) })
}

/// Reports that ACLs have hidden `count` subtrees from a scan.
pub(crate) fn warn_of_unreadable(count: u64) {
    if count > 0 {
        note(format_args!(
            "warning: ACLs hide the contents of {count} znodes; --user may show them"
        ));
    }
}

/// Encodes one line of JSON. Unlike `Value::to_string`, the result is safe on a terminal.
pub(crate) fn json(value: &Value) -> String {
    let mut text = String::new();
    for character in value.to_string().chars() {
        // Such a character occurs only inside a JSON string, where an escape is valid. All of them
        // are below U+10000, so four digits suffice.
        if is_unsafe(character) {
            text += &format!("\\u{:04x}", u32::from(character));
        } else {
            text.push(character);
        }
    }
    text
}

/// Makes later writes ignore a closed pipe, instead of exiting with 0. A command whose exit code is
/// a verdict would otherwise report success.
pub(crate) fn ignore_closed_pipe() {
    IGNORES_CLOSED_PIPE.store(true, Ordering::Relaxed);
}

/// Handles the result of a write to standard output.
pub(crate) fn check_write(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            if !IGNORES_CLOSED_PIPE.load(Ordering::Relaxed) {
                std::process::exit(0);
            }
            Ok(())
        }
        result => {
            result.map_err(|error| Failure::failed(format!("cannot write to stdout: {error}")))
        }
    }
}

/// Prints a table with aligned columns. The last column is not padded.
pub(crate) fn table(heads: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    let heads: Vec<String> = heads.iter().map(|head| (*head).to_owned()).collect();
    let widths = (0..heads.len()).map(|column| {
        let cells = rows.iter().chain([&heads]).filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    });
    let widths: Vec<usize> = widths.collect();
    let mut listing = Listing::new();
    for row in [&heads].into_iter().chain(rows) {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        listing.push(&plain(cells.collect::<Vec<_>>().join("  ").trim_end()))?;
    }
    listing.finish()
}

/// Encodes data as `text` if it is valid UTF-8, and as `base64` otherwise.
pub(crate) fn json_data(data: &[u8]) -> Value {
    match std::str::from_utf8(data) {
        Ok(text) => json!({ "text": text }),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(data) }),
    }
}

pub(crate) fn json_stat(stat: &Stat) -> Value {
    json!({
        "czxid": stat.czxid.as_u64(),
        "mzxid": stat.mzxid.as_u64(),
        // Many JSON parsers round large numbers, so the zxids are also given as strings.
        "czxid_text": stat.czxid.as_u64().to_string(),
        "mzxid_text": stat.mzxid.as_u64().to_string(),
        "ctime_ms": stat.ctime_ms,
        "mtime_ms": stat.mtime_ms,
        "version": stat.version,
        "bytes": stat.data_length,
        "children": stat.children,
        "kind": kind(stat),
        "owner": stat.owner.map(|owner| owner.to_string()),
    })
}

/// Returns the name of the znode's kind, which determines its lifetime.
pub(crate) fn kind(stat: &Stat) -> &'static str {
    match (stat.owner, &stat.lifetime) {
        (Some(_), _) => "ephemeral",
        (None, Lifetime::Unlimited) => "persistent",
        (None, Lifetime::Container) => "container",
        // A znode with a TTL.
        (None, _) => "for a time",
    }
}

static IGNORES_CLOSED_PIPE: AtomicBool = AtomicBool::new(false);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_safe_on_a_terminal_and_keeps_its_value() {
        let value = json!({ "a\u{202e}": "\u{1b}\u{7f}\u{9b}\\\u{2066}\u{e9}" });
        let text = json(&value);
        assert_eq!(text, plain(&text));
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
    }

    #[test]
    fn bytes_that_are_no_text_are_base64_in_json() {
        assert_eq!(json_data(b"blue"), json!({ "text": "blue" }));
        assert_eq!(json_data(&[0xff, 0]), json!({ "base64": "/wA=" }));
    }
}
