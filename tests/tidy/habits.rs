//! Forms that make production code harder to read than its alternatives.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use super::{Finding, source::Source};

/// Finds the name `it`, several bindings in one statement, and a `match` on a `bool`.
pub(super) fn habits(file: &Source) -> Vec<Finding> {
    if !is_production(&file.path) {
        return Vec::new();
    }
    let tests = file.inline_tests().map(|(first, last)| first..=last);
    let finding = |at: usize| {
        let what = match file.word(at) {
            "it" => "`it` says nothing: name the value",
            "true" if is_arm(file, at) => "use `if` for a `bool`",
            "(" if is_packed(file, at) => "bind each value in a statement of its own",
            _ => return None,
        };
        Some(Finding { file: file.path.clone(), line: file.line(at), what: what.to_owned() })
    };
    let is_in_tests = |line: usize| tests.as_ref().is_some_and(|tests| tests.contains(&line));
    (0..file.tokens.len()).filter_map(finding).filter(|found| !is_in_tests(found.line)).collect()
}

/// Finds conditions and effects that are hidden in a chain of calls.
pub(super) fn chains(file: &Source) -> Vec<Finding> {
    // The simulator is test code, although applications can use it.
    if !is_production(&file.path) || file.path.starts_with("src/sim/") {
        return Vec::new();
    }
    let tests = file.inline_tests().map(|(first, last)| first..=last);
    let mut found = Vec::new();
    for at in 1..file.tokens.len() {
        if file.word(at - 1) != "." {
            continue;
        }
        let ignores_value =
            [1, 2, 3, 4].map(|offset| file.word(at + offset)) == ["(", "|", "_", "|"];
        let what = match file.word(at) {
            "for_each" => "use a `for` loop, or `if let` for an `Option`",
            "filter" | "take_if" if ignores_value => "use `if` for a condition",
            _ => continue,
        };
        let line = file.line(at);
        if !tests.as_ref().is_some_and(|tests| tests.contains(&line)) {
            found.push(Finding { file: file.path.clone(), line, what: what.to_owned() });
        }
    }
    found
}

/// Finds a `BTreeMap` with an id as its key, which compiles another tree (docs/design/decisions.md,
/// "Compiled size").
pub(super) fn maps(file: &Source) -> Vec<Finding> {
    const IDS: [&str; 6] = ["u64", "Flow", "LeaseId", "SessionId", "Ticket", "WatchId"];
    // The API has the first of these maps, and `SlabMap` uses the second. The others need
    // `range_mut`.
    const VALUES: [&str; 4] = ["Bytes", "usize", "Pending", "PlainCommand"];
    // The default features do not compile these.
    const OPTIONAL: [&str; 3] = ["cli/", "src/sim/", "src/zookeeper/"];
    if !is_production(&file.path) || OPTIONAL.iter().any(|start| file.path.starts_with(start)) {
        return Vec::new();
    }
    let tests = file.inline_tests().map(|(first, last)| first..=last);
    let mut found = Vec::new();
    for at in 0..file.tokens.len() {
        let [name, open, key, _, value] = [0, 1, 2, 3, 4].map(|offset| file.word(at + offset));
        let is_map_of_ids = name == "BTreeMap" && open == "<" && IDS.contains(&key);
        let is_allowed = key == "u64" && VALUES.contains(&value);
        let line = file.line(at);
        let is_in_tests = tests.as_ref().is_some_and(|tests| tests.contains(&line));
        if is_map_of_ids && !is_allowed && !is_in_tests {
            let what = "use `SlabMap`, which compiles to much less code".to_owned();
            found.push(Finding { file: file.path.clone(), line, what });
        }
    }
    found
}

fn is_production(path: &str) -> bool {
    let is_for_tests = |part: &str| part == "tests" || part.ends_with("tests.rs");
    (path.starts_with("src/") || path.starts_with("cli/src/")) && !path.split('/').any(is_for_tests)
}

/// Returns whether the token at `at` is the whole pattern of an arm.
fn is_arm(file: &Source, at: usize) -> bool {
    let begins_pattern = at > 0 && matches!(file.word(at - 1), "{" | "," | "}");
    begins_pattern && file.word(at + 1) == "=" && file.word(at + 2) == ">"
}

/// Returns whether a statement assigns a literal tuple to the tuple that opens at `open`.
fn is_packed(file: &Source, open: usize) -> bool {
    let begins_statement = open > 0 && matches!(file.word(open - 1), "let" | ";" | "{" | "}");
    // A refutable pattern tests several values at once.
    let is_condition = open > 1 && matches!(file.word(open - 2), "if" | "while");
    let Some(close) = tuple_end(file, open).filter(|_| begins_statement && !is_condition) else {
        return false;
    };
    let is_assigned = file.word(close + 1) == "=" && file.word(close + 2) == "(";
    is_assigned && tuple_end(file, close + 2).is_some_and(|end| file.word(end + 1) == ";")
}

/// Returns the index of the parenthesis that closes the one at `open`, if they enclose a tuple.
fn tuple_end(file: &Source, open: usize) -> Option<usize> {
    let mut depth = 0;
    let mut has_comma = false;
    for at in open..file.tokens.len() {
        match file.word(at) {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            "," => has_comma |= depth == 1,
            _ => {}
        }
        if depth == 0 {
            return has_comma.then_some(at);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, body: &str) -> usize {
        habits(&Source::new(path, &format!("fn f() {{ {body} }}"))).len()
    }

    #[test]
    fn each_habit_is_found_in_production_code_only() {
        for body in [
            "all.map(|it| 1);",
            "let (a, mut b) = (f(1, 2), [3, 4]);",
            "(self.a, self.b) = (1, 2);",
            "match a { true => 1, false => 2 }",
            "match a { false => 1, true => 2 }",
        ] {
            assert_eq!(count("cli/src/a.rs", body), 1, "{body}");
            assert_eq!(count("src/a/tests.rs", body) + count("examples/a.rs", body), 0, "{body}");
            assert_eq!(count("src/a.rs", &format!("mod tests {{ {body} }}")), 0, "{body}");
        }
    }

    #[test]
    fn chains_that_hide_a_condition_or_an_effect_are_found() {
        let count = |path, body| chains(&Source::new(path, &format!("fn f() {{ {body} }}"))).len();
        for body in ["a.filter(|_| b);", "a.take_if(|_| b);", "a.iter().for_each(f);"] {
            assert_eq!(count("src/a.rs", body), 1, "{body}");
            assert_eq!(count("src/sim/a.rs", body) + count("src/a/tests.rs", body), 0, "{body}");
        }
        for body in ["a.filter(|a| a.is_due());", "a.filter(|(_, b)| *b);", "a.map(|_| b);"] {
            assert_eq!(count("src/a.rs", body), 0, "{body}");
        }
    }

    #[test]
    fn other_tuples_and_matches_are_allowed() {
        for body in [
            "let (a, b) = pair();",
            "let (a, b) = (x + y).split();",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), 1) = (x, y) {}",
            "match (a, b) { (true, _) => 1, _ => 2 }",
            "f(\"it\"); // it",
        ] {
            assert_eq!(count("src/a.rs", body), 0, "{body}");
        }
    }
}
