//! Tests the comparison of two builds of a benchmark, with scripts that write fixed rows.
//!
//! With `--beside OTHER`, a benchmark runs itself and another build in alternating order, and
//! prints the ratios of their figures. Here the script `new` is the benchmark and `old` the other
//! build. The latency that `new` reports is the number of its run, which makes that figure noisy.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use fixtures::bench::baseline::{self, Baseline};

/// The name and the body of each script. Each logs its runs in the file `runs`. `$n` is the number
/// of its current run, and `$rows` is the output file, which has a JSON row per scenario.
const PROGRAMS: [(&str, &str); 5] = [
    (
        "old",
        r#"echo '[
{"bench":"b","scenario":"write","in_flight":512,"ops_per_s":100.000,"p50_us":4.000,"ratio":null},
{"bench":"b","scenario":"read","in_flight":1,"ops_per_s":50.000,"p50_us":null,"ratio":null}
]' > "$rows""#,
    ),
    (
        "new",
        r#"echo '[
{"bench":"b","scenario":"write","in_flight":512,"ops_per_s":110.000,"p50_us":'$n'.000},
{"bench":"b","scenario":"list","in_flight":1,"ops_per_s":50.000}
]' > "$rows""#,
    ),
    ("failing", "exit 3"),
    ("silent", "exit 0"),
    ("empty", r#"printf '[\n\n]\n' > "$rows""#),
];

/// Returns the path of a script.
///
/// A shell writes the scripts, because a file that is open for writing cannot be executed. If this
/// process wrote them, a child that another test is spawning could inherit the descriptor.
fn program(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    let folder = FOLDER.get_or_init(|| {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("benchmarks");
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).expect("it is writable");
        for (name, body) in PROGRAMS {
            // Each script logs its name and first argument, and sets `rows` to its last argument.
            let count = "echo \"${0##*/} $1\" >> \"${0%/*}/runs\"\n\
                n=$(grep -c \"^${0##*/} \" \"${0%/*}/runs\")\nfor rows; do :; done";
            let written = Command::new("sh")
                .args(["-c", r#"printf %s "$1" > "$0" && chmod 755 "$0""#])
                .arg(folder.join(name))
                .arg(format!("#!/bin/sh\n{count}\n{body}\n"))
                .status();
            assert!(written.expect("the shell runs").success());
        }
        folder
    });
    folder.join(name)
}

/// Parses `words` as the command line of `new`, which passes `--common` to both programs.
fn asked(words: &[&str]) -> Result<Option<Baseline>, String> {
    let words = words.iter().map(|&it| it.to_owned());
    Baseline::from_words(program("new"), &["--common"], words).map_err(|error| error.to_string())
}

#[test]
fn programs_run_in_turn_and_are_compared_pair_by_pair() {
    let old = program("old").display().to_string();
    let baseline = asked(&["--quick", "--beside", &old, "--rounds", "7"]).unwrap().unwrap();
    let mut out = Vec::new();
    baseline.run(&mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    let table: Vec<&str> = out.lines().filter(|it| !it.starts_with("round ")).collect();
    assert_eq!(table, COMPARISON.lines().collect::<Vec<_>>());
    // `runs` is not a script, but the log in the scripts' folder.
    let runs = fs::read_to_string(program("runs")).unwrap();
    let order: Vec<&str> =
        runs.lines().filter(|it| it.starts_with("old") || it.starts_with("new")).collect();
    let (old, new) = ("old --common", "new --common");
    // Each round runs both programs, and they take turns to go first.
    assert_eq!(order[..6], [old, new, new, old, old, new]);
}

#[test]
fn a_program_that_measures_nothing_is_named() {
    let error = |name: &str| {
        let path = program(name).display().to_string();
        let baseline = asked(&["--beside", &path]).unwrap().unwrap();
        let error = baseline.run(&mut Vec::new()).unwrap_err().to_string();
        error.replace(&path, name)
    };
    assert_eq!(error("failing"), "failing failed: exit status: 3");
    assert_eq!(error("silent"), "silent wrote no rows");
    assert_eq!(error("empty"), "empty measured nothing with [\"--common\"]");
    assert!(error("missing").starts_with("missing does not start: No such file"));
}

#[test]
fn the_command_line_selects_the_comparison() {
    assert!(asked(&["--quick", "--json", "FILE"]).unwrap().is_none());
    // This reads the command line of the test itself, which asks for no comparison.
    assert!(!baseline::compare(&[]).unwrap());
    let baseline = asked(&["--only", "write", "--beside", "old"]).unwrap().unwrap();
    // Six rounds are the default.
    assert_eq!((baseline.other, baseline.rounds), ("old".into(), 6));
    assert_eq!(baseline.arguments, ["--common", "--only", "write"]);
    assert_eq!(asked(&["--beside"]).unwrap_err(), "--beside needs a program");
    let error = asked(&["--beside", "old", "--rounds", "0"]).unwrap_err();
    assert_eq!(error, "--rounds needs a number above 0");
    let error = asked(&["--beside", "old", "--json", "FILE"]).unwrap_err();
    assert_eq!(error, "--json and --beside exclude each other");
}

/// The expected report. The latencies 1 to 7 against a constant 4 give the ratios 0.25 to 1.75. The
/// chance that 7 pairs all fall on the same side is 2 in 2^7, or one in 64.
const COMPARISON: &str = "\
only this program has: list 1
only the other program has: read 1
Median of each program, and the ratio this / other of the 7 pairs:
                                         other         this      min median    max
write 512  ops_per_s                    100.00       110.00    1.100  1.100  1.100  \
better in each pair
write 512  p50_us                         4.00         4.00    0.250  1.000  1.750  \
too noisy to tell
NOISE: the pairs of 1 of 2 figures differ by more than 20 %. \
Use more rounds, or an idle machine.
Of figures that do not differ, one in 64 is better or worse in all 7 pairs by chance.
";
