//! Reads the options file of the commands (cli/README.md).
//!
//! It looks like a file of Java properties, a shell script or an INI file. A line to which those
//! would give different values is an error, so that no value changes silently.

use std::path::Path;

use crate::{failure::Failure, input, properties};

/// Reads the names and values of a file, in order.
pub(crate) fn read(file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let bytes = input::read_small(file).map_err(|error| Failure::in_file(file, error))?;
    parse(&properties::decode(&bytes)).map_err(|why| Failure::in_file(file, why))
}

fn parse(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut options: Vec<(String, String)> = Vec::new();
    for (line, number) in text.replace("\r\n", "\n").split(['\n', '\r']).zip(1_u32..) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        // The errors quote nothing, because the file may be that of a secret, passed by mistake.
        let in_line = |why| format!("line {number} {why}");
        let (name, value) = split(line).map_err(in_line)?;
        let value = parse_value(value).map_err(in_line)?;
        if options.iter().any(|(earlier, _)| earlier == name) {
            return Err(format!("line {number} repeats an option: remove one of its lines"));
        }
        options.push((name.to_owned(), value));
    }
    Ok(options)
}

/// Splits a line at its first `=`, `:` or space.
fn split(line: &str) -> Result<(&str, &str), &'static str> {
    let is_separator = |letter: char| letter.is_ascii_whitespace() || matches!(letter, '=' | ':');
    let (name, rest) = line.split_at(line.find(is_separator).unwrap_or(line.len()));
    let rest = rest.trim_ascii_start();
    // This may be an IPv6 address, whose first colon is no separator.
    if rest.starts_with("::") {
        return Err("has a value that starts with a colon: put `=` before it");
    }
    Ok((name, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_ascii_start()))
}

fn parse_value(text: &str) -> Result<String, &'static str> {
    if let Some(rest) = text.strip_prefix('"') {
        return match rest.split_once('"') {
            Some((quoted, "")) => unescape(quoted),
            _ => Err("must end with its second double quote: write one in a value as \\u0022"),
        };
    }
    if text.starts_with('\'') {
        return Err("has a value in single quotes: use double quotes, or none");
    }
    if text.split_whitespace().any(|word| word.starts_with(['#', ';'])) {
        return Err("has a comment after its option: move the comment to a line of its own, or \
                    put the value in double quotes");
    }
    unescape(text)
}

/// Replaces `\\` and escapes like `\u00e9`. The others of Java are errors, as they change a name
/// such as `CORP\tom`.
fn unescape(text: &str) -> Result<String, &'static str> {
    let mut value = String::new();
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        let (character, after) = match escape.strip_prefix('\\') {
            Some(after) => ('\\', after),
            None => code_point(escape).ok_or(
                "has a single backslash: write \\\\ for a backslash, and keep each option on one \
                 line",
            )?,
        };
        value.push_str(before);
        value.push(character);
        rest = after;
    }
    Ok(value + rest)
}

/// Parses `u` and four hexadecimal digits. Returns the character, and the rest of the text.
fn code_point(text: &str) -> Option<(char, &str)> {
    let (digits, rest) = text.strip_prefix('u')?.split_at_checked(4)?;
    let code = digits.chars().try_fold(0, |code, digit| Some(code * 16 + digit.to_digit(16)?))?;
    Some((char::from_u32(code)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_as_it_is_typed() {
        for (line, value) in [
            ("user=ann", "ann"),
            ("# a \\comment\r\n! another\r user : ann lee \r\n", "ann lee"),
            ("user a:1,b=2", "a:1,b=2"),
            ("user =", ""),
            ("user = ::1\u{a0}", "::1\u{a0}"),
            ("user = o'neil#1", "o'neil#1"),
            (r"user = CORP\\ann", r"CORP\ann"),
            (r"user = \u0022\u00e9\u0022\u0020", "\"\u{e9}\" "),
            ("user = \" 'ann' # 1\"", " 'ann' # 1"),
        ] {
            assert_eq!(parse(line), Ok(vec![("user".to_owned(), value.to_owned())]), "{line}");
        }
    }

    #[test]
    fn an_ambiguous_value_is_an_error_that_names_its_line() {
        for value in
            [r"a\n", r"C:\users", r"\ud800", r"a\", "# none", "a ; b", "'a'", "\"a", "\"a\"b"]
        {
            let error = parse(&format!("\r\nuser = {value}")).unwrap_err();
            assert!(error.starts_with("line 2 "), "{value}: {error}");
        }
        assert!(parse("connect ::1").is_err());
    }
}
