//! The tests that docs/design/testing.md lists for the guarantees exist, and are not ignored.

use crate::{Finding, source::Source};

/// Checks each test that the table in `page` names.
pub(super) fn unguarded(page: &Source, code: &[Source]) -> Vec<Finding> {
    let section = page.text.lines().enumerate().skip_while(|(_, line)| *line != HEADING).skip(1);
    let mut found = Vec::new();
    let mut count = 0;
    for (at, line) in section.take_while(|(_, line)| !line.starts_with('#')) {
        // The second column has the names of the tests, each in backticks.
        let tests = line.split('|').nth(2).unwrap_or_default();
        for name in tests.split('`').skip(1).step_by(2) {
            count += 1;
            // An attribute such as `#[ignore]`, before or after `#[test]`, keeps this from
            // matching. The search for the plain name only spares most files the call of
            // `unindented`.
            let test = format!("\n\n#[test]\nfn {name}(");
            if !code.iter().any(|file| file.text.contains(name) && unindented(file).contains(&test))
            {
                let what = format!("`{name}` guards a guarantee, so it must be a test that runs");
                found.push(Finding { file: page.path.clone(), line: at + 1, what });
            }
        }
    }
    assert!(count > 0, "{} lists no test under {HEADING:?}", page.path);
    found
}

/// Returns the code of `file` with each line trimmed, and with a blank line at the start of each
/// block. Comments are blank too, so a test without further attributes follows a blank line.
fn unindented(file: &Source) -> String {
    let lines: Vec<&str> = file.code.lines().map(str::trim).collect();
    lines.join("\n").replace("{\n", "{\n\n")
}

const HEADING: &str = "## The tests of every change";

#[test]
fn a_missing_or_ignored_test_is_found() {
    let page = Source::new("a.md", &format!("{HEADING}\n| a | `runs` |\n| b | `slow`, `gone` |"));
    let code = "\n\n#[test]\nfn runs() {}\n\n#[test]\n#[ignore = \"slow\"]\nfn slow() {}";
    let found = unguarded(&page, &[Source::new("src/a.rs", code)]);
    // Both `slow` and `gone` are in line 3.
    assert_eq!(Vec::from_iter(found.iter().map(|finding| finding.line)), [3, 3]);
}
