//! Type names that do not describe a role.

use crate::{Finding, source::Source};

/// Words that are never an accurate description of a type.
const EMPTY_WORDS: [&str; 4] = ["Helper", "Util", "Wrapper", "Impl"];

/// Finds types whose name contains one of [`EMPTY_WORDS`].
pub(super) fn types(file: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for at in 0..file.tokens.len() {
        let keyword = ["struct", "enum", "trait", "union", "type"].contains(&file.word(at));
        let name = file.word(at + 1);
        let empty = words(name).into_iter().find(|word| EMPTY_WORDS.contains(&word.as_str()));
        if let (true, Some(word)) = (keyword, empty) {
            found.push(Finding {
                file: file.path.clone(),
                line: file.line(at),
                what: format!("`{name}`: `{word}` is not descriptive; name the type's role"),
            });
        }
    }
    found
}

/// Splits a name into words: `TcpDataFile` into Tcp, Data and File.
fn words(name: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for c in name.chars() {
        match words.last_mut() {
            Some(word) if !c.is_ascii_uppercase() => word.push(c),
            _ => words.push(c.to_string()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_words_are_found() {
        let count = |text| types(&Source::new("src/a.rs", text)).len();
        for text in [
            "struct PeerImpl;",
            "pub enum UtilKind {}",
            "pub(crate) trait Helper {}",
            "struct ReadWrapper<'a>(&'a u8);",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
        for text in [
            "struct Utilization;",
            "struct MembershipController;",
            "struct SignalHandler;",
            "struct Peer; // PeerImpl",
            "fn f(x: UtilKind) {}",
        ] {
            assert_eq!(count(text), 0, "{text}");
        }
    }
}
