#!/bin/sh
# Prints the size that a `Member` with one job adds to a stripped program.
#
# The arguments replace Cargo's options. The default ones reuse the build of `cargo bench`.
set -eu
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- --profile bench
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT

cargo build "$@" --example takeover_contender --message-format json-render-diagnostics >"$scratch/log"
strip -o "$scratch/with" "$(sed -n 's/.*"executable":"\([^"]*takeover_contender\)".*/\1/p' "$scratch/log")"
echo 'fn main() { println!("held"); }' | rustc -O -C strip=symbols -o "$scratch/without" -
with=$(wc -c <"$scratch/with")
without=$(wc -c <"$scratch/without")
echo "a Member adds $(((with - without) / 1000)) kB to a program of $((without / 1000)) kB"
