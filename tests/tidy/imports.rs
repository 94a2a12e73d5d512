//! Checks imports against the table of layers in ARCHITECTURE.md.
//!
//! A `Source` is a file as tokens, without comments and literals. `word(at)` is the token at an
//! index, or is empty beyond the ends, and `line(at)` is its line.

use std::collections::BTreeMap;

use crate::{Finding, source::Source};

/// The modules by row. A module may import those in earlier rows. The rows of a folder are
/// adjacent, so a folder imports only from earlier folders too.
const ROWS: [&[&str]; 23] = [
    &[
        "base::config",
        "base::path",
        "base::id",
        "base::time",
        "base::proto",
        "base::item",
        "base::release",
        "base::collections",
        "base::mutant",
        "base::invariant",
        "base::cost",
        "base::flow",
    ],
    &["base::op"],
    &["core::command", "core::wire"],
    &["core::namespace", "core::consensus", "core::recipes"],
    &["core::request"],
    &["core::session"],
    &["core::node", "core::remote"],
    &["sys::platform", "sys::random", "sys::small_file"],
    &["sys::net"],
    &["sys::task"],
    &["storage::wal"],
    &["storage::store"],
    &["storage::disk"],
    &["client"],
    &["driver::dispatch"],
    &["driver"],
    &["service"],
    &["transport::tls"],
    &["transport::tcp"],
    &["zookeeper"],
    &["member"],
    &["sim"],
    &["internal", "manual"],
];

/// Imports that are forbidden although the rows would allow them.
const FORBIDDEN_IMPORTS: [(&str, &[&str]); 5] = [
    ("core::consensus", &["base::path", "base::op", "core::command"]),
    ("core::namespace", &["core::wire"]),
    ("core::recipes", &["core::wire"]),
    ("core::remote", &["core::consensus", "core::wire"]),
    ("zookeeper", &["service", "transport::tcp"]),
];

/// The parts of `client` that `client::state` may import. None of them is a handle.
const BELOW_HANDLES: [&str; 5] = ["state", "error", "Completion", "Changes", "Error"];

/// The defining path of each type at the crate root.
#[derive(Debug)]
pub(super) struct Root(BTreeMap<String, Vec<String>>);

impl Root {
    /// Reads the re-exports of `src/lib.rs`. It leaves out modules, so that an import of one must
    /// name its folder.
    pub(super) fn new(lib: &Source) -> Self {
        let mut names = BTreeMap::new();
        for at in (0..lib.tokens.len()).filter(|at| lib.word(*at) == "use") {
            let (mut end, mut leaves) = (at + 1, Vec::new());
            tree(lib, &mut end, &[], &mut leaves);
            for (mut path, _) in leaves {
                path.retain(|part| part != "self" && part != "crate");
                if let Some(name) = path.last().filter(|it| it.starts_with(char::is_uppercase)) {
                    names.insert(name.clone(), path);
                }
            }
        }
        Self(names)
    }

    /// Returns the defining path of a re-exported type. Any other path is returned as it is.
    fn definition<'a>(&'a self, path: &'a [String]) -> &'a [String] {
        path.first().and_then(|name| self.0.get(name)).map_or(path, Vec::as_slice)
    }
}

/// Finds paths into modules that the file must not import, in any form of import.
pub(super) fn rows(file: &Source, root: &Root) -> Vec<Finding> {
    let place = place(&file.path);
    if place.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut finding = |line, what| {
        let file = file.path.clone();
        found.push(Finding { file, line, what });
    };
    let Some((own, own_row)) = module_of(&place) else {
        // The `mod.rs` of a folder with several rows only declares their modules.
        let prefix = format!("{}::", place.join("::"));
        let is_folder = ROWS.iter().copied().flatten().any(|module| module.starts_with(&prefix));
        if !is_folder || !paths(file, &place).is_empty() {
            finding(1, "this module is in no row: add it to tests/tidy/imports.rs".to_owned());
        }
        return found;
    };
    for (path, line) in paths(file, &place) {
        let Some((module, their_row)) = module_of(root.definition(&path)) else {
            let path = path.join("::");
            finding(line, format!("`crate::{path}` is in no row: import from the defining module"));
            continue;
        };
        let is_state = file.path.starts_with("src/client/state/") && module == own;
        if is_state && path.get(1).is_some_and(|name| !BELOW_HANDLES.contains(&name.as_str())) {
            finding(line, format!("shared state must not import `{}`", path.join("::")));
        }
        // Modules of row 0 may import each other. In any other row, a module may import only itself
        // and earlier rows.
        let strange =
            FORBIDDEN_IMPORTS.iter().any(|(who, whom)| *who == own && whom.contains(&module));
        if module != own && (strange || (their_row >= own_row && own_row > 0)) {
            finding(
                line,
                format!("module `{own}` must not import `{module}`: move the shared code up"),
            );
        } else if their_row > own_row {
            finding(line, format!("modules of row 0 must not import `{module}`"));
        }
    }
    found
}

/// Finds rows of the table in ARCHITECTURE.md that differ from [`ROWS`], and missing modules.
pub(super) fn table(page: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    // The modules that the table lists.
    let mut told = Vec::new();
    for (at, line) in page.text.lines().enumerate() {
        let mut cells = line.split('|').map(str::trim).skip(1);
        let Some(row) = cells.next().and_then(|it| it.parse::<usize>().ok()) else {
            continue;
        };
        for module in cells.next().unwrap_or_default().split(", ").map(|it| it.trim_matches('`')) {
            told.push(module);
            if self::row(module) != Some(row) {
                let what = format!("`{module}` is not in row {row} of tests/tidy/imports.rs");
                found.push(Finding { file: page.path.clone(), line: at + 1, what });
            }
        }
    }
    for module in ROWS.iter().copied().flatten().filter(|it| !told.contains(it)) {
        let what = format!("the table of modules lacks `{module}`");
        found.push(Finding { file: page.path.clone(), line: 1, what });
    }
    found
}

/// Finds uses of the raft-rs crates outside `consensus`.
pub(super) fn raft(file: &Source) -> Vec<Finding> {
    if file.path.starts_with("src/core/consensus/") {
        return Vec::new();
    }
    // A crate is used if its name starts a path, or stands alone after `use` or `extern crate`.
    let continues_path = |at: usize| {
        // A `::` that follows no name starts an absolute path, as in `::raft::Config`.
        let before = file.word(at.wrapping_sub(2));
        let is_name = before.starts_with(char::is_alphabetic) && before != "use";
        file.word(at.wrapping_sub(1)) == "::" && is_name
    };
    let named = |at: &usize| {
        let foreign = ["raft", "raft_proto", "protobuf", "eraftpb"].contains(&file.word(*at));
        let imported =
            file.word(at.wrapping_sub(1)) == "use" || file.word(at.wrapping_sub(1)) == "crate";
        let imported = imported && file.word(at + 1) != "::" && at > &0;
        foreign && (file.word(at + 1) == "::" || imported) && !continues_path(*at)
    };
    let places = (0..file.tokens.len()).filter(named);
    let finding = |at| Finding {
        file: file.path.clone(),
        line: file.line(at),
        what: format!("`{}` may be used only in src/core/consensus/", file.word(at)),
    };
    places.map(finding).collect()
}

/// Finds code for one operating system in the library or the command line, outside their platform
/// modules and tests.
pub(super) fn platforms(file: &Source) -> Vec<Finding> {
    let inside = file.path.strip_prefix("cli/").unwrap_or(&file.path);
    if !inside.starts_with("src/")
        || ["src/sys/platform/", "src/platform/"].iter().any(|folder| inside.starts_with(folder))
        || inside.contains("/tests")
    {
        return Vec::new();
    }
    // The first line of the inline test module, from which on nothing is checked.
    let tests = file.inline_tests().map_or(usize::MAX, |(first, _)| first);
    let is_specific = |at: &usize| match file.word(*at) {
        "target_os" | "target_vendor" | "target_family" | "rustix" => true,
        // These are also ordinary names, so they count only after `cfg`, `cfg_attr` or `os` in the
        // same attribute or statement. The line before the test module is exempt, because it has
        // the `cfg` of that module.
        "unix" | "windows" if file.line(*at) + 1 != tests => {
            let mut statement = (0..*at).rev().map(|before| file.word(before));
            let start = statement.find(|word| ["cfg", "cfg_attr", "os", "]", ";"].contains(word));
            start.is_some_and(|word| !["]", ";"].contains(&word))
        }
        _ => false,
    };
    let finding = |at| Finding {
        file: file.path.clone(),
        line: file.line(at),
        what: format!("`{}` may be used only in the module `platform`", file.word(at)),
    };
    let places = (0..file.tokens.len()).filter(|at| file.line(*at) < tests);
    places.filter(is_specific).map(finding).collect()
}

/// Finds files that no `mod` item declares.
pub(super) fn dead(files: &[Source]) -> Vec<Finding> {
    let mut declared = vec!["src/lib.rs".to_owned()];
    for file in files {
        let place = place(&file.path).join("/");
        let folder = if place.is_empty() { "src".to_owned() } else { format!("src/{place}") };
        for at in 0..file.tokens.len() {
            if file.word(at) == "mod" && file.word(at + 2) == ";" {
                let name = file.word(at + 1);
                declared.push(format!("{folder}/{name}.rs"));
                declared.push(format!("{folder}/{name}/mod.rs"));
            }
        }
    }
    let dead = files.iter().filter(|file| !declared.contains(&file.path));
    let finding = |file: &Source| Finding {
        file: file.path.clone(),
        line: 1,
        what: "no `mod` item declares this file: declare or delete it".to_owned(),
    };
    dead.map(finding).collect()
}

/// Returns the innermost module of [`ROWS`] that contains `path`, with its row.
fn module_of(path: &[String]) -> Option<(&'static str, usize)> {
    let contains = |module: &&str| {
        let parts: Vec<&str> = module.split("::").collect();
        path.get(..parts.len()).is_some_and(|start| start == parts)
    };
    let module =
        ROWS.iter().copied().flatten().copied().filter(contains).max_by_key(|it| it.len())?;
    Some((module, row(module)?))
}

fn row(module: &str) -> Option<usize> {
    ROWS.iter().position(|modules| modules.contains(&module))
}

/// Returns the module path of a file.
pub(super) fn place(path: &str) -> Vec<String> {
    let inside = path.trim_start_matches("src/").trim_end_matches(".rs");
    let mut parts: Vec<String> = inside.split('/').map(str::to_owned).collect();
    if matches!(parts.last().map(String::as_str), Some("mod" | "lib")) {
        parts.pop();
    }
    parts
}

/// Returns every path into this crate, resolved from the crate root, with its line.
fn paths(file: &Source, place: &[String]) -> Vec<(Vec<String>, usize)> {
    let mut found = Vec::new();
    // The inline modules around `at`, each with the index of its closing brace.
    let mut inside: Vec<(String, usize)> = Vec::new();
    let mut at = 0;
    while at < file.tokens.len() {
        inside.retain(|(_, end)| at <= *end);
        if file.word(at) == "mod" && file.word(at + 2) == "{" {
            inside.push((file.word(at + 1).to_owned(), file.closing(at + 2)));
        }
        let here = place.iter().cloned().chain(inside.iter().map(|(name, _)| name.clone()));
        let here: Vec<String> = here.collect();
        let starts = ["crate", "super", "self"].contains(&file.word(at));
        // The capture list of an opaque type (`use<..>`) is not an import.
        if file.word(at) == "use" && file.word(at + 1) != "<" {
            let mut end = at + 1;
            let mut leaves = Vec::new();
            tree(file, &mut end, &[], &mut leaves);
            found.extend(
                leaves.into_iter().filter_map(|(path, line)| Some((resolve(&path, &here)?, line))),
            );
            at = end;
        } else if starts && file.word(at + 1) == "::" && file.word(at.wrapping_sub(1)) != "::" {
            let (path, line) = (straight(file, at), file.line(at));
            // Skips the segments, and the `::` between them.
            at += path.len() * 2 - 1;
            found.extend(resolve(&path, &here).map(|path| (path, line)));
        } else {
            at += 1;
        }
    }
    found
}

/// Collects the full paths of the `use` tree that starts at `at`, with their lines. Leaves `at` at
/// the first token after the tree.
pub(super) fn tree(
    file: &Source,
    at: &mut usize,
    prefix: &[String],
    leaves: &mut Vec<(Vec<String>, usize)>,
) {
    let mut path = prefix.to_vec();
    let line = file.line(*at);
    loop {
        match file.word(*at) {
            "::" => *at += 1,
            "{" => {
                *at += 1;
                while !["}", ""].contains(&file.word(*at)) {
                    tree(file, at, &path, leaves);
                    if file.word(*at) == "," {
                        *at += 1;
                    }
                }
                *at += 1;
                return;
            }
            "as" => *at += 2,
            "," | ";" | "}" | "" => break,
            word => {
                path.push(word.to_owned());
                *at += 1;
            }
        }
    }
    leaves.push((path, line));
}

/// Returns the path without braces that begins at `start`, such as `a::b::C`.
pub(super) fn straight(file: &Source, start: usize) -> Vec<String> {
    let mut path = vec![file.word(start).to_owned()];
    let is_name = |word: &str| word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let mut at = start + 1;
    while file.word(at) == "::" && is_name(file.word(at + 1)) {
        path.push(file.word(at + 1).to_owned());
        at += 2;
    }
    path
}

/// Resolves a path from the crate root. Returns `None` if it refers to another crate.
fn resolve(path: &[String], here: &[String]) -> Option<Vec<String>> {
    let mut resolved = match path.first()?.as_str() {
        "crate" => Vec::new(),
        "self" | "super" => here.to_vec(),
        _ => return None,
    };
    for part in path {
        match part.as_str() {
            "crate" | "self" => {}
            "super" => {
                resolved.pop();
            }
            "*" => break,
            name => resolved.push(name.to_owned()),
        }
    }
    Some(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<usize> {
        let root =
            Root::new(&Source::new("src/lib.rs", "pub use self::core::node::{Node, Ready};"));
        rows(&Source::new(path, text), &root).iter().map(|it| it.line).collect()
    }

    #[test]
    fn every_form_of_import_is_found() {
        let bad = [
            "use crate::core::node::Message;",
            "use crate::{base::id::NodeId, core::node::Message};",
            "use crate::{\n  base::id::NodeId,\n  core::node::{self, ready::{Ready}},\n};",
            "pub use crate::core::node::Message;",
            "pub(crate) use crate::core::node as other;",
            "use super::super::node;",
            "use super::{super::node::Message};",
            "fn f(x: crate::core::node::Message) {}",
            "fn f(x: super::super::node::Message) {}",
            "fn f() { let x = crate::core::node::Node::open; }",
            "mod tests { use super::super::super::node::Message; }",
            "macro_rules! m { () => { $crate::core::node::Node } }",
            "use crate::Config;",
            "use crate::Node;",
            "fn f(x: crate::Ready) {}",
            "use crate::*;",
            "use self::super::super::node::Message;",
        ];
        for text in bad {
            assert!(!found("src/core/namespace/tree.rs", text).is_empty(), "{text}");
        }
        let line =
            found("src/core/namespace/tree.rs", "\n\nuse crate::{\n  base::id,\n  core::node,\n};");
        assert_eq!(line, [5]);
    }

    #[test]
    fn allowed_imports_are_not_reported() {
        let good = [
            "use crate::{base::{id::{NodeId, Zxid}, op::Op, proto}, core::command::Command};",
            "use super::{tree, View};",
            "use crate::core::namespace::View;",
            "mod tests { use super::super::View; use super::*; }",
            "// use crate::core::node::Message;",
            "let x = \"crate::core::node\";",
            "use std::{fmt, net::self};",
            "fn f() -> impl Sized + use<> { let it = { g(); 1 }; it }",
        ];
        for text in good {
            assert!(found("src/core/namespace/tree.rs", text).is_empty(), "{text}");
        }
        assert!(found("src/base/config.rs", "use crate::base::id::NodeId;").is_empty());
        assert!(found("src/lib.rs", "pub use node::Node; mod node;").is_empty());
    }

    #[test]
    fn rows_and_forbidden_imports_are_enforced() {
        let bad = [
            ("src/base/id.rs", "use crate::base::op::Op;"),
            ("src/core/command.rs", "use crate::core::wire::Frame;"),
            ("src/core/consensus/mod.rs", "use crate::base::op::Op;"),
            ("src/core/consensus/mod.rs", "use crate::core::namespace::Namespace;"),
            ("src/core/namespace/mod.rs", "use crate::core::wire::Frame;"),
            ("src/core/node/mod.rs", "use crate::storage::wal::Log;"),
            ("src/storage/wal/mod.rs", "use crate::driver::Host;"),
            ("src/driver/mod.rs", "use crate::transport::tcp::TcpTransport;"),
            ("src/service/mod.rs", "use crate::transport::tcp::Connect;"),
            ("src/sys/task/mod.rs", "use crate::client::Client;"),
            ("src/core/remote/link/mod.rs", "use crate::sys::net::Stream;"),
            ("src/client/state/session.rs", "use crate::client::Session;"),
            ("src/core/node/mod.rs", "use crate::sys::random;"),
            ("src/sys/task/mod.rs", "use crate::storage::wal::Wal;"),
            ("src/driver/dispatch/mod.rs", "use super::Host;"),
            ("src/driver/mod.rs", "use crate::node::Node;"),
            ("src/core/mod.rs", "use crate::driver::Host;"),
            ("src/core/cellar.rs", ""),
            ("src/cellar/mod.rs", ""),
        ];
        for (path, text) in bad {
            assert_eq!(found(path, text).len(), 1, "{path}: {text}");
        }
    }

    #[test]
    fn raft_is_found_outside_consensus() {
        let count = |path, text| raft(&Source::new(path, text)).len();
        assert_eq!(count("src/core/node/mod.rs", "use raft::RawNode;"), 1);
        assert_eq!(count("src/core/node/mod.rs", "use raft;"), 1);
        assert_eq!(count("src/core/node/mod.rs", "fn f(x: ::raft::Config) {}"), 1);
        assert_eq!(count("src/core/node/mod.rs", "use ::raft::Config;"), 1);
        assert_eq!(count("src/core/node/mod.rs", "use crate::raft::Config;"), 0);
        assert_eq!(count("src/core/node/mod.rs", "fn f(x: raft::Config) {}"), 1);
        assert_eq!(count("src/core/node/mod.rs", "extern crate raft;"), 1);
        assert_eq!(count("src/core/node/mod.rs", "let raft = 1; self.raft.tick();"), 0);
        assert_eq!(count("src/core/consensus/mod.rs", "use raft::RawNode;"), 0);
    }

    #[test]
    fn code_for_one_system_is_found_outside_the_platform_modules() {
        let count = |path, text| platforms(&Source::new(path, text)).len();
        assert_eq!(count("src/storage/wal/fs.rs", "#[cfg(all(test, windows))] fn f() {}"), 1);
        assert_eq!(count("cli/src/main.rs", "use std::os::unix::fs; use rustix::fs;"), 2);
        assert_eq!(count("src/sys/net/mod.rs", r#"const A: bool = cfg!(target_os = "linux");"#), 1);
        assert_eq!(
            count("src/sys/net/mod.rs", "#[cfg(test)] fn f() { g(a.windows(2), windows); }"),
            0
        );
        assert_eq!(count("src/sys/net/mod.rs", "#[cfg(unix)]\nmod tests { use rustix::fs; }"), 0);
        assert_eq!(count("cli/src/platform/mod.rs", "#[cfg(unix)] mod unix;"), 0);
    }

    #[test]
    fn dead_files_are_found() {
        let files = [
            Source::new("src/lib.rs", "mod a; mod b;"),
            Source::new("src/a.rs", ""),
            Source::new("src/b/mod.rs", "mod c; // mod d;"),
            Source::new("src/b/c.rs", ""),
            Source::new("src/b/d.rs", ""),
        ];
        let found: Vec<_> = dead(&files).into_iter().map(|it| it.file).collect();
        assert_eq!(found, ["src/b/d.rs"]);
    }
}
