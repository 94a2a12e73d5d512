//! The capture of a node's log messages.

use std::sync::{Arc, Mutex};

use slog::{Drain, Logger, Never, OwnedKVList, Record, o};

/// A drain that collects the message of each record, without its values.
#[derive(Clone, Default)]
pub(in crate::node) struct LogMessages(Arc<Mutex<String>>);

impl LogMessages {
    pub(in crate::node) fn logger(&self) -> Logger {
        Logger::root(self.clone(), o!())
    }

    pub(in crate::node) fn text(&self) -> String {
        self.0.lock().unwrap().clone()
    }
}

impl Drain for LogMessages {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        self.0.lock().unwrap().push_str(&format!("{}\n", record.msg()));
        Ok(())
    }
}
