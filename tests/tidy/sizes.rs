//! Limits on the length of files and lines.

use crate::{Finding, source::Source};

/// The most lines of code in a file, without its inline tests. Comments and blank lines do not
/// count.
const FILE_MAX: usize = 600;
/// The most lines of code with the inline tests. This is the only limit for a file of tests.
const FILE_WITH_TESTS_MAX: usize = 800;
const LINE_MAX: usize = 100;

/// Checks the number of code lines of a file, with and without its tests.
pub(super) fn file(file: &Source) -> Option<Finding> {
    let all = file.code_lines(1, file.code.lines().count().max(1));
    let tests = file.inline_tests().map_or(0, |(first, last)| file.code_lines(first, last));
    let only_tests = file.path.contains("tests");
    let (size, max) = if all > FILE_WITH_TESTS_MAX || only_tests {
        (all, FILE_WITH_TESTS_MAX)
    } else {
        (all - tests, FILE_MAX)
    };
    (size > max).then(|| Finding {
        file: file.path.clone(),
        line: 1,
        what: format!("{size} lines of code exceed the limit of {max}: split the file"),
    })
}

/// Finds lines that are too long.
pub(super) fn lines(file: &Source) -> Vec<Finding> {
    let long = |(_, line): &(usize, &str)| line.chars().count() > LINE_MAX;
    let lines = file.text.lines().enumerate().filter(long);
    let finding = |(at, line): (usize, &str)| Finding {
        file: file.path.clone(),
        line: at + 1,
        what: format!("{} columns exceed the limit of {LINE_MAX}", line.chars().count()),
    };
    lines.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_files_are_found() {
        let code = "x;\n";
        let tests = |count| format!("mod tests {{\n{}}}\n", code.repeat(count));
        let size = |path, text: &str| file(&Source::new(path, text)).is_some();
        assert!(!size("src/a.rs", &code.repeat(600)));
        assert!(size("src/a.rs", &code.repeat(601)));
        assert!(!size("src/a.rs", &(code.repeat(590) + &"// x\n\n".repeat(500))));
        // The test module adds two lines of its own.
        assert!(!size("src/a.rs", &(code.repeat(600) + &tests(198))));
        assert!(size("src/a.rs", &(code.repeat(600) + &tests(199))));
        assert!(size("src/a/tests.rs", &code.repeat(801)));
    }

    #[test]
    fn long_lines_are_found() {
        let text = format!("{}\n{}\n", "x".repeat(100), "x".repeat(101));
        let found = lines(&Source::new("src/a.rs", &text));
        assert_eq!(found.iter().map(|it| it.line).collect::<Vec<_>>(), [2]);
    }
}
