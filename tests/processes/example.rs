//! An example as a program, for tests that run it as a process.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The example as its sources are now: a run of this test alone builds no example, and what an
/// older run left behind would be another program.
pub(crate) fn executable(example: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a running test has a path");
    let folder = own.parent().and_then(Path::parent).and_then(Path::file_name);
    // What `cargo test` builds it with, so that nothing is built twice.
    let profile = match folder.and_then(|it| it.to_str()).expect("target/debug/deps/test") {
        "debug" => "test",
        other => other,
    };
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("target/tmp");
    let mut build = Command::new(env!("CARGO"));
    // What cargo has told this test of its package is no news to a build: `ring` would be built
    // anew each time, and all that stands on it.
    let kinds = ["CARGO_PKG_", "CARGO_MANIFEST_"];
    let of_package = |name: &str| kinds.iter().any(|it| name.starts_with(it));
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if of_package(&name) {
            build.env_remove(name);
        }
    }
    // The packages and features of `cargo test --workspace --all-features`. Any other selection
    // gives the dependencies other features, and compiles them and the library again.
    let built = build
        .args(["build", "--workspace", "--example", example])
        .args(["--all-features", "--profile", profile])
        .args(["--message-format", "json-render-diagnostics", "--target-dir"])
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo runs");
    assert!(built.status.success(), "the example is not built: {}", built.status);
    let messages = String::from_utf8(built.stdout).expect("cargo speaks UTF-8");
    let path = messages.split("\"executable\":\"").nth(1).and_then(|it| it.split('"').next());
    // The text is JSON: a separator of Windows stands there twice.
    PathBuf::from(path.expect("an example is executable").replace("\\\\", "\\"))
}
