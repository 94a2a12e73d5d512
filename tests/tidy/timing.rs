//! Tests whose result depends on the machine or on the build profile.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line. `DEADLINE` is the one generous
//! timeout of `testkit::wait`, which only a failing test reaches.

use crate::{Finding, source::Source};

/// Files in the directories of tests that may measure time, with the reason.
const EXEMPT: [(&str, &str); 13] = [
    ("anchors/tests/bucket/", "tokio's clock is paused"),
    ("examples/embedding/tests/many_hosts.rs", "tokio's clock is paused"),
    ("examples/embedding/tests/simulation.rs", "turmoil's clock is virtual"),
    ("tests/chaos/", "a program"),
    ("tests/etcd/", "a program"),
    ("tests/fixtures/bench/", "benchmarks"),
    ("tests/fixtures/restarts.rs", "it reports a time to a benchmark"),
    ("tests/integration/embedding/calls/", "time is virtual"),
    ("tests/platforms/", "a program"),
    ("tests/programs/control_plane/", "a program"),
    ("tests/programs/member/", "a program"),
    ("tests/programs/service/src/", "a program"),
    ("tests/upgrade/", "a program"),
];

/// Finds limits on real time in tests, other than the shared deadline.
///
/// It recognizes the usual forms. It cannot tell whether a short TTL is the subject of a test.
pub(super) fn upper_bounds(file: &Source) -> Vec<Finding> {
    let reason = |at| match file.word(at) {
        "elapsed" if file.word(at + 1) == "(" && !is_harmless_measurement(file, at) => {
            Some("a measured time may only be printed, or be compared with a minimum or `DEADLINE`")
        }
        "Instant" if is_compared_instant(file, at) => Some("the real time is compared"),
        "recv_timeout" | "wait_timeout" | "next_timeout" | "timeout"
            if must_not_expire(file, at) =>
        {
            Some("a timeout that must not expire must be `DEADLINE`")
        }
        "set_read_timeout" | "set_write_timeout" if is_private_timeout(file, at) => {
            Some("a socket's timeout must be `DEADLINE`, or milliseconds if it is meant to expire")
        }
        "const" if file.word(at + 1) == "DEADLINE" => Some("there is only one `DEADLINE`"),
        _ => None,
    };
    let remedy = "wait with `testkit::wait`, or move the bound to virtual time or to a benchmark";
    let found = |at| Some(finding(file, at, format!("{}: {remedy}", reason(at)?)));
    test_tokens(file).filter_map(found).collect()
}

/// Finds `cfg!(debug_assertions)`, with which a test would choose its length by the build profile.
/// Its long form would then run only without debug assertions.
pub(super) fn debug_assertions(file: &Source) -> Vec<Finding> {
    let is_use = |at: &usize| {
        follows(file, *at, &["cfg", "!", "("])
            && arguments(file, at + 2).contains(&"debug_assertions")
    };
    let what = "select a length with `testkit::length`, so that long runs keep their assertions";
    (0..file.tokens.len()).filter(is_use).map(|at| finding(file, at, what.to_owned())).collect()
}

/// Finds tests that report that they have not run, and pass.
pub(super) fn skips(file: &Source) -> Vec<Finding> {
    let is_skip = |at: &usize| {
        let says = |text| {
            file.text.lines().nth(file.line(*at) - 1).is_some_and(|line| line.contains(text))
        };
        ["println", "eprintln"].contains(&file.word(*at))
            && ["not tested", "skipp"].into_iter().any(says)
    };
    let what = "a test must fail if it cannot run: move it to a target with `test = false`";
    test_tokens(file).filter(is_skip).map(|at| finding(file, at, what.to_owned())).collect()
}

/// Returns the indexes of the tokens that belong to tests.
fn test_tokens(file: &Source) -> impl Iterator<Item = usize> {
    let is_exempt = EXEMPT.iter().any(|(prefix, _)| file.path.starts_with(prefix));
    let is_test_file = file.path.split('/').any(|part| part == "tests" || part == "tests.rs");
    let lines = if is_test_file { Some((1, usize::MAX)) } else { file.inline_tests() };
    let lines = lines.filter(|_| !is_exempt);
    let is_inside = move |line| lines.is_some_and(|(first, last)| (first..=last).contains(&line));
    (0..file.tokens.len()).filter(move |at| is_inside(file.line(*at)))
}

/// Returns whether the call of `elapsed` at `at` cannot make a slow machine fail the test.
fn is_harmless_measurement(file: &Source, at: usize) -> bool {
    // The tokens are `RECEIVER . elapsed ( )`. `is_after` tests the words before the receiver.
    let after = at + 3;
    let receiver = at.saturating_sub(2);
    let is_after = |words: &[&str]| follows(file, receiver.saturating_sub(words.len()), words);
    let is_minimum = is_after(&["assert", "!", "("]) && file.word(after) == ">";
    let is_deadline = follows(file, after, &["<", "DEADLINE", ","])
        || follows(file, after, &["<", "DEADLINE", ")"])
        || is_after(&["DEADLINE", ".", "saturating_sub", "("]);
    // `while start.elapsed() < time` is allowed for a fixture that keeps up a load or a fault for
    // its parameter `time`. Other such loops usually count what happens within a time, which
    // depends on the machine.
    let is_pacing = is_after(&["while"]) && follows(file, after, &["<", "time", "{"]);
    is_minimum || is_deadline || is_pacing || enclosing_call(file, at) == Some("println")
}

/// Returns whether `at` begins an `Instant::now()` that is asserted on, or measures a time.
fn is_compared_instant(file: &Source, at: usize) -> bool {
    // This is the first token after `Instant :: now ( )`.
    let after = at + 5;
    follows(file, at, &["Instant", "::", "now", "(", ")"])
        && (["<", ">", "-"].contains(&file.word(after))
            || follows(file, after, &[".", "duration_since"])
            || enclosing_call(file, at) == Some("assert"))
}

/// Returns whether the call at `at` has a timeout of its own, and its result is unwrapped.
fn must_not_expire(file: &Source, at: usize) -> bool {
    if file.word(at + 1) != "(" {
        return false;
    }
    let arguments = arguments(file, at + 1);
    // Skips the name, the arguments and the two parentheses.
    let mut after = at + arguments.len() + 3;
    if follows(file, after, &[".", "await"]) {
        after += 2;
    }
    let is_unwrapped =
        file.word(after) == "." && ["unwrap", "expect"].contains(&file.word(after + 1));
    // A timeout of zero does not wait, and `timeout` is the parameter by which a fixture passes on
    // its caller's choice.
    let is_shared = |word: &&str| ["DEADLINE", "ZERO", "timeout"].contains(word);
    let is_shortened = arguments.windows(2).any(|pair| pair == ["DEADLINE", "/"]);
    is_unwrapped && (is_shortened || !arguments.iter().any(is_shared))
}

/// Returns whether the call at `at` gives a socket a timeout of its own that is not meant to
/// expire. One in milliseconds, or a `POLL_INTERVAL`, is taken as meant to expire.
fn is_private_timeout(file: &Source, at: usize) -> bool {
    let is_allowed =
        |word: &&str| ["DEADLINE", "None", "from_millis", "POLL_INTERVAL"].contains(word);
    !arguments(file, at + 1).iter().any(is_allowed)
}

/// Returns whether the tokens from `at` on are `words`.
fn follows(file: &Source, at: usize, words: &[&str]) -> bool {
    words.iter().zip(at..).all(|(word, at)| file.word(at) == *word)
}

/// Returns the tokens between the parenthesis at `open` and the one that closes it.
fn arguments(file: &Source, open: usize) -> Vec<&str> {
    let mut depth = 1;
    let is_inside = |word: &&str| {
        depth += i32::from(*word == "(") - i32::from(*word == ")");
        depth > 0
    };
    (open + 1..file.tokens.len()).map(|at| file.word(at)).take_while(is_inside).collect()
}

/// Returns the name of the function or macro of which `at` is a direct argument.
fn enclosing_call(file: &Source, at: usize) -> Option<&str> {
    let mut depth = 0;
    let mut statement = (0..at).rev().take_while(|before| file.word(*before) != ";");
    let open = statement.find(|before| {
        depth += i32::from(file.word(*before) == ")") - i32::from(file.word(*before) == "(");
        depth < 0
    })?;
    (0..open).rev().map(|before| file.word(before)).find(|word| *word != "!")
}

fn finding(file: &Source, at: usize, what: String) -> Finding {
    Finding { file: file.path.clone(), line: file.line(at), what }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_bounds_are_found() {
        let count = |text| upper_bounds(&Source::new("src/a/tests.rs", text)).len();
        for text in [
            "assert!(start.elapsed() < Duration::from_secs(4));",
            "assert!(LIMIT > start.elapsed());",
            "assert!(start.elapsed() < DEADLINE / 10);",
            "assert!(is_ready || start.elapsed() > LIMIT);",
            "let took = start.elapsed();",
            "if start.elapsed() > LIMIT { panic!() }",
            "while start.elapsed() < LIMIT && !is_done() {}",
            "while start.elapsed() < LIMIT { count += write(); }",
            "while Instant::now() < end {}",
            "assert!(end > Instant::now());",
            "let took = Instant::now() - start;",
            "lines.recv_timeout(Duration::from_secs(10)).unwrap();",
            "write.wait_timeout(Duration::from_secs(10)).unwrap();",
            "watcher.next_timeout(WAIT).expect(\"an event\");",
            "lines.recv_timeout(DEADLINE / 10).unwrap();",
            "socket.set_write_timeout(Some(WAIT));",
            "let took = Instant::now().duration_since(start);",
            "timeout(WAIT, next(event)).await.expect(\"in time\");",
            "socket.set_read_timeout(Some(Duration::from_secs(20)));",
            "const DEADLINE: Duration = Duration::from_secs(1);",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
        for text in [
            "assert!(start.elapsed() >= TTL);",
            "assert!(start.elapsed() < DEADLINE, \"no progress\");",
            "println!(\"{} {:?}\", count(), start.elapsed());",
            "while start.elapsed() < time { step(); }",
            "lines.recv_timeout(DEADLINE.saturating_sub(start.elapsed())).unwrap();",
            "assert!(write.wait_timeout(Duration::from_millis(50)).is_none());",
            "watcher.next_timeout(Duration::ZERO).unwrap();",
            "socket.set_read_timeout(Some(Duration::from_millis(200)));",
        ] {
            assert_eq!(count(text), 0, "{text}");
        }
    }

    #[test]
    fn only_tests_are_checked() {
        let count = |path, text: &str| upper_bounds(&Source::new(path, text)).len();
        let bound = "fn f() { let took = start.elapsed(); }";
        assert_eq!(count("cli/tests/a.rs", bound), 1);
        assert_eq!(count("src/a.rs", &format!("{bound}\nmod tests {{\n{bound}\n}}")), 1);
        assert_eq!(count("benches/a.rs", bound), 0);
        assert_eq!(count("tests/fixtures/bench/a.rs", bound), 0);
    }

    #[test]
    fn uses_of_the_profile_are_found() {
        let count = |condition| {
            debug_assertions(&Source::new("src/a.rs", &format!("cfg!({condition})"))).len()
        };
        assert_eq!(count("debug_assertions"), 1);
        assert_eq!(count("all(unix, not(debug_assertions))"), 1);
        assert_eq!(count("windows"), 0);
    }

    #[test]
    fn skipped_tests_are_found() {
        let count = |text| skips(&Source::new("tests/a.rs", text)).len();
        assert_eq!(count("return eprintln!(\"not tested: no namespaces\");"), 1);
        assert_eq!(count("println!(\"skipping: no IPv6\");"), 1);
        assert_eq!(count("println!(\"seed {seed}\");"), 0);
    }
}
