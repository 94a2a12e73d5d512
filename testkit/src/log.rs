//! Records of what jobs have done and of what the library has logged.

use std::{
    fmt::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record};

/// A list that jobs append to. Clones refer to the same list.
#[derive(Clone, Debug)]
pub struct Log<T>(Arc<Mutex<Vec<T>>>);

impl<T: Clone> Log<T> {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an entry.
    pub fn push(&self, entry: T) {
        self.lock().push(entry);
    }

    /// Removes and returns all entries.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.lock())
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Returns a copy of all entries.
    pub fn entries(&self) -> Vec<T> {
        self.lock().clone()
    }

    /// Returns the newest entry. Panics if there is none.
    #[track_caller]
    pub fn last(&self) -> T {
        self.lock().last().cloned().expect("the log has an entry")
    }

    fn lock(&self) -> MutexGuard<'_, Vec<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

/// A drain that keeps each record as a line, `message key=value ..`. Clones share the lines.
#[derive(Clone, Default, Debug)]
pub struct LogCapture(Log<Line>);

#[derive(Clone, Debug)]
struct Line {
    level: Level,
    text: String,
}

impl LogCapture {
    /// Returns a logger that writes to this drain.
    pub fn logger(&self) -> Logger {
        Logger::root(self.clone(), slog::o!())
    }

    /// Returns all lines, each with a final newline.
    pub fn text(&self) -> String {
        self.0.lock().iter().map(|line| line.text.as_str()).collect()
    }

    /// Forgets all lines, and returns those of warnings and errors.
    pub fn take_warnings(&self) -> Vec<String> {
        let lines = self.0.take().into_iter();
        lines.filter(|line| line.level.is_at_least(Level::Warning)).map(|line| line.text).collect()
    }

    /// Returns the level of each record that starts with `prefix`.
    pub fn levels_of(&self, prefix: &str) -> Vec<Level> {
        let lines = self.0.lock();
        lines.iter().filter(|line| line.text.starts_with(prefix)).map(|line| line.level).collect()
    }
}

impl Drain for LogCapture {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let mut line = Line { level: record.level(), text: record.msg().to_string() };
        record.kv().serialize(record, &mut line).expect("a string accepts all text");
        values.serialize(record, &mut line).expect("a string accepts all text");
        line.text.push('\n');
        self.0.push(line);
        Ok(())
    }
}

impl slog::Serializer for Line {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.text, " {key}={value}")?)
    }
}
