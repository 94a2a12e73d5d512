//! Forwarding of log records to `tracing`, which passes them on to `log` if it has no subscriber.
//!
//! A `tracing` event has a fixed set of fields. Keys that are useful for filtering and searching
//! become fields; all other key-value pairs are appended to the message.

use std::fmt;

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};
use tracing::{Value, field};

/// Returns a logger that emits its records as [`tracing`] events with the target `quorate`.
///
/// This is a member's default logger. See `docs/observing.md` for the levels and fields.
///
/// A `Service` logs drains and the moves of leaderships and partitions, but not the taking of
/// locks. It warns of lost claims, claims that cannot be released, failed or stalled jobs, expired
/// sessions, values that it watches but cannot decode, and TTLs that the cluster has adjusted to
/// its limits.
///
/// A job that cannot run is logged once a minute<!--=warnings::INTERVAL-->, with its `path`. To
/// avoid a flood, at most ten<!--=warnings::PATHS_MAX--> locks and ten other jobs are logged each
/// minute, in rotation, for each cause. One further warning stands for the rest. Its field
/// `waiting_calls` counts all waiting calls of the service, whatever their cause.
///
/// Release builds omit quorate's own debug messages, unless you enable slog's feature
/// `release_max_level_debug`. Every build logs raft-rs's messages of level info and above as debug.
///
/// ```
/// # use quorate::{ClusterId, Config, NodeId};
/// let id = NodeId::new(1).expect("not 0");
/// let logger = quorate::options::tracing_logger().new(slog::o!("zone" => "eu-1"));
/// let config = Config::founding(ClusterId::named("orders"), id, [id]).logger(logger).build()?;
/// # drop(config);
/// # Ok::<(), quorate::options::ConfigError>(())
/// ```
pub fn tracing_logger() -> Logger {
    super::escaping_logger(Logger::root(Events, slog::o!()))
}

/// The `slog` drain that forwards to `tracing`.
struct Events;

/// Emits a record as an event. This is a macro because `tracing` needs the level as a constant. The
/// bindings must be in the order of [`NAMED`].
macro_rules! event {
    ($level:ident, $log_level:ident, $record:ident, $values:ident) => {
        if tracing::enabled!(target: "quorate", tracing::Level::$level)
            || log::log_enabled!(target: "quorate", log::Level::$log_level)
        {
            let mut fields = Fields::of($record, $values);
            let [member, peer, address, leader, term, index, why, socket] =
                NAMED.map(|name| fields.take(name));
            tracing::event!(
                target: "quorate", tracing::Level::$level,
                member, peer, address, leader, term, index, why, socket,
                "{}{fields}", $record.msg()
            );
        }
    };
}

impl Drain for Events {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => event!(ERROR, Error, record, values),
            Level::Warning => event!(WARN, Warn, record, values),
            Level::Info => event!(INFO, Info, record, values),
            Level::Debug => event!(DEBUG, Debug, record, values),
            Level::Trace => event!(TRACE, Trace, record, values),
        }
        Ok(())
    }
}

/// The key-value pairs of a record, in order.
struct Fields(Vec<(String, Field)>);

enum Field {
    Number(u64),
    Text(String),
}

impl Fields {
    fn of(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let mut fields = Self(Vec::new());
        // Skip values that fail to serialize.
        let _ = record.kv().serialize(record, &mut fields);
        let _ = values.serialize(record, &mut fields);
        fields
    }

    /// Removes all fields called `name` and returns the first: a record's own value takes
    /// precedence over those of its loggers.
    fn take(&mut self, name: &str) -> Option<Box<dyn Value>> {
        let at = self.0.iter().position(|(key, _)| key == name)?;
        let (_, field) = self.0.remove(at);
        self.0.retain(|(key, _)| key != name);
        Some(match field {
            Field::Number(number) => Box::new(number),
            Field::Text(text) => Box::new(field::display(text)),
        })
    }
}

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.push((key.to_string(), Field::Text(value.to_string())));
        Ok(())
    }

    fn emit_u64(&mut self, key: Key, value: u64) -> slog::Result {
        self.0.push((key.to_string(), Field::Number(value)));
        Ok(())
    }
}

impl fmt::Display for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, field) in &self.0 {
            match field {
                Field::Number(number) => write!(f, " {name}={number}")?,
                Field::Text(text) => write!(f, " {name}={text}")?,
            }
        }
        Ok(())
    }
}

/// The keys that become event fields. All others are appended to the message.
const NAMED: [&str; 8] = ["member", "peer", "address", "leader", "term", "index", "why", "socket"];
