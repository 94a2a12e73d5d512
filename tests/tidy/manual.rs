//! Checks that the documentation of every error gives its cause and its remedy.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use crate::{Finding, source::Source};

/// Enums whose variants users see: errors, and reasons for stopping or waiting.
const DOCUMENTED_ENUMS: [&str; 20] = [
    "MemberError",
    "RescueError",
    "Waiting",
    "Ended",
    "WalError",
    "StoreError",
    "LocalRecordError",
    "OpenError",
    "ConfigError",
    "Differs",
    "TcpError",
    "TcpRefusal",
    "ListenerError",
    "SubmitError",
    "RequestError",
    "MembershipError",
    "Error",
    "OpError",
    "Detach",
    "WatchEnd",
];

/// Finds variants whose documentation has fewer than two sentences.
pub(super) fn undocumented(file: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for at in 0..file.tokens.len() {
        let name = file.word(at + 2);
        if [file.word(at), file.word(at + 1)] != ["pub", "enum"]
            || !DOCUMENTED_ENUMS.contains(&name)
        {
            continue;
        }
        for (line, variant) in variants(file, at + 3) {
            if !documentation(file, line).contains(". ") {
                let what = format!("document `{name}::{variant}` with a cause, and then a remedy");
                found.push(Finding { file: file.path.clone(), line, what });
            }
        }
    }
    found
}

/// Returns the variants of the enum whose body starts at `open`, with their lines. Omits
/// transparent variants, because the wrapped error has its own documentation.
fn variants(file: &Source, open: usize) -> Vec<(usize, &str)> {
    // `passes_on` is set from the attribute `#[error(transparent)]` to the variant that has it. A
    // variant is a capitalized word directly within the braces of the enum.
    let (mut depth, mut passes_on) = (0, false);
    let mut found = Vec::new();
    for at in open..file.closing(open) {
        match file.word(at) {
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" => depth -= 1,
            "transparent" => passes_on = true,
            word if depth == 1 && word.starts_with(|c: char| c.is_ascii_uppercase()) => {
                let is_own = !std::mem::take(&mut passes_on);
                found.extend(is_own.then(|| (file.line(at), word)));
            }
            _ => {}
        }
    }
    found
}

/// Returns the nearest doc comment above `line`, as one line of text.
fn documentation(file: &Source, line: usize) -> String {
    let above: Vec<&str> = file.text.lines().take(line - 1).collect();
    let comments = above.iter().rev().map(|text| text.trim().strip_prefix("///"));
    let mut comment: Vec<&str> =
        comments.skip_while(Option::is_none).map_while(|text| text).collect();
    comment.reverse();
    comment.concat()
}

#[test]
fn an_error_without_a_remedy_is_found() {
    let text = "pub enum Ended {\n/// It is gone.\n/// Restart it.\n#[error(\"gone\")]\nGone,\n\
        /// It is lost.\nLost { id: u8 },\n/// Wraps one.\n#[error(transparent)]\nOther(u8),\n}";
    let found = undocumented(&Source::new("x.rs", text));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].what.contains("`Ended::Lost`"));
}
