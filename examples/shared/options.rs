//! A minimal parser for command-line options and numbers.

use std::{collections::BTreeMap, str::FromStr};

/// Parses `--name value` and `--name=value` for the options that appear in `usage`.
///
/// # Errors
///
/// Fails if an option is unknown or has no value. The message includes `usage`.
pub(crate) fn options<'a>(
    arguments: &'a [String],
    usage: &str,
) -> Result<BTreeMap<&'a str, &'a str>, String> {
    let known: Vec<_> = usage.split([' ', '[']).filter(|it| it.starts_with("--")).collect();
    let (mut options, mut words) = (BTreeMap::new(), arguments.iter());
    while let Some(word) = words.next() {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (&**word, words.next().map(|it| &**it)),
        };
        if !known.contains(&name) {
            return Err(format!("there is no option `{name}`; usage: {usage}"));
        }
        options.insert(name, value.ok_or_else(|| format!("{name} needs a value; usage: {usage}"))?);
    }
    Ok(options)
}

/// Parses an integer such as `10000` or `10_000`.
///
/// # Errors
///
/// Fails if `text` is not an integer, or is out of range.
pub(crate) fn number<T: FromStr>(option: &str, text: &str) -> Result<T, String> {
    let digits = text.trim().replace('_', "");
    digits.parse().map_err(|_| format!("{option} must be a non-negative integer, not `{text}`"))
}
