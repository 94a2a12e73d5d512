//! What the manual has to have, because the code has it.

use crate::{Finding, source::Source};

/// Enums of which each variant is told to people, as an end, a refusal or a wait.
const DOCUMENTED_ENUMS: [&str; 18] = [
    "MemberError",
    "RescueError",
    "Waiting",
    "Ended",
    "WalError",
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

/// Variants that `page` does not name: a row names the enum, or the table's head does.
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

/// The variants of an enum whose body opens at `open`, with their lines; not those that pass
/// another error on, which has rows of its own.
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
