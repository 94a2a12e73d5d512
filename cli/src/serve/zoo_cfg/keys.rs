//! The keys of a `zoo.cfg`, and parsers for their values. Reading a key removes it, so that the
//! remaining keys are those without effect.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use crate::serve::server::values;

/// The unread keys. As in Java, the last line with a key determines its value.
pub(super) struct Keys {
    unread: BTreeMap<String, String>,
    /// The keys that have several lines with different values.
    pub(super) repeated: BTreeSet<String>,
}

/// Takes the key, for its error, and the value.
type Parser<T> = fn(&str, &str) -> Result<T, String>;

impl Keys {
    pub(super) fn new(lines: Vec<(String, String)>) -> Self {
        let mut keys = Self { unread: BTreeMap::new(), repeated: BTreeSet::new() };
        keys.extend(lines);
        keys
    }

    pub(super) fn extend(&mut self, lines: Vec<(String, String)>) {
        for (key, value) in lines {
            if self.unread.get(&key).is_some_and(|earlier| *earlier != value) {
                self.repeated.insert(key.clone());
            }
            self.unread.insert(key, value);
        }
    }

    pub(super) fn unread(&self) -> &BTreeMap<String, String> {
        &self.unread
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.unread.contains_key(key)
    }

    /// Reads a value as it is.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        self.unread.remove(key)
    }

    /// Reads all keys that start with `prefix`.
    pub(super) fn with_prefix(&mut self, prefix: &str) -> Vec<(String, String)> {
        let (matching, rest): (BTreeMap<_, _>, _) = std::mem::take(&mut self.unread)
            .into_iter()
            .partition(|(key, _)| key.starts_with(prefix));
        self.unread = rest;
        matching.into_iter().collect()
    }

    /// Reads a value with `parser`. An empty one counts as absent.
    pub(super) fn parse<T>(&mut self, key: &str, parser: Parser<T>) -> Result<Option<T>, String> {
        self.text(key).filter(|text| !text.is_empty()).map(|text| parser(key, &text)).transpose()
    }

    /// Reads a number that ZooKeeper reads as a system property, which may be hexadecimal or octal.
    pub(super) fn property<T>(
        &mut self,
        key: &str,
        parser: Parser<T>,
    ) -> Result<Option<T>, String> {
        let Some(text) = self.text(key).filter(|text| !text.is_empty()) else { return Ok(None) };
        // These are the prefixes of Java's `Integer.decode`.
        let prefixes = [("0x", 16), ("0X", 16), ("#", 16), ("0", 8)];
        let decode = |(prefix, radix)| u64::from_str_radix(text.strip_prefix(prefix)?, radix).ok();
        let decimal = prefixes.into_iter().find_map(decode).map(|number| number.to_string());
        parser(key, decimal.as_ref().unwrap_or(&text)).map(Some)
    }

    /// Reads a path. An empty one counts as absent.
    pub(super) fn path(&mut self, key: &str) -> Option<PathBuf> {
        self.text(key).filter(|text| !text.is_empty()).map(PathBuf::from)
    }

    /// Reads a boolean. Java takes any unknown word for `false`, which would hide a misspelled
    /// restriction, so such a word is an error.
    pub(super) fn boolean(&mut self, key: &str) -> Result<Option<bool>, String> {
        let parse = |text: String| {
            values::yes(key, &text)
                .map_err(|_| format!("{key} must be `true` or `false`, not `{text}`"))
        };
        self.text(key).filter(|text| !text.is_empty()).map(parse).transpose()
    }

    /// Reads a duration. -1 stands for the default.
    pub(super) fn milliseconds(&mut self, key: &str) -> Result<Option<Duration>, String> {
        self.text(key)
            .filter(|text| text != "-1")
            .map(|text| values::duration(key, &text))
            .transpose()
    }

    /// Reads a port. 0 and -1 stand for none.
    pub(super) fn port(&mut self, key: &str) -> Result<Option<u16>, String> {
        let port =
            self.text(key).filter(|text| text != "-1").map(|text| port(key, &text)).transpose()?;
        Ok(port.filter(|port| *port != 0))
    }
}

pub(super) fn port(key: &str, text: &str) -> Result<u16, String> {
    text.trim().parse().map_err(|_| format!("{key} must have a port up to 65535, not `{text}`"))
}

/// Parses a limit on connections. Zero or less means no limit.
pub(super) fn connections(key: &str, text: &str) -> Result<usize, String> {
    match text.parse::<i64>() {
        // ZooKeeper's monitoring command `conf` reports the limit, and its readers expect an `int`.
        Ok(..=0) => Ok(i32::MAX as usize),
        _ => values::number(key, text),
    }
}
