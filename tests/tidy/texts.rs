//! Checks for forbidden and required text.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use crate::{Finding, source::Source};

/// Finds markers of unfinished work.
pub(super) fn leftovers(file: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut finding = |line, what: String| {
        let file = file.path.clone();
        found.push(Finding { file, line, what });
    };
    for at in 0..file.tokens.len() {
        let word = file.word(at);
        if ["todo", "unimplemented", "dbg"].contains(&word) && file.word(at + 1) == "!" {
            finding(file.line(at), format!("`{word}!`: do it, or open an issue"));
        }
        if word == "[" && file.word(at.wrapping_sub(1)) == "#" && file.word(at + 1) == "ignore" {
            let line = file.text.lines().nth(file.line(at) - 1).unwrap_or_default();
            // The reason is a literal, and so only in the text, not in the tokens.
            if line.matches("#[ignore").count() > line.matches("#[ignore = \"slow\"]").count() {
                let what = "a test may be ignored only as \"slow\": repair or delete it";
                finding(file.line(at), what.to_owned());
            }
        }
    }
    // The sources of the checks contain the markers that they search for.
    if !file.path.starts_with("tests/tidy/") {
        for (at, line) in file.text.lines().enumerate() {
            if let Some(mark) =
                ["FIXME", "TODO", "XXX", "HACK"].iter().find(|it| line.contains(*it))
            {
                finding(at + 1, format!("`{mark}`: do it, or open an issue"));
            }
        }
    }
    found
}

/// Finds `main` functions that return an error, which Rust prints with `Debug` instead of its
/// message.
pub(super) fn mains(file: &Source) -> Vec<Finding> {
    let wanted = ["fn", "main", "(", ")", "-", ">"];
    let returns = |at: &usize| wanted.iter().enumerate().all(|(n, it)| file.word(at + n) == *it);
    let hands_on = |at: &usize| returns(at) && file.word(at + wanted.len()) != "ExitCode";
    let finding = |at| Finding {
        file: file.path.clone(),
        line: file.line(at),
        what: "print the error with `{error}`, and return an `ExitCode`".to_owned(),
    };
    (0..file.tokens.len()).filter(hands_on).map(finding).collect()
}

/// Finds `let` chains, which the minimum Rust version does not support.
pub(super) fn let_chains(file: &Source) -> Vec<Finding> {
    let starts = |at: &usize| match file.word(*at) {
        "&" => file.word(at + 1) == "&" && file.word(at + 2) == "let",
        "if" | "while" => file.word(at + 1) == "let" && goes_on(file, at + 2),
        _ => false,
    };
    let finding = |at| Finding {
        file: file.path.clone(),
        line: file.line(at),
        what: "a `let` chain needs Rust 1.88: nest it, or use `filter` or `matches!`".to_owned(),
    };
    (0..file.tokens.len()).filter(starts).map(finding).collect()
}

/// Returns whether `&&` follows in the condition whose pattern starts at `from`.
fn goes_on(file: &Source, from: usize) -> bool {
    let (mut at, mut depth, mut in_pattern) = (from, 0, true);
    while at < file.tokens.len() {
        match file.word(at) {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            // This brace opens the body. Any other one belongs to a pattern or a nested expression.
            "{" if depth == 0 && !in_pattern => return false,
            "{" => at = file.closing(at),
            // The pattern ends at the first `=` that is not part of a range, `..=`.
            "=" if depth == 0 && file.word(at - 1) != "." => in_pattern = false,
            "&" if depth == 0 && !in_pattern && file.word(at + 1) == "&" => {
                // After a value, `&&` is the logical operator. Otherwise it is a double reference.
                let before = file.word(at - 1);
                let value = |c: char| c.is_ascii_alphanumeric() || "_)]}?".contains(c);
                if before.ends_with(value) {
                    return true;
                }
            }
            _ => {}
        }
        at += 1;
    }
    false
}

/// Finds non-ASCII characters.
pub(super) fn ascii(file: &Source) -> Vec<Finding> {
    let wide = |(at, line): (usize, &str)| {
        let c = line.chars().find(|c| !c.is_ascii())?;
        Some(Finding {
            file: file.path.clone(),
            line: at + 1,
            what: format!("`{}` is not ASCII", c.escape_unicode()),
        })
    };
    file.text.lines().enumerate().filter_map(wide).collect()
}

/// Finds machine-specific paths in documents and doc comments.
pub(super) fn machine_paths(file: &Source) -> Vec<Finding> {
    // The sources of the checks contain the paths that they search for.
    if file.path.starts_with("tests/tidy/") {
        return Vec::new();
    }
    let is_code = file.path.ends_with(".rs");
    let mut found = Vec::new();
    for (at, line) in file.text.lines().enumerate() {
        if is_code && !line.trim_start().starts_with("//") {
            continue;
        }
        let folders = ["/home/", "/root/", "/Users/", "/tmp/", "C:\\"];
        if let Some(folder) = folders.iter().find(|folder| line.contains(*folder)) {
            found.push(Finding {
                file: file.path.clone(),
                line: at + 1,
                what: format!("`{folder}` is a machine-specific path: use a generic one"),
            });
        }
    }
    found
}

/// Finds dependencies without a comment that gives their purpose.
pub(super) fn dependencies(file: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut inside = false;
    for (at, line) in file.text.lines().enumerate() {
        let trimmed = line.trim();
        if trimmed.starts_with('[') {
            inside = trimmed.trim_end_matches(']').ends_with("dependencies");
            // A table such as `dependencies.name` spreads one dependency over several lines.
            if trimmed.contains("dependencies.") {
                found.push(Finding {
                    file: file.path.clone(),
                    line: at + 1,
                    what: "a dependency has one line, with its reason".to_owned(),
                });
            }
            continue;
        }
        // A comment of ten characters or fewer is too short to be a reason.
        let reason = trimmed.rsplit_once('#').is_some_and(|(_, why)| why.trim().len() > 10);
        if inside && trimmed.contains('=') && !trimmed.starts_with('#') && !reason {
            found.push(Finding {
                file: file.path.clone(),
                line: at + 1,
                what: "give the reason for the dependency in a `#` comment".to_owned(),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(found: Vec<Finding>) -> Vec<usize> {
        found.iter().map(|it| it.line).collect()
    }

    #[test]
    fn leftovers_are_found() {
        let text =
            "f();\ntodo!();\n// FIXME later\n#[ignore]\nunimplemented!(\"x\");\nlet todo = 1;";
        // The markers in comments are reported last.
        assert_eq!(lines(leftovers(&Source::new("src/a.rs", text))), [2, 4, 5, 3]);
        assert!(leftovers(&Source::new("src/a.rs", "// \"todo!\" is banned")).is_empty());
        let reasons = "#[ignore = \"slow\"]\n#[ignore = \"flaky\"]";
        assert_eq!(lines(leftovers(&Source::new("src/a.rs", reasons))), [2]);
    }

    #[test]
    fn programs_that_print_debug_are_found() {
        let text = "fn main() -> Result<(), Box<dyn Error>> {}\nfn main() -> Outcome<()> {}\n\
            fn main() -> ExitCode {}\nfn main() {}\nfn run() -> Outcome<()> {}\n";
        assert_eq!(lines(mains(&Source::new("examples/a.rs", text))), [1, 2]);
    }

    #[test]
    fn let_chains_are_found() {
        let bad = [
            "if let Some(x) = y && z {}",
            "if a && let Some(x) = y {}",
            "if let Some(x) = y\n    && let Some(z) = x {}",
            "while let Some(x) = y.next() && x > 1 {}",
            "if let A { b, .. } = f(|x| x && y)? && c {}",
            "if let 1..=5 = x && y {}",
            "} else if let [a, b] = it[..] && a == b {}",
        ];
        for text in bad {
            assert!(!let_chains(&Source::new("src/a.rs", text)).is_empty(), "{text}");
        }
        let good = [
            "if let Some(x) = f(|y| y && z) { a && b }",
            "if let Some(x) = &&y {} if c && d {}",
            "if let A { b: &&c, .. } = x { let d = a && b; }",
            "while let Some(x) = match y { z => a && b } {}",
            "let Some(x) = y.filter(|_| a && b) else { return };",
            "// if let Some(x) = y && z {}",
        ];
        for text in good {
            assert!(let_chains(&Source::new("src/a.rs", text)).is_empty(), "{text}");
        }
    }

    #[test]
    fn non_ascii_characters_and_machine_paths_are_found() {
        let text = "a\n\u{2014}\n";
        assert_eq!(lines(ascii(&Source::new("README.md", text))), [2]);
        let text = "see /home/me/x\nsee /jobs/a\n";
        assert_eq!(lines(machine_paths(&Source::new("README.md", text))), [1]);
        let text = "let x = \"/tmp/x\";\n/// See /tmp/x.\n";
        assert_eq!(lines(machine_paths(&Source::new("src/a.rs", text))), [2]);
    }

    #[test]
    fn dependencies_without_a_reason_are_found() {
        let text = "[package]\nname = 'x'\n[dependencies]\na = '1' # because of this and that\n\
            b = '1'\nc = '1' # x\n[dev-dependencies]\nd = '1'\n[dependencies.e]\nversion = '1'\n";
        assert_eq!(lines(dependencies(&Source::new("Cargo.toml", text))), [5, 6, 8, 9]);
    }
}
