#!/usr/bin/env bash
# Builds programs outside the checkout with crates that change the crypto providers of rustls, and
# runs them against real servers. Needs root, PostgreSQL, SeaweedFS, and the programs that
# tests/deploy/control_plane.py names. .ci/consumer.sh has the build with only `ring`.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh

tree=$PWD
# The step `consumer` builds many of the same dependencies there, with this profile.
CARGO_TARGET_DIR=$(realpath -m "$output/anchors")
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# build PROVIDERS: builds the package in the current directory. Fails unless rustls has exactly these
# providers, because a crate that changes its defaults could leave nothing to test.
build() {
    local providers
    providers=$(cargo tree --invert rustls --depth 0 --format '{f}' | tr , '\n' |
        grep -xE 'aws_lc_rs|ring' | xargs)
    if [ "$providers" != "$1" ]; then
        echo "rustls has the providers \"$providers\", but this check needs \"$1\"" >&2
        return 1
    fi
    cargo build
}

# run SCRIPT PROGRAM
run() {
    unshare --net python3 -B "$tree/tests/deploy/$1" "$CARGO_TARGET_DIR/debug/$2"
}

# The service of the guide, and an HTTP client with its default features.
cd "$work"
awk '/^```sh/ { inside = 1; next } inside && /^```/ { exit } inside' "$tree/docs/service.md" |
    sed "s|\.\./quorate|'$tree'|" | bash -e
cd orders
cp "$tree"/anchors/examples/orders/{main,app}.rs src
cargo add reqwest
build "aws_lc_rs ring"
run consumer.py orders

cargo add kube@5 --no-default-features --features client,rustls-tls
build aws_lc_rs
run consumer.py orders

# All anchors and the members' TLS, in a program that installs a provider early, too late or never.
cd "$work"
cargo new providers
cd providers
cargo add --path "$tree" --features tls
cargo add --path "$tree/anchors" --features kubernetes,object-store,postgres
cargo add anyhow kube@5 rustls@0.23 tokio-postgres tokio-postgres-rustls@0.13
cargo add k8s-openapi@0.29 --features earliest
cargo add object_store@0.14 --features aws
cargo add tokio --features macros,rt-multi-thread
cp "$tree/tests/deploy/providers.rs.in" src/main.rs
build "aws_lc_rs ring"
run providers.py providers
