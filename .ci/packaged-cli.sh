#!/usr/bin/env bash
# .ci/packaged-cli.sh
#
# Installs the command line from its package, outside the checkout, and serves three members with it.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh

CARGO_TARGET_DIR=$(realpath -m "$output")
export CARGO_TARGET_DIR
work=$(mktemp -d)
servers=()
trap '[ ${#servers[@]} = 0 ] || kill "${servers[@]}"; wait; rm -rf "$work"' EXIT

# The library of this version may not be published yet, so its package stands in for the registry's.
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
cargo package --allow-dirty --no-verify --exclude-lockfile --package quorate --package quorate-cli
for package in quorate quorate-cli; do
    tar -xzf "$CARGO_TARGET_DIR/package/$package-$version.crate" -C "$work"
done
cp Cargo.lock "$work/quorate-cli-$version"
cd "$work"
cargo install --debug --path "quorate-cli-$version" --root . --config profile.dev.debug=false \
    --config "patch.crates-io.quorate.path='$work/quorate-$version'"

port=${PACKAGED_PORT:-25400}
peers=1=127.0.0.1:$((port + 1)),2=127.0.0.1:$((port + 2)),3=127.0.0.1:$((port + 3))
for id in 1 2 3; do
    bin/quorate serve --id $id --data "data-$id" --client 127.0.0.1:0 \
        --peer "127.0.0.1:$((port + id))" --peers "$peers" &
    servers+=($!)
done
eventually bin/quorate init --data data-1
eventually bin/quorate --connect "127.0.0.1:$((port + 1))" set /packaged yes
[ "$(bin/quorate --connect "127.0.0.1:$((port + 3))" get /packaged)" = yes ]
bin/quorate --connect "127.0.0.1:$((port + 2))" status | grep "3, of which 3 vote"
