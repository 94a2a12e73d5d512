//! Output formatting: plain text for terminals, JSON for scripts, and raw bytes for pipes.

use std::{
    fmt,
    io::{self, IsTerminal as _, Write as _},
};

use base64::prelude::*;
use quorate::{Lifetime, Stat};
use serde_json::{Value, json};

use crate::ended::Failure;

/// Escapes control and bidirectional characters, so that untrusted text is safe on a terminal.
pub(crate) fn plain(text: &str) -> String {
    let is_unsafe = |it: char| {
        it.is_control() && !matches!(it, '\n' | '\t')
            || matches!(it, '\u{200e}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
            || matches!(it, '\u{2066}'..='\u{2069}')
    };
    let mut shown = String::with_capacity(text.len());
    for it in text.chars() {
        if is_unsafe(it) { shown.extend(it.escape_default()) } else { shown.push(it) }
    }
    shown
}

/// Escapes like [`plain`], and also escapes newlines and tabs.
pub(crate) fn line(text: &str) -> String {
    plain(text).replace('\n', "\\n").replace('\t', "\\t")
}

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
    check_write(writeln!(out, "{line}").and_then(|()| out.flush()))
}

/// Prints one line, for a command whose exit code matters more than its output.
pub(crate) fn say_if_open(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a message to standard error. Unlike `eprintln!`, it does not panic if that is closed.
pub(crate) fn note(message: impl fmt::Display) {
    let _ = io::stderr().write_all(plain(&format!("{message}\n")).as_bytes());
}

fn check_write(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        result => {
            result.map_err(|error| Failure::failed(format!("cannot write to stdout: {error}")))
        }
    }
}

/// Prints a table with aligned columns. The last column is not padded.
pub(crate) fn table(heads: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    let heads: Vec<String> = heads.iter().map(|it| (*it).to_owned()).collect();
    let widths = (0..heads.len()).map(|column| {
        let cells = rows.iter().chain([&heads]).filter_map(|row| row.get(column));
        cells.map(|it| it.chars().count()).max().unwrap_or(0)
    });
    let widths: Vec<usize> = widths.collect();
    for row in [&heads].into_iter().chain(rows) {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        say(cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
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
        "ctime_ms": stat.ctime_ms,
        "mtime_ms": stat.mtime_ms,
        "version": stat.version,
        "bytes": stat.data_length,
        "children": stat.children,
        "kind": kind(stat),
    })
}

/// Returns the name of the znode's kind, which determines its lifetime.
pub(crate) fn kind(stat: &Stat) -> &'static str {
    match (stat.owner, &stat.lifetime) {
        (Some(_), _) => "ephemeral",
        (None, Lifetime::Unlimited) => "persistent",
        (None, Lifetime::Container) => "container",
        (None, _) => "for a time",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_steer_a_terminal() {
        assert_eq!(plain("red\u{1b}[31m \u{202e}x"), "red\\u{1b}[31m \\u{202e}x");
        let harmless = "Gr\u{fc}\u{df}e\n\tan \u{4e16}\u{754c}";
        assert_eq!(plain(harmless), harmless);
        assert_eq!(line("a\nb"), "a\\nb");
    }

    #[test]
    fn bytes_that_are_no_text_are_base64_in_json() {
        assert_eq!(json_data(b"blue"), json!({ "text": "blue" }));
        assert_eq!(json_data(&[0xff, 0]), json!({ "base64": "/wA=" }));
    }
}
