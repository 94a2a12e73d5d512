//! Checks every file of the project against the mechanical rules of CONTRIBUTING.md.
//!
//! Each finding gives the file, the line and the remedy. Every check is also tested on small
//! samples that violate its rule, to show that it can fail.

mod figures;
mod guarantees;
mod habits;
mod imports;
mod invariants;
mod manual;
mod names;
mod one_way;
mod quotations;
mod references;
mod secrets;
mod sizes;
mod source;
mod texts;
mod timing;

use std::{fmt::Write as _, fs, path::Path, sync::LazyLock};

use source::Source;

/// A violation of a rule.
#[derive(Debug)]
struct Finding {
    file: String,
    line: usize,
    what: String,
}

/// Fails the test with a list of the findings, if there are any.
fn report(findings: Vec<Finding>) {
    let mut text = String::new();
    for Finding { file, line, what } in &findings {
        writeln!(text, "{file}:{line}: {what}").expect("a string takes all");
    }
    assert!(findings.is_empty(), "{} findings\n{text}", findings.len());
}

/// Returns the root of the workspace.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this package is in the workspace")
}

/// Returns every file below `folder` whose name ends with one of `endings`.
fn files(folder: &str, endings: &[&str]) -> Vec<Source> {
    let root = root();
    let mut found = Vec::new();
    let mut folders = vec![root.join(folder)];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs::read_dir(&folder) else {
            continue;
        };
        for entry in entries {
            let path = entry.expect("a folder of the project can be read").path();
            let name = path.file_name().and_then(|name| name.to_str()).expect("names are ASCII");
            // These two hold the output of builds and the inputs of the fuzzers.
            if path.is_dir() && name != "target" && name != "corpus" {
                folders.push(path);
            } else if endings.iter().any(|ending| name.ends_with(ending)) {
                let inside = path.strip_prefix(root).expect("it lies below the root");
                let text = fs::read_to_string(&path).expect("sources are text");
                found.push(Source::new(&inside.display().to_string(), &text));
            }
        }
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

/// Returns the sources of the library, without the generated code.
fn library() -> &'static [Source] {
    let count = all_code().iter().take_while(|file| file.path.starts_with("src/")).count();
    // The bound is arbitrary. Without any sources, every check would pass.
    assert!(count > 10, "the sources of the library were not found");
    &all_code()[..count]
}

/// Returns all Rust sources, those of the library first. They are parsed once for all tests.
fn all_code() -> &'static [Source] {
    static CODE: LazyLock<Vec<Source>> = LazyLock::new(|| {
        let folders =
            ["src", "cli", "testkit", "tests", "examples", "benches", "tools", "fuzz", "anchors"];
        let all = folders.iter().flat_map(|folder| files(folder, &[".rs"]));
        all.filter(|file| file.path != "src/base/proto.rs").collect()
    });
    &CODE
}

/// Returns the pages, the scripts of CI, and the manifests and settings of the published packages.
fn documents() -> Vec<Source> {
    let entries = fs::read_dir(root()).expect("the root can be read");
    let mut found = files("src", &[".md"]);
    found.extend(files("docs", &[".md"]));
    for folder in ["benches", "examples", "tests", "tools"] {
        found.extend(files(folder, &[".md"]));
    }
    // The empty ending matches every file.
    found.extend(files(".ci", &[""]));
    found.extend(files("cli", &[".md", ".toml"]));
    found.extend(files("anchors", &[".md", ".toml"]));
    for entry in entries {
        let name = entry.expect("the root can be read").file_name();
        let name = name.to_str().expect("names are ASCII");
        if name.ends_with(".md") || name.ends_with(".toml") {
            let path = root().join(name);
            found.push(Source::new(name, &fs::read_to_string(path).expect("it is text")));
        }
    }
    found
}

#[test]
fn modules_import_only_from_rows_above() {
    let files = library();
    let lib = files.iter().find(|file| file.path == "src/lib.rs").expect("there is a root");
    let root = imports::Root::new(lib);
    report(files.iter().flat_map(|file| imports::rows(file, &root)).collect());
}

#[test]
fn the_table_of_modules_is_true() {
    let page = documents().into_iter().find(|it| it.path == "ARCHITECTURE.md");
    report(imports::table(&page.expect("it is at the root")));
}

#[test]
fn every_guarantee_has_a_test_that_is_not_ignored() {
    let page = documents().into_iter().find(|page| page.path == "docs/design/testing.md");
    report(guarantees::unguarded(&page.expect("it is in the manual"), all_code()));
}

#[test]
fn suggested_commands_make_private_secrets() {
    let mut shown = documents();
    shown.retain(|page| page.path.ends_with(".md"));
    let is_product = |file: &&Source| !file.path.contains("tests");
    let files = shown.iter().chain(all_code()).filter(is_product);
    report(files.flat_map(secrets::readable_by_all).collect());
}

#[test]
fn references_lead_somewhere() {
    let root = root();
    let read = |path: &str| {
        let file = root.join(path);
        // A picture cannot be read as text, but is a valid target of a link.
        fs::read_to_string(&file).ok().or_else(|| file.is_file().then(String::new))
    };
    let pages = documents().into_iter().filter(|it| it.path.ends_with(".md"));
    let mut found: Vec<Finding> = pages.flat_map(|it| references::links(&it, read)).collect();
    // The sources of the checks contain deliberate violations, and the other two name the pages of
    // the previous release.
    let exempt = ["tests/tidy/", ".ci/upgrade-steps/0", ".ci/released-programs.sh"];
    let checked = |it: &&Source| !exempt.iter().any(|start| it.path.starts_with(start));
    let documents = documents();
    let files = all_code().iter().chain(&documents).filter(checked);
    found.extend(files.flat_map(|it| references::pages(it, read)));
    report(found);
}

#[test]
fn quotations_are_true() {
    let read = |path: &str| fs::read_to_string(root().join(path)).ok();
    let pages = documents().into_iter().filter(|page| page.path.ends_with(".md"));
    report(pages.flat_map(|page| quotations::untrue(&page, read)).collect());
}

#[test]
fn the_figures_of_the_manual_are_those_of_the_code() {
    let is_production = |file: &&Source| {
        let is_in = |folders: &[&str]| folders.iter().any(|folder| file.path.starts_with(folder));
        let is_test = file.path.contains("/tests") || is_in(&["src/sim/"]);
        is_in(&["src/", "cli/src/", "anchors/src/"]) && !is_test
    };
    let chart = fs::read_to_string(root().join("docs/deploy/chart/values.yaml"));
    let chart = chart.expect("the chart has values");
    let values = figures::Values::new(all_code().iter().filter(is_production), &chart);
    let documents = documents();
    let pages = documents.iter().chain(library());
    let pages: Vec<_> = pages.filter(|page| page.text.contains(figures::MARKER)).collect();
    // The bound is arbitrary. Without any markers, the check would pass.
    assert!(pages.len() > 10, "the markers were not found");
    report(pages.into_iter().flat_map(|page| figures::untrue(page, &values)).collect());
}

#[test]
fn nothing_is_hidden_or_deprecated() {
    let is_library =
        |file: &&Source| ["src/", "anchors/src/"].iter().any(|it| file.path.starts_with(it));
    report(all_code().iter().filter(is_library).flat_map(one_way::leftovers).collect());
}

#[test]
fn examples_use_the_documented_api() {
    report(all_code().iter().chain(&documents()).flat_map(one_way::internal_uses).collect());
}

#[test]
fn production_code_names_its_values() {
    report(all_code().iter().flat_map(habits::habits).collect());
}

#[test]
fn production_code_shows_its_conditions_and_effects() {
    report(all_code().iter().flat_map(habits::chains).collect());
}

#[test]
fn maps_of_ids_share_their_tree() {
    report(all_code().iter().flat_map(habits::maps).collect());
}

#[test]
fn raft_stays_in_its_module() {
    report(library().iter().flat_map(imports::raft).collect());
}

#[test]
fn operating_systems_stay_in_the_platform_modules() {
    report(all_code().iter().flat_map(imports::platforms).collect());
}

#[test]
fn no_file_is_dead() {
    report(imports::dead(library()));
}

#[test]
fn files_and_lines_are_short() {
    let files = all_code();
    let mut found: Vec<Finding> = files.iter().flat_map(sizes::file).collect();
    found.extend(files.iter().flat_map(sizes::lines));
    report(found);
}

#[test]
fn type_names_are_descriptive() {
    report(all_code().iter().flat_map(names::types).collect());
}

#[test]
fn nothing_is_left_over() {
    report(all_code().iter().flat_map(texts::leftovers).collect());
}

#[test]
fn tests_have_no_upper_bound_on_real_time() {
    report(all_code().iter().flat_map(timing::upper_bounds).collect());
}

/// A test must not use `cfg!(debug_assertions)` to behave differently in a release build.
#[test]
fn the_profile_selects_no_behavior() {
    report(all_code().iter().flat_map(timing::debug_assertions).collect());
}

#[test]
fn no_test_passes_by_skipping_itself() {
    report(all_code().iter().flat_map(timing::skips).collect());
}

/// A `main` that returns an error would print its `Debug` form instead of its message.
#[test]
fn programs_print_the_sentence_of_an_error() {
    let folders = ["cli/", "examples/", "benches/", "tests/programs/", "tools/"];
    let is_program = |file: &&Source| folders.iter().any(|folder| file.path.starts_with(folder));
    report(all_code().iter().filter(is_program).flat_map(texts::mains).collect());
}

#[test]
fn every_error_and_wait_documents_its_remedy() {
    report(library().iter().flat_map(manual::undocumented).collect());
}

#[test]
fn every_invariant_of_the_core_names_its_check() {
    report(library().iter().flat_map(|file| invariants::unchecked(file, library())).collect());
}

/// The minimum supported Rust version has no `let` chains.
#[test]
fn the_oldest_rust_can_read_it() {
    report(all_code().iter().flat_map(texts::let_chains).collect());
}

#[test]
fn sources_and_documents_are_ascii_and_name_no_machine() {
    let documents = documents();
    let sources = || all_code().iter().chain(&documents);
    report(sources().flat_map(texts::ascii).collect());
    report(sources().flat_map(texts::machine_paths).collect());
}

#[test]
fn each_dependency_has_a_reason() {
    let published = ["Cargo.toml", "cli/Cargo.toml", "anchors/Cargo.toml"];
    let is_manifest = |file: &Source| published.contains(&&*file.path);
    let manifests: Vec<_> = documents().into_iter().filter(is_manifest).collect();
    assert_eq!(manifests.len(), published.len());
    report(manifests.iter().flat_map(texts::dependencies).collect());
}

/// The step `fuzz` of `.ci/full` cannot start a target without its corpus.
#[test]
fn each_fuzz_target_has_a_corpus() {
    let targets = files("fuzz/fuzz_targets", &[".rs"]);
    assert!(!targets.is_empty(), "the fuzz targets were not found");
    let corpus = |target: &Source| {
        root().join(target.path.replace("fuzz_targets", "corpus")).with_extension("")
    };
    let finding = |target: &Source| Finding {
        file: target.path.clone(),
        line: 1,
        what: "it has no corpus; write one with fuzz/examples/seeds.rs".to_owned(),
    };
    report(targets.iter().filter(|target| !corpus(target).is_dir()).map(finding).collect());
}
