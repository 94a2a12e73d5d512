#!/usr/bin/env bash
# .ci/consumer.sh
#
# Builds the README's program outside the checkout, from the packaged crate and from a Git URL, and
# runs it as a sole founder until it leads. The Git URL has only committed changes.
set -euo pipefail
cd "$(dirname "$0")/.."

tree=$PWD
export CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cargo package --allow-dirty --no-verify
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
tar -xzf "$CARGO_TARGET_DIR/package/quorate-$version.crate" -C "$work"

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
    awk '/^```rust/ { inside = 1; next } inside && /^```/ { exit } inside' "$tree/README.md" |
        sed -e 's/\.listen(.*)/.listen("127.0.0.1:0")/' \
            -e 's/\.founders(.*)/.founders(["127.0.0.1:0"])/' >"$app/src/main.rs"
    cd "$app"
    cargo build
    "$CARGO_TARGET_DIR/debug/readme" >output &
    process=$!
    for _ in $(seq 300); do
        grep -q "fencing token" output && break
        sleep 0.1
    done
    kill "$process"
    grep -m 1 "fencing token" output
}

check packaged "path = \"$work/quorate-$version\""
check git "git = \"file://$tree\""
