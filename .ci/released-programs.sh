#!/usr/bin/env bash
# .ci/released-programs.sh
#
# Applies the changelog's upgrade steps (.ci/upgrade-steps) to the examples and the manual of the
# previous release, and then compiles and runs their programs with the libraries of this tree.
#
# It reuses the debug builds of the steps `run` and `anchors`.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/release.sh

main() {
    create_workspace
    apply_upgrade_steps
    adapt_workspace
    adapt_anchors
    # Cargo compares modification times, and those of an export are older than any earlier build.
    find . -type f -exec touch {} +

    cargo build "${programs[@]}" --bins --examples
    local example
    for example in "${examples[@]}"; do
        echo "example $example"
        "$target/debug/examples/$example"
    done
    cargo test "${programs[@]}" --no-fail-fast --doc

    # These examples are servers, which the step `anchored-deployment` runs in their present form.
    cargo build "${anchors[@]}" --examples
    cargo test "${anchors[@]}" --doc
}

# Creates a workspace with the library of this tree at its root, as symbolic links, and enters the
# export of the release in it. Cargo identifies a package by its path within the workspace, so it
# reuses this tree's build of the library.
create_workspace() {
    local workspace=$target/release-$release/workspace
    local members
    members=$(toml_list released released/shared-features "${applications[@]/#/released/}")
    rm -rf "$workspace"
    mkdir -p "$workspace"
    ln -s "$tree"/{README.md,build.rs,docs,examples,fuzz,src,testkit,tests,tools} "$workspace"
    cp Cargo.lock "$workspace"
    awk -v members="$members" '
        /^\[/ { skip = /^\[workspace\]/; if (skip) print "[workspace]\nmembers = " members }
        !skip' Cargo.toml >"$workspace/Cargo.toml"
    export_release "$workspace/released"
    cd "$workspace/released"
}

# Applies the steps in the order of their names. Fails if one is not in the changelog, or no longer
# applies.
apply_upgrade_steps() {
    local changes step entry
    # An entry may be wrapped, so its lines are joined.
    changes=$(sed "/^## $release\./,\$d" "$tree/CHANGELOG.md" | tr -s ' \n' ' ')
    for step in "$tree"/.ci/upgrade-steps/*; do
        [[ $step != */README.md ]] || continue
        echo "upgrade step ${step##*/}"
        entry=$(sed -n '1s/^# Changelog: //p' "$step")
        if [[ -z $entry || $changes != *"$entry"* ]]; then
            echo "$step must begin with \"# Changelog: \" and words of an entry after $release" >&2
            exit 1
        fi
        case $step in
        *.patch) patch --strip=1 --fuzz=0 --forward --batch --no-backup-if-mismatch <"$step" ;;
        *.sh) (. "$step") ;;
        *)
            echo "$step must be a .patch or a .sh file" >&2
            exit 1
            ;;
        esac
    done
}

# The root package keeps only the manual as its library, and depends on this tree's instead.
adapt_workspace() {
    local features package
    features=$(toml_list cron metrics serde sim tls tracing zookeeper)
    printf '//! The manual.\npub mod manual;\n' >src/lib.rs
    edit 's/^name = "quorate"$/name = "released-programs"/' Cargo.toml
    edit "/^\[dependencies\]$/a quorate = { path = \"..\", features = $features }" Cargo.toml
    # A workspace has one root.
    edit '/^\[workspace\./,/^$/d' Cargo.toml
    # The project's tools are examples only to Cargo, and use hidden items.
    edit '/^\[\[example\]\]$/{N;N;/path = "tools\//{:more;N;/\n$/!bmore;d}}' Cargo.toml
    for package in "${applications[@]}"; do
        edit '/^quorate = /s|path = "|path = "../|' "$package/Cargo.toml"
    done
    for package in . "${applications[@]}"; do
        drop_project_settings "$package/Cargo.toml"
    done
}

# The package in `anchors` keeps only the pages of its manual too. It remains a workspace of its own.
adapt_anchors() {
    local manifest=anchors/Cargo.toml features
    features=$(toml_list axum kubernetes object-store postgres prometheus)
    local library="quorate-anchors = { path = \"$tree/anchors\", features = $features }"
    cat >anchors/src/lib.rs <<'LIBRARY'
#[doc = include_str!("../README.md")]
pub mod readme {}
#[doc = include_str!("../../docs/anchors.md")]
pub mod anchors {}
LIBRARY
    cp "$tree/anchors/Cargo.lock" anchors
    edit 's/^name = "quorate-anchors"$/name = "released-anchors-programs"/' "$manifest"
    edit "/^\[dependencies\]$/a $library" "$manifest"
    edit "/^quorate = /{s|path = \"..\"|path = \"$tree\"|;s|version = \"[^\"]*\", ||}" "$manifest"
    drop_project_settings "$manifest"
}

# drop_project_settings MANIFEST: removes the lints and the fixtures, which a user's copy lacks.
drop_project_settings() {
    edit '/^\[lints[].]/,/^$/d' "$1"
    edit '/^testkit = /d' "$1"
}

# These end by themselves, and fail if a check in them does.
examples=(quickstart driver_cluster own_transport embed config_watch etcd_adapter simulated_app)
# The packages of the other examples. Those are servers, so they are only compiled.
applications=(examples/embedding tests/programs/service)
programs=(--workspace --exclude quorate --exclude testkit --all-features)
anchors=(--manifest-path anchors/Cargo.toml --all-features --target-dir "$target/anchors")
main
