//! Checks that the API has nothing hidden or deprecated, apart from the module `internal`.

use crate::{Finding, source::Source};

/// Parts of the paths of benchmarks, and of files that document internal items.
const INTERNAL: [&str; 5] =
    ["tests/simulation/", "/benches/", "wal/memory/", "wal/names.rs", "zookeeper/import.rs"];

/// Finds hidden and deprecated items.
pub(super) fn leftovers(file: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for at in 0..file.tokens.len() {
        let is_at = |words: &[&str]| (at..).zip(words).all(|(at, word)| file.word(at) == *word);
        let what = if is_at(&["#", "[", "deprecated"]) {
            "delete the item, and write an upgrade step"
        } else if is_at(&["doc", "(", "hidden", ")"]) && file.word(at + 7) != "internal" {
            "make the item private, and export it from the module `internal`"
        } else {
            continue;
        };
        found.push(Finding { file: file.path.clone(), line: file.line(at), what: what.to_owned() });
    }
    found
}

/// Finds the uses of `internal` in the examples of a file.
pub(super) fn internal_uses(file: &Source) -> Vec<Finding> {
    let Some(code) = examples(file) else { return Vec::new() };
    let is_use = |at: &usize| code.word(*at) == "internal" && code.word(at + 1) == "::";
    let finding = |at| Finding {
        file: file.path.clone(),
        line: code.line(at),
        what: "an example must not use the module `internal`".to_owned(),
    };
    (0..code.tokens.len()).filter(is_use).map(finding).collect()
}

/// Returns the example code of a file: a whole program, or the code blocks of a page or of doc
/// comments. All other lines are left empty, so that line numbers are preserved.
fn examples(file: &Source) -> Option<Source> {
    let is_page = file.path.ends_with(".md");
    let is_for_users = !INTERNAL.iter().any(|part| file.path.contains(part));
    if !is_for_users || !(is_page || file.path.ends_with(".rs")) {
        return None;
    }
    let folders = ["examples/", "anchors/examples/", "tests/programs/"];
    let is_program = folders.iter().any(|folder| file.path.starts_with(folder));
    if !is_page && is_program {
        return Some(Source::new(&file.path, &file.text));
    }
    let mut code = String::new();
    let mut is_in_block = false;
    for line in file.text.lines().map(str::trim) {
        let comment = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"));
        let prose = if is_page { line } else { comment.unwrap_or_default().trim() };
        if prose.starts_with("```") {
            is_in_block = !is_in_block;
        } else if is_in_block {
            // Rustdoc compiles a line that begins with `# `, without showing it.
            code.push_str(prose.strip_prefix("# ").unwrap_or(prose));
        }
        code.push('\n');
    }
    Some(Source::new(&file.path, &code))
}

#[test]
fn hidden_and_deprecated_items_are_found() {
    let lines = |found: Vec<Finding>| Vec::from_iter(found.iter().map(|finding| finding.line));
    let module = "#[doc(hidden)]\npub mod internal;\n#[doc(hidden)]\npub use a::B;\n\
        #[deprecated(note = \"old\")]\npub fn f() {}";
    assert_eq!(lines(leftovers(&Source::new("src/lib.rs", module))), [3, 5]);

    let uses = |path: &str, text: &str| lines(internal_uses(&Source::new(path, text)));
    let code = "use quorate::{Path, internal::Log};\n";
    assert_eq!(uses("examples/a.rs", code), [1]);
    assert!(uses("tests/a.rs", code).is_empty());
    assert_eq!(uses("docs/a.md", &format!("{code}```rust\n{code}```\n")), [3]);
}
