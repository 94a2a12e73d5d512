//! Reads files in the syntax of Java properties, such as `zoo.cfg`.

use std::{borrow::Cow, path::Path};

use encoding_rs::UTF_8;
use java_properties::{LineContent, PropertiesIter};

use crate::{failure::Failure, input};

/// Reads the names and values of a file, in order.
pub(crate) fn read(file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let bytes = input::read_small(file).map_err(|error| Failure::in_file(file, error))?;
    parse(&decode(&bytes)).map_err(|why| Failure::in_file(file, why))
}

/// Describes the first line of a file that has swallowed the next setting, because it ends with a
/// backslash, as a directory of Windows may.
pub(crate) fn swallowed_setting(file: &Path) -> Option<String> {
    let bytes = input::read_small(file).ok()?;
    let text = decode(&bytes);
    let is_comment = |line: &str| line.trim_start().starts_with(['#', '!']);
    let swallows = |(line, next): (&str, &str)| {
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        backslashes % 2 == 1 && !is_comment(line) && !line.ends_with("=\\") && next.contains('=')
    };
    let number = text.lines().zip(text.lines().skip(1)).position(swallows)? + 1;
    Some(format!(
        "line {number} ends with a backslash, which makes the next line a part of its value: \
         remove the backslash, and write paths with /"
    ))
}

/// Decodes text in the encoding that its byte order mark names, or as UTF-8 if it has none.
///
/// If the file has invalid bytes, as in a comment in Latin-1, only its ASCII characters are
/// certain. The others become U+FFFD, so [`check`] each value that is used.
pub(crate) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed { text.replace(|c: char| !c.is_ascii(), "\u{fffd}").into() } else { text }
}

/// Fails if the value of `name` could not be decoded.
pub(crate) fn check(name: &str, value: &str) -> Result<(), String> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(format!(
            "the value of {name} is not ASCII, and the file is not valid UTF-8: save the whole \
             file as UTF-8, or write the character as an escape such as \\u00e9"
        ));
    }
    Ok(())
}

/// Parses `text`. Names and values are trimmed, and a value may be in double quotes.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, String)>, String> {
    // The parser drops a last line that ends in a backslash, unless another line follows. All line
    // endings become `\n`, so that `comments` counts lines as the parser does.
    let text = text.replace("\r\n", "\n").replace('\r', "\n") + "\n\n";
    let comments: Vec<bool> =
        text.split('\n').map(|line| line.trim_start().starts_with(['#', '!'])).collect();
    // The parser counts lines from 1.
    let is_comment = |number: usize| comments.get(number.saturating_sub(1)) == Some(&true);
    let mut found = Vec::new();
    for line in PropertiesIter::new_with_encoding(text.as_bytes(), UTF_8) {
        match line.map(|line| line.consume_content()) {
            Ok(LineContent::KVPair(name, value)) => {
                let value = value.trim();
                let quoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
                found.push((
                    name_to_show(name.trim(), value).to_owned(),
                    quoted.unwrap_or(value).to_owned(),
                ));
            }
            Ok(LineContent::Comment(_)) => {}
            // Unlike Java, the parser interprets escapes in comments, and fails on an invalid one.
            Err(error) if error.line_number().is_some_and(is_comment) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(found)
}

/// Returns `name`, unless the line looks like a secret, which a message about an unknown name would
/// show. The padding of Base64 is parsed as a separator and a value.
pub(crate) fn name_to_show<'a>(name: &'a str, value: &str) -> &'a str {
    let is_one_word = value.trim_matches('=').is_empty() && !name.contains(['.', '-']);
    let is_random = name.len() >= 16 && name.contains(|letter: char| letter.is_ascii_digit());
    if is_one_word && is_random { "(not shown: it looks like a secret)" } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(bytes: &[u8]) -> Vec<String> {
        let found = parse(&decode(bytes)).unwrap();
        found.iter().map(|(name, value)| format!("{name}|{value}")).collect()
    }

    #[test]
    fn the_full_syntax_is_read() {
        let text = "# see \\users\r\n tickTime = 2000 \r\n\r\nserver.1=a\\:2888\\:3888;2181\r\
                    ! another\rconnect: \"a:7001,b:7001\"\nempty=\nclientPort 2181\n\
                    words=srvr,\\\n    ruok\nname=\\u0041\nlast=1\\";
        let expected = [
            "tickTime|2000",
            "server.1|a:2888:3888;2181",
            "connect|a:7001,b:7001",
            "empty|",
            "clientPort|2181",
            "words|srvr,ruok",
            "name|A",
            "last|1",
        ];
        assert_eq!(pairs(text.as_bytes()), expected);
        // The error names line 3, which has the incomplete escape.
        assert!(parse("a=1\n\nb=\\u12").unwrap_err().contains('3'));
    }

    #[test]
    fn common_encodings_are_read() {
        let utf16: Vec<u8> = "\u{feff}a=\u{e9}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in
            ["a=\u{e9}".as_bytes(), "\u{feff}a=\u{e9}".as_bytes(), b"# \xe9\na=\\u00e9", &utf16]
        {
            assert_eq!(pairs(bytes), ["a|\u{e9}"], "{bytes:?}");
        }
    }
}
