//! Checks that no example uses a path that is hidden from the documentation.
//!
//! An item that has moved keeps its old path, with `#[doc(hidden)]`, so that released programs
//! compile. A reader who copies that path from an example cannot find it in the reference.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use crate::{Finding, imports, source::Source};

/// Files that document an item which has no other path than a hidden one.
const HIDDEN_ITEMS: [&str; 2] = ["tests/simulation/check/", "src/zookeeper/import.rs"];

/// Returns the paths that a file of the library declares with `#[doc(hidden)]`, from the root of
/// the crate. Methods and fields have no path that can be imported, and are left out.
pub(super) fn declared(file: &Source) -> Vec<Vec<String>> {
    let attribute = ["#", "[", "doc", "(", "hidden", ")", "]"];
    let mut names = Vec::new();
    for at in 0..file.tokens.len() {
        if !attribute.iter().enumerate().all(|(offset, word)| file.word(at + offset) == *word) {
            continue;
        }
        // Further attributes may precede the item.
        let Some(public) = (at..file.tokens.len()).find(|at| file.word(*at) == "pub") else {
            continue;
        };
        match file.word(public + 1) {
            "mod" | "type" | "struct" | "enum" | "trait" => names.push(file.word(public + 2)),
            // Each exported name, or its alias, is the last word before a `,`, a `}` or the `;`.
            "use" => {
                let words = (public + 2..).map(|at| (file.word(at), file.word(at + 1)));
                for (word, next) in words.take_while(|(word, _)| ![";", ""].contains(word)) {
                    if [",", "}", ";"].contains(&next) && ![",", "}"].contains(&word) {
                        names.push(word);
                    }
                }
            }
            _ => {}
        }
    }
    // `place` returns the module path of the file.
    let module = imports::place(&file.path);
    names.into_iter().map(|name| [&module[..], &[name.to_owned()]].concat()).collect()
}

/// Returns the example code of a file: a whole program, or the code blocks of a page or of doc
/// comments. All other lines are left empty, so that line numbers are preserved.
pub(super) fn examples(file: &Source) -> Option<Source> {
    let is_page = file.path.ends_with(".md");
    let is_hidden = HIDDEN_ITEMS.iter().any(|prefix| file.path.starts_with(prefix));
    if is_hidden || !(is_page || file.path.ends_with(".rs")) {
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

/// Finds paths that begin with `quorate` and lead to, or through, one of the `hidden` paths.
pub(super) fn used(example: &Source, hidden: &[Vec<String>]) -> Vec<Finding> {
    let mut paths = Vec::new();
    for at in 0..example.tokens.len() {
        if example.word(at) != "quorate" || example.word(at + 1) != "::" {
            continue;
        }
        if example.word(at.wrapping_sub(1)) == "use" {
            let mut end = at;
            // `tree` adds each path of the import, and `straight` reads one path without braces.
            imports::tree(example, &mut end, &[], &mut paths);
        } else {
            paths.push((imports::straight(example, at), example.line(at)));
        }
    }
    let mut found = Vec::new();
    for (path, line) in paths {
        // The first segment is `quorate`.
        if hidden.iter().any(|hidden| path[1..].starts_with(hidden)) {
            let what = format!("`{}` is hidden: use the documented path", path.join("::"));
            found.push(Finding { file: example.path.clone(), line, what });
        }
    }
    found
}

#[test]
fn hidden_paths_in_examples_are_found() {
    let module = "#[doc(hidden)]\npub use a::{Old, b::{New as Alias},};\npub use a::Shown;\n\
        #[doc(hidden)]\n#[deprecated]\npub mod inner;\n#[doc(hidden)]\npub fn method() {}";
    let hidden = declared(&Source::new("src/node/mod.rs", module));
    let names: Vec<String> = hidden.iter().map(|path| path.join("::")).collect();
    assert_eq!(names, ["node::Old", "node::Alias", "node::inner"]);

    let lines = |path: &str, text: &str| {
        let example = examples(&Source::new(path, text)).expect("it can have examples");
        Vec::from_iter(used(&example, &hidden).iter().map(|finding| finding.line))
    };
    let code = "use quorate::{node::{Shown, Old}, Old};\nquorate::node::inner::run();\n";
    assert_eq!(lines("examples/a.rs", code), [1, 2]);
    assert!(lines("tests/a.rs", code).is_empty());
    assert_eq!(lines("docs/a.md", &format!("quorate::node::Old\n```rust\n{code}```\n")), [3, 4]);
    assert_eq!(lines("src/a.rs", "/// ```\n/// # use quorate::node::Alias;\n/// ```\n"), [2]);
}
