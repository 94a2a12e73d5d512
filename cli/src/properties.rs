//! A parser for files of `name = value` lines, such as ZooKeeper's `zoo.cfg`.

use std::path::Path;

use crate::ended::Failure;

/// Reads the names and values of a file, in order.
pub(crate) fn read(file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let named = |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| named(&error))?;
    let text = String::from_utf8(bytes).map_err(|_| named(&"the file must be UTF-8 text"))?;
    parse(&text).map_err(|line| named(&format!("line {line} must have the form `name = value`")))
}

/// Parses `text`. The error is the number of the first invalid line.
fn parse(text: &str) -> Result<Vec<(String, String)>, usize> {
    let mut found = Vec::new();
    // Some editors start a file with a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let (name, value) = line.split_once(['=', ':']).ok_or(at + 1)?;
        let value = value.trim();
        let quoted = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        found.push((name.trim().to_owned(), quoted.unwrap_or(value).to_owned()));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_save_them() {
        let text = "\u{feff}# a comment\r\n tickTime = 2000\r\n\r\nserver.1=a:2888:3888;2181\n\
                    ! another\nconnect: \"a:7001,b:7001\"\nempty=\n";
        let found = parse(text).expect("each line has a name and a value");
        let found: Vec<_> = found.iter().map(|(name, value)| (&**name, &**value)).collect();
        let expected = [
            ("tickTime", "2000"),
            ("server.1", "a:2888:3888;2181"),
            ("connect", "a:7001,b:7001"),
            ("empty", ""),
        ];
        assert_eq!(found, expected);
        assert_eq!(parse("a=1\n\nwhat is this\n"), Err(3));
    }
}
