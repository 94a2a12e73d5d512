#!/usr/bin/env bash
# .ci/platforms.sh TARGET [FILTER...]
#
# Checks one target from Debian on x86-64, as far as that is possible (docs/building.md). Filters
# select tests by name, in place of the target's default.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh
. .ci/toolchain.sh
use_pinned_rust

target=${1:?usage: .ci/platforms.sh TARGET [FILTER...]}
filters=("${@:2}")
# One selection for all commands, so that the dependencies are compiled once.
packages=(--target "$target" --package quorate --package quorate-cli --package quorate-tests
    --all-features)
# Emulation is slow, so it runs only the tests of what differs between platforms: system calls,
# sockets, files and formats.
emulated=(platform:: net:: tcp:: wal::fs:: command:: remote::protocol:: storage::releases::)

# run_tests CARGO_OPTION...
simulations=(consensus:: fuzz:: namespace:: node:: service:: sim::)

run_tests() {
    filtered_tests "${packages[@]}" "$@" -- --include-ignored "${filters[@]}"
}

quickstart() {
    cargo build "${packages[@]}" --example quickstart
    "${runner[@]}" "$output/$target/debug/examples/quickstart$suffix"
}

# Compares trace hashes, exchanges stores, and runs a cluster together with the native build.
exchange() {
    cargo build "${everything[@]}" --example platform_probe
    cargo build "${packages[@]}" --example platform_probe
    python3 -B tests/platforms/exchange.py "$output/debug/examples/platform_probe" \
        "$output/$target/debug/examples/platform_probe$suffix" "${runner[@]}"
}

# Checks that the server stops in order on Ctrl+C, into which Wine turns SIGINT.
interrupt() {
    local dir server
    dir=$(mktemp -d)
    # Without job control, a background process ignores SIGINT.
    set -m
    "${runner[@]}" "$output/$target/debug/quorate$suffix" serve --id 1 --client 127.0.0.1:0 \
        --data "$dir/data" >"$dir/log" 2>&1 &
    server=$!
    set +m
    eventually grep -q serving "$dir/log" || { kill -KILL "$server" && cat "$dir/log" >&2; return 1; }
    kill -INT "$server"
    timeout 60 tail --pid "$server" -f /dev/null || kill -KILL "$server"
    wait "$server" || { cat "$dir/log" >&2 && return 1; }
    rm -r "$dir"
}

# type_check CARGO_OPTION...
type_check() {
    # The build script of ring needs a C compiler for the target, and only linking needs its output.
    local library
    library=$(cargo metadata --format-version 1 --all-features | grep -o -m1 '"links":"ring_core[^"]*')
    cargo clippy --config "target.$target.${library##*\"}.rustc-link-lib=[]" "$@" -- -D warnings
}

use_target "$target"
case $target in
*-windows-*)
    # Wine has one server process for all system calls, so concurrent tests starve each other.
    export RUST_TEST_THREADS=1
    [ ${#filters[@]} -gt 0 ] || filters=("${emulated[@]}" storage::scanner:: serve::)
    run_tests --lib --bins --test integration --test commands
    quickstart
    interrupt
    exchange
    ;;
x86_64-*-linux-* | i686-*-linux-*)
    cargo build "${packages[@]}" --example returning_worker
    BUILT_EXAMPLES=$(realpath "$output/$target/debug/examples")
    export BUILT_EXAMPLES
    if [ ${#filters[@]} -eq 0 ]; then
        # The slow simulations need an optimized build. The exchange checks that a simulation takes
        # the same course on this target.
        filtered_tests "${packages[@]}" --lib -- "${simulations[@]}"
        filtered_tests "${packages[@]}" --lib -- --include-ignored "${simulations[@]/#/--skip=}"
        run_tests --test integration
    else
        run_tests --lib --test integration
    fi
    exchange
    ;;
*-linux-*)
    [ ${#filters[@]} -gt 0 ] || filters=("${emulated[@]}")
    run_tests --lib --test integration
    exchange
    ;;
wasm32-*)
    cargo rustc --package quorate --target "$target" --lib --no-default-features -- -D warnings
    ;;
*-apple-*)
    command -v "${PROTOC:-protoc}" >/dev/null || missing "protoc" "apt-get install protobuf-compiler"
    # A benchmark uses raft-rs directly, with the codec that this target lacks.
    type_check --target "$target" --workspace --all-features --lib --bins --tests --examples
    ;;
*)
    type_check --target "$target" --package quorate --package quorate-cli --all-features
    ;;
esac
