#!/usr/bin/env bash
# .ci/size.sh [--small]
#
# Builds the README's program as a package of its own, with Cargo's default release profile, and
# prints the size that quorate adds to it after stripping. Fails if that size has grown by a tenth
# over the one in docs/building.md. With `--small`, uses that page's profile for small programs.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh
use_pinned_rust

case ${1:-} in
    "") profile=default ;;
    --small) profile=small ;;
    *)
        echo "unknown option \"$1\": the only option is --small" >&2
        exit 2
        ;;
esac
documented_mb=$(sed -nE "s/^\| $profile \| ([0-9.]+) MB .*/\1/p" docs/building.md)
if [ -z "$documented_mb" ]; then
    echo "docs/building.md has no size for the profile \"$profile\"" >&2
    exit 1
fi

app=$(realpath -m "$output/size")
mkdir -p "$app/src/bin"
cp Cargo.lock "$app"
cat >"$app/Cargo.toml" <<MANIFEST
[package]
name = "readme"
edition = "2024"

[dependencies]
quorate = { path = "$PWD" }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[workspace]
MANIFEST
if [ "$profile" = small ]; then
    sed -n '/^\[profile.release.package.quorate\]/,/^```/p' docs/building.md |
        grep -v '^```' >>"$app/Cargo.toml"
fi
readme_program README.md >"$app/src/main.rs"
echo '#[tokio::main] async fn main() { println!("empty"); }' >"$app/src/bin/empty.rs"
cargo build --release --manifest-path "$app/Cargo.toml" --target-dir "$app/target"

strip -o "$app/with" "$app/target/release/readme"
strip -o "$app/without" "$app/target/release/empty"
added=$(($(wc -c <"$app/with") - $(wc -c <"$app/without")))
awk -v added="$added" -v documented="$documented_mb" 'BEGIN {
    printf "quorate adds %.2f MB; docs/building.md says %s MB\n", added / 1e6, documented
    if (added / 1e6 >= 1.1 * documented) {
        print "the size has grown by a tenth: see \"Compiled size\" in docs/design/decisions.md"
        exit 1
    }
}'
