#!/usr/bin/env bash
# .ci/consumer.sh
#
# Builds the README's program outside the checkout, from the packaged crate and from a Git URL, and
# runs it as a sole founder until it leads.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh

tree=$PWD
CARGO_TARGET_DIR=$(realpath -m "$output")
export CARGO_TARGET_DIR
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cargo package --package quorate --allow-dirty --no-verify
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
tar -xzf "$CARGO_TARGET_DIR/package/quorate-$version.crate" -C "$work"

# A repository of its own, so that it has the uncommitted changes.
copy_tree "$work/repository"
git -C "$work/repository" init --quiet
git -C "$work/repository" add --all --force
git -C "$work/repository" -c user.name=ci -c user.email=ci@example.com -c commit.gpgsign=false \
    commit --quiet --message "The working tree"

# check NAME SOURCE: builds and runs the program with `quorate = { SOURCE }`.
check() {
    local app=$work/$1 process
    mkdir -p "$app/src"
    cat >"$app/Cargo.toml" <<MANIFEST
[package]
name = "readme"
edition = "2024"

[dependencies]
quorate = { $2 }
tokio = { version = "1", features = ["macros", "rt-multi-thread", "time"] }

[profile.dev]
debug = false
MANIFEST
    readme_program "$tree/README.md" |
        sed -e 's/\.listen(.*)/.listen("127.0.0.1:0")/' \
            -e 's/\.founders(.*)/.founders(["127.0.0.1:0"])/' >"$app/src/main.rs"
    cd "$app"
    cargo build
    "$CARGO_TARGET_DIR/debug/readme" >output &
    process=$!
    eventually grep -q "fencing token" output || true
    kill "$process"
    grep -m 1 "fencing token" output
}

check packaged "path = \"$work/quorate-$version\""
check git "git = \"file://$work/repository\""
