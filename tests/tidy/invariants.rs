//! Checks that each stated invariant of the core names the code that checks it.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use crate::{Finding, source::Source};

/// The modules of the core, to which the rule applies.
const FOLDERS: [&str; 2] = ["src/core/node/", "src/core/remote/"];
/// The words, in lower case, that introduce the name of the checking function.
const PHRASES: [&str; 2] = ["checked by `", "asserted in `"];

/// Finds "Invariant" comments that name no check or assertion, or one that does not exist.
///
/// A plain name must be a function of the same file. `Type::name` may be a function of any file
/// below the same entry of `FOLDERS`, and its type is not checked.
pub(super) fn unchecked(file: &Source, all: &[Source]) -> Vec<Finding> {
    let Some(folder) = FOLDERS.iter().find(|folder| file.path.starts_with(**folder)) else {
        return Vec::new();
    };
    let exists = |name: &str| match name.rsplit_once("::") {
        Some((_, function)) => {
            all.iter().any(|other| other.path.starts_with(folder) && defines(other, function))
        }
        None => defines(file, name),
    };
    let comments: Vec<&str> = file.text.lines().map(comment).collect();
    let mut found = Vec::new();
    for (at, line) in comments.iter().enumerate() {
        let Some(start) = line.find("Invariant") else { continue };
        // In quotes, the word refers to a heading of a page, and states no invariant.
        if line[..start].ends_with('"') {
            continue;
        }
        let paragraph = comments[at..].iter().copied().take_while(|line| !line.is_empty());
        let text = paragraph.collect::<Vec<_>>().join(" ");
        let names = named_functions(&text[start..]);
        let what = if names.is_empty() {
            "name the invariant's check: \"Checked by `f`.\" or \"Asserted in `f`.\"".to_owned()
        } else if let Some(name) = names.into_iter().find(|name| !exists(name)) {
            format!("the invariant names `{name}`, but there is no such function")
        } else {
            continue;
        };
        found.push(Finding { file: file.path.clone(), line: at + 1, what });
    }
    found
}

/// Returns the text of a comment line, or an empty string for any other line.
fn comment(line: &str) -> &str {
    line.trim().strip_prefix("//").map_or("", |text| text.trim_start_matches(['/', '!']).trim())
}

/// Returns the name that follows each of the [`PHRASES`].
fn named_functions(text: &str) -> Vec<&str> {
    let lowercase = text.to_ascii_lowercase();
    let matches = PHRASES.iter().flat_map(|phrase| lowercase.match_indices(*phrase));
    matches.filter_map(|(at, phrase)| text[at + phrase.len()..].split('`').next()).collect()
}

fn defines(file: &Source, function: &str) -> bool {
    (0..file.tokens.len()).any(|at| file.word(at) == "fn" && file.word(at + 1) == function)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invariants_without_a_check_are_found() {
        let others = [Source::new("src/core/node/b.rs", "fn tick() {}")];
        let count = |path, text: &str| {
            unchecked(&Source::new(path, &format!("{text}\nfn check() {{}}")), &others).len()
        };
        for text in [
            "/// Invariant: sorted.",
            "//! Invariants: sorted.\n//!\n//! Checked by `check`.",
            "/// Invariant: sorted.\na: u8,\n/// Invariant: even. Checked by `check`.",
            "/// Invariant: sorted. Checked by `missing`.",
            "/// Invariant: sorted. Asserted in `tick`.",
            "/// Invariant: sorted. Asserted in `Node::missing`.",
        ] {
            assert_eq!(count("src/core/node/a.rs", text), 1, "{text}");
            assert_eq!(count("src/core/remote/a.rs", text), 1, "{text}");
            assert_eq!(count("src/storage/wal/a.rs", text), 0, "{text}");
        }
        for text in [
            "/// Invariant: sorted. Checked by `check`.",
            "//! Invariant: sorted, which is checked\n//! by `check`.",
            "/// The time. Invariant: it grows. Asserted in `Node::tick`.",
            "//! See \"Invariants\".",
            "struct Invariant;",
        ] {
            assert_eq!(count("src/core/node/a.rs", text), 0, "{text}");
        }
    }
}
