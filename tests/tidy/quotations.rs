//! Checks that the code which a page quotes is still in its source file.
//!
//! A quotation is a code block after a line `<!-- from PATH -->`. Rustdoc compiles the other Rust
//! blocks of the manual, so only a quotation may be marked `ignore`. On a page with doctests, a
//! quotation has the language `rs` instead, which even `--include-ignored` does not compile.

use crate::{Finding, source::Source};

/// Finds quotations that differ from their sources. `read` returns the text of a file.
pub(super) fn untrue(page: &Source, read: impl Fn(&str) -> Option<String>) -> Vec<Finding> {
    let lines: Vec<&str> = page.text.lines().map(str::trim).collect();
    let mut found = Vec::new();
    for (at, pair) in lines.windows(2).enumerate() {
        // `pair` is a line that may name a source, and the next one, which may open a code block.
        let is_fence = pair[1].starts_with("```");
        let path = pair[0].strip_prefix("<!-- from ").and_then(|rest| rest.strip_suffix(" -->"));
        let what = match path {
            Some(path) => {
                let block = lines[at + 2..].split(|line| *line == "```").next().unwrap_or_default();
                if is_fence && read(path).is_some_and(|source| contains(&source, block)) {
                    continue;
                }
                format!("this must be a code block with consecutive lines of {path}")
            }
            None if is_fence && (pair[1].contains("ignore") || pair[1] == "```rs") => {
                "nothing checks this block: name its source with `<!-- from PATH -->`".to_owned()
            }
            None => continue,
        };
        // The finding names the second line of `pair`, and lines count from 1.
        found.push(Finding { file: page.path.clone(), line: at + 2, what });
    }
    found
}

/// Returns whether `source` has the lines of `block` in a row. Ignores the indentation, and the
/// comment signs of an example in a module's documentation.
fn contains(source: &str, block: &[&str]) -> bool {
    let lines: Vec<_> = source.lines().map(|line| line.trim_start_matches("//!").trim()).collect();
    !block.is_empty() && lines.windows(block.len()).any(|window| window == block)
}

#[test]
fn untrue_and_unchecked_quotations_are_found() {
    let read = |path: &str| (path == "a.rs").then(|| "    a();\n    b();\n    c();\n".to_owned());
    let count = |marker: &str, code: &str| {
        untrue(&Source::new("x.md", &format!("{marker}\n```rust,ignore\n{code}```\n")), read).len()
    };
    assert_eq!(count("<!-- from a.rs -->", "b();\nc();\n"), 0);
    assert_eq!(count("<!-- from a.rs -->", "a();\nc();\n"), 1);
    assert_eq!(count("<!-- from a.rs -->", ""), 1);
    assert_eq!(count("<!-- from b.rs -->", "a();\n"), 1);
    assert_eq!(count("", "a();\n"), 1);
}
