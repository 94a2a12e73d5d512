//! Checks that the manual documents every error.

use crate::{Finding, source::Source};

/// Enums whose variants users see: errors, and reasons for stopping or waiting.
const DOCUMENTED_ENUMS: [&str; 19] = [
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
    "SubmitError",
    "RequestError",
    "MembershipError",
    "Error",
    "OpError",
    "Detach",
    "WatchEnd",
];

/// Finds variants that `page` does not mention. The enum's name can be in the row or in the table
/// header.
pub(super) fn undocumented(file: &Source, page: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for at in 0..file.tokens.len() {
        let name = file.word(at + 2);
        if [file.word(at), file.word(at + 1)] != ["pub", "enum"]
            || !DOCUMENTED_ENUMS.contains(&name)
        {
            continue;
        }
        for variant in
            variants(file, at + 3).into_iter().filter(|it| !documents_variant(page, name, it.1))
        {
            let (line, variant) = variant;
            let what = format!("docs/problems.md has no row for `{name}::{variant}`");
            found.push(Finding { file: file.path.clone(), line, what });
        }
    }
    found
}

/// Returns the variants of the enum whose body starts at `open`, with their lines. Omits
/// transparent variants, because the wrapped error has its own rows.
fn variants(file: &Source, open: usize) -> Vec<(usize, &str)> {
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

fn documents_variant(page: &str, name: &str, variant: &str) -> bool {
    let shown = [format!("`{variant}`"), format!("::{variant}`")];
    let has_name = |text: &str| {
        let (opens, leads) = (format!("`{name}`"), format!("`{name}::"));
        text.contains(&opens) || text.contains(&leads)
    };
    page.split("\n\n").any(|block| {
        let head = block.lines().next().unwrap_or_default();
        let names = |line: &str| has_name(line) || has_name(head);
        block.lines().any(|line| names(line) && shown.iter().any(|it| line.contains(it)))
    })
}

#[test]
fn an_end_without_a_row_is_found() {
    let file = Source::new("x.rs", "pub enum Ended { #[error(\"Gone\")] Gone, Lost { Id: u8 } }");
    let page = "| `Other` |\n| `Lost` |\n\n| `Ended` |\n| `Gone` |\n";
    let found = undocumented(&file, page);
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].what.contains("`Ended::Lost`"));
    assert!(undocumented(&file, "`Ended::Gone`, `Lost`").is_empty());
}
