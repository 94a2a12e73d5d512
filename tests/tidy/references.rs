//! Checks that links between pages, and references from code to pages and headings, are valid.

use crate::{Finding, source::Source};

/// Finds links to missing files or headings. `read` returns the text of a file.
pub(super) fn links(page: &Source, read: impl Fn(&str) -> Option<String>) -> Vec<Finding> {
    let (mut found, mut is_code) = (Vec::new(), false);
    for (at, line) in page.text.lines().enumerate() {
        // Each fence starts or ends a code block, in which nothing is a link.
        is_code ^= line.trim_start().starts_with("```");
        let targets = line.split("](").skip(1).filter_map(|it| it.split(')').next());
        for target in targets.filter(|it| !is_code && !it.contains("://")) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let text = match path {
                "" => Some(page.text.clone()),
                path => read(&resolve(&page.path, path)),
            };
            let has = |it: String| anchor.is_empty() || headings(&it).any(|it| link(it) == anchor);
            if !text.is_some_and(has) {
                let what = format!("the link to `{target}` is broken");
                found.push(Finding { file: page.path.clone(), line: at + 1, what });
            }
        }
    }
    found
}

/// Finds references of the form `docs/a.md` or `docs/a.md, "Heading"` whose target is missing.
pub(super) fn pages(file: &Source, read: impl Fn(&str) -> Option<String>) -> Vec<Finding> {
    let lines: Vec<&str> = file.text.lines().map(uncommented).collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        for (start, _) in line.match_indices("docs/") {
            let Some(end) = line[start..].find(".md").map(|it| start + it + 3) else {
                continue;
            };
            // A link is relative to its page, and `links` checks it.
            if line[..start].ends_with("](") {
                continue;
            }
            // The command line has its own directory of pages, so that prefix is part of the path.
            let start = line[..start].strip_suffix("cli/").map_or(start, str::len);
            let path = &line[start..end];
            // Other characters mean that this is prose or a pattern, and not one path.
            if !path.chars().all(|it| it.is_ascii_alphanumeric() || "/-_.".contains(it)) {
                continue;
            }
            // The heading may continue on the next line.
            let next = lines.get(at + 1).copied().unwrap_or_default();
            let rest = format!("{} {next}", &line[end..]);
            let heading = rest.strip_prefix(", \"").and_then(|it| it.split('"').next());
            let has = |text: String| heading.is_none_or(|it| headings(&text).any(|one| one == it));
            if !read(path).is_some_and(has) {
                let what = format!("there is no {path}, {:?}", heading.unwrap_or_default());
                found.push(Finding { file: file.path.clone(), line: at + 1, what });
            }
        }
    }
    found
}

fn uncommented(line: &str) -> &str {
    let line = line.trim();
    ["//! ", "/// ", "// "].iter().find_map(|it| line.strip_prefix(it)).unwrap_or(line)
}

fn headings(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|it| it.starts_with('#'));
    lines.map(|it| it.trim_start_matches('#').trim())
}

/// Returns the anchor of a heading.
fn link(heading: &str) -> String {
    let kept = |it: &char| it.is_alphanumeric() || " -_".contains(*it);
    heading.to_lowercase().chars().filter(kept).map(|it| if it == ' ' { '-' } else { it }).collect()
}

/// Resolves a link in the file `from` to a path relative to the project root.
fn resolve(from: &str, path: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str) -> Option<String> {
        (path == "docs/a.md").then(|| "# A\n\n## One thing, and `more`\n".to_owned())
    }

    #[test]
    fn broken_links_are_found() {
        let text = "[a](../a.md) [b](../b.md)\n[c](../a.md#one-thing-and-more)\n[d](../a.md#two)\n\
            [e](https://e)\n# F\n[f](#f)\n```\n[g](g)\n```\n";
        let found = links(&Source::new("docs/design/x.md", text), read);
        assert_eq!(found.iter().map(|it| it.line).collect::<Vec<_>>(), [1, 3], "{found:?}");
    }

    #[test]
    fn missing_pages_and_headings_are_found() {
        let text = "//! See docs/a.md, \"One thing,\n//! and `more`\".\n// docs/b.md has it.\n\
            /// (docs/a.md, \"Two\")\n// (docs/a.md)\n";
        let found = pages(&Source::new("src/x.rs", text), read);
        assert_eq!(found.iter().map(|it| it.line).collect::<Vec<_>>(), [3, 4], "{found:?}");
    }
}
