//! Builds examples and the command line for tests that run them as processes.

use std::{
    collections::BTreeMap,
    env::consts::EXE_EXTENSION,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use escargot::CargoBuild;

/// Builds an example once per process, and returns the path of its executable.
///
/// Cargo builds no examples when a single test is selected, so an existing file may be stale.
/// A test that is cross-compiled cannot know the options with which Cargo has built it, so
/// `.ci/platforms.sh` builds the examples and names their directory in `BUILT_EXAMPLES`.
pub fn executable(example: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("BUILT_EXAMPLES") {
        return Path::new(&directory).join(example).with_extension(EXE_EXTENSION);
    }
    build_once(example, |build| build.example(example))
}

/// Builds the program `quorate` once per process, and returns the path of its executable.
pub fn command_line() -> PathBuf {
    build_once("quorate", |build| build.bin("quorate"))
}

fn build_once(name: &str, select: impl FnOnce(CargoBuild) -> CargoBuild) -> PathBuf {
    static BUILT: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    let build = || match select(like_this_test()).run() {
        Ok(program) => program.path().to_owned(),
        Err(error) => panic!("{name} is not built: {error}"),
    };
    built.entry(name.to_owned()).or_insert_with(build).clone()
}

/// Returns a build that shares the running test's dependencies.
fn like_this_test() -> CargoBuild {
    let own = std::env::current_exe().expect("a running test has a path");
    let folder = own.parent().and_then(Path::parent).and_then(Path::file_name);
    // This test runs from `TARGET/PROFILE/deps`. Use the same profile and target directory, so that
    // nothing is built twice. The profile of `cargo test` writes to the directory `debug`.
    let profile = match folder.and_then(|it| it.to_str()).expect("target/debug/deps/test") {
        "debug" => "test",
        other => other,
    };
    let target = own.ancestors().nth(3).expect("target/debug/deps/test");
    let mut build = CargoBuild::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .target_dir(target)
        .args(["--profile", profile]);
    // Remove the variables that Cargo set for this test. They would cause a rebuild of `ring` and
    // its dependents each time.
    let kinds = ["CARGO_PKG_", "CARGO_MANIFEST_"];
    let of_package = |name: &str| kinds.iter().any(|it| name.starts_with(it));
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if of_package(&name) {
            build = build.env_remove(name);
        }
    }
    // The example must be built with the same packages and features as the running test, or Cargo
    // compiles the dependencies and the library again. The feature `all-examples` tells that the
    // test was built with `--workspace --all-features`.
    if cfg!(feature = "all-examples") { build.arg("--workspace").all_features() } else { build }
}
