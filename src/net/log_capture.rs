//! Log capture for tests.

use std::sync::{Arc, Mutex};

use slog::{Drain, KV, Logger, Never, OwnedKVList, Record, o};

/// A drain that collects all log records as text.
#[derive(Clone, Default)]
pub(crate) struct LogCapture(Arc<Mutex<String>>);

impl LogCapture {
    pub(crate) fn logger(&self) -> Logger {
        Logger::root(self.clone().fuse(), o!())
    }

    pub(crate) fn text(&self) -> String {
        self.0.lock().unwrap().clone()
    }
}

impl Drain for LogCapture {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        struct Text<'a>(&'a mut String);
        impl slog::Serializer for Text<'_> {
            fn emit_arguments(
                &mut self,
                key: slog::Key,
                value: &std::fmt::Arguments<'_>,
            ) -> slog::Result {
                self.0.push_str(&format!(" {key}={value}"));
                Ok(())
            }
        }
        let mut text = self.0.lock().unwrap();
        text.push_str(&format!("{}", record.msg()));
        let _ = record.kv().serialize(record, &mut Text(&mut text));
        let _ = values.serialize(record, &mut Text(&mut text));
        text.push('\n');
        Ok(())
    }
}
