//! Builds examples for tests that run them as processes.

use std::{
    collections::BTreeMap,
    env::consts::EXE_EXTENSION,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, PoisonError},
};

/// Builds an example once per process, and returns the path of its executable.
///
/// Cargo builds no examples when a single test is selected, so an existing file may be stale.
/// A test that is cross-compiled cannot know the options with which Cargo has built it, so
/// `.ci/platforms.sh` builds the examples and names their directory in `BUILT_EXAMPLES`.
pub fn executable(example: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("BUILT_EXAMPLES") {
        return Path::new(&directory).join(example).with_extension(EXE_EXTENSION);
    }
    static BUILT: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    built.entry(example.to_owned()).or_insert_with(|| build(example)).clone()
}

fn build(example: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a running test has a path");
    let folder = own.parent().and_then(Path::parent).and_then(Path::file_name);
    // This test runs from `TARGET/PROFILE/deps`. Use the same profile and target directory, so that
    // nothing is built twice. The profile of `cargo test` writes to the directory `debug`.
    let profile = match folder.and_then(|it| it.to_str()).expect("target/debug/deps/test") {
        "debug" => "test",
        other => other,
    };
    let target = own.ancestors().nth(3).expect("target/debug/deps/test");
    let mut build = Command::new(env!("CARGO"));
    // Remove the variables that Cargo set for this test. They would cause a rebuild of `ring` and
    // its dependents each time.
    let kinds = ["CARGO_PKG_", "CARGO_MANIFEST_"];
    let of_package = |name: &str| kinds.iter().any(|it| name.starts_with(it));
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if of_package(&name) {
            build.env_remove(name);
        }
    }
    build.args(["build", "--example", example, "--profile", profile]);
    // The example must be built with the same packages and features as the running test, or Cargo
    // compiles the dependencies and the library again. The feature `all-examples` tells that the
    // test was built with `--workspace --all-features`.
    if cfg!(feature = "all-examples") {
        build.args(["--workspace", "--all-features"]);
    }
    let built = build
        .args(["--message-format", "json-render-diagnostics", "--target-dir"])
        .arg(target)
        // In its own directory, Cargo would select only this package, which has no examples.
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo runs");
    assert!(built.status.success(), "the example is not built: {}", built.status);
    let messages = String::from_utf8(built.stdout).expect("cargo speaks UTF-8");
    let path = messages.split("\"executable\":\"").nth(1).and_then(|it| it.split('"').next());
    // The output is JSON, in which Windows path separators are escaped.
    PathBuf::from(path.expect("an example is executable").replace("\\\\", "\\"))
}
