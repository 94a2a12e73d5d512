//! Escaping of the text in log records, so that a path or an error from outside can neither forge a
//! line nor control a terminal.

use std::fmt::{self, Write as _};

use slog::{
    BorrowedKV, Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, RecordStatic, Serializer,
};

/// Returns a logger that escapes the message and the fields of each record, and passes it to
/// `logger`. Escaping a record twice changes nothing more.
pub(crate) fn escaping_logger(logger: Logger) -> Logger {
    Logger::root(Escaping(logger), slog::o!())
}

struct Escaping(Logger);

impl Drain for Escaping {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let origin =
            RecordStatic { location: record.location(), tag: record.tag(), level: record.level() };
        let fields = EscapedFields(record.kv());
        Drain::log(
            &self.0,
            &Record::new(&origin, &format_args!("{}", Escaped(record.msg())), BorrowedKV(&fields)),
            values,
        )
    }

    fn is_enabled(&self, level: Level) -> bool {
        Drain::is_enabled(&self.0, level)
    }
}

struct EscapedFields<'a>(BorrowedKV<'a>);

impl KV for EscapedFields<'_> {
    fn serialize(&self, record: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        self.0.serialize(record, &mut EscapingSerializer(serializer))
    }
}

struct EscapingSerializer<'a>(&'a mut dyn Serializer);

/// Passes values on with their types. slog would otherwise convert them to text.
macro_rules! forward {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(&mut self, key: Key, value: $type) -> slog::Result {
            self.0.$method(key, value)
        })*
    };
}

impl Serializer for EscapingSerializer<'_> {
    forward!(emit_bool: bool, emit_f32: f32, emit_f64: f64, emit_usize: usize, emit_isize: isize);
    forward!(emit_u8: u8, emit_u16: u16, emit_u32: u32, emit_u64: u64);
    forward!(emit_i8: i8, emit_i16: i16, emit_i32: i32, emit_i64: i64);

    fn emit_none(&mut self, key: Key) -> slog::Result {
        self.0.emit_none(key)
    }

    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.emit_arguments(key, &format_args!("{}", Escaped(value)))
    }
}

/// Text that is displayed with Rust's escapes for the characters that [`is_unsafe`] names.
struct Escaped<'a>(&'a fmt::Arguments<'a>);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.to_string().chars() {
            if is_unsafe(character) {
                write!(f, "{}", character.escape_default())?;
            } else {
                f.write_char(character)?;
            }
        }
        Ok(())
    }
}

/// Returns whether a character can end a line, control a terminal or reorder the text around it.
fn is_unsafe(character: char) -> bool {
    // The code points are Unicode's separators of lines and paragraphs, and its bidirectional
    // marks, embeddings, overrides and isolates.
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}'..='\u{200f}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use testkit::log::LogCapture;

    use super::*;

    #[test]
    fn the_message_and_each_kind_of_text_field_are_escaped_once() {
        let log = LogCapture::default();
        let logger = escaping_logger(escaping_logger(log.logger()));
        let text = "\u{e9}\n\u{1b}\u{2028}\u{202e}";
        slog::warn!(logger, "{}", text; "a" => text, "b" => %text, "c" => Some(text.to_owned()));
        let escaped = "\u{e9}\\n\\u{1b}\\u{2028}\\u{202e}";
        assert_eq!(log.text().matches(escaped).count(), 4, "{}", log.text());
    }
}
