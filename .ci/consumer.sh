#!/usr/bin/env bash
# .ci/consumer.sh [--resolve-only]
#
# Follows the commands of the README and of docs/service.md outside the checkout, with the packaged
# crates and with a Git URL. Runs the README's program, and the service that the guide prints, alone
# and with a Lease. That needs root, and the programs that tests/deploy/control_plane.py names.
#
# With `--resolve-only`, creates the projects and resolves their dependencies, but builds nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh

mode=${1:-}
if [ -n "$mode" ] && [ "$mode" != --resolve-only ]; then
    echo "unknown option \"$mode\": the only option is --resolve-only" >&2
    exit 2
fi

tree=$PWD
# The step `anchors` builds many of the same dependencies there, with this profile.
CARGO_TARGET_DIR=$(realpath -m "$output/anchors")
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# unpack PACKAGE DIRECTORY: packages the crate in the current directory, and unpacks it.
unpack() {
    local version
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    cargo package --package "$1" --allow-dirty --no-verify --exclude-lockfile
    mkdir -p "$2"
    # All files of a package have one old date, so without -m Cargo could reuse an outdated build.
    tar -xmzf "$CARGO_TARGET_DIR/package/$1-$version.crate" -C "$2" --strip-components 1
}

# The packages take the places that the crates have in a checkout, so the commands need no change.
unpack quorate "$work/packaged/quorate"
(cd anchors && unpack quorate-anchors "$work/packaged/quorate/anchors")
# The library of this version may not be published yet, so its package stands in for the registry's.
mkdir "$work/packaged/.cargo"
echo 'patch.crates-io.quorate.path = "quorate"' >"$work/packaged/.cargo/config.toml"

# A repository of its own, so that it has the uncommitted changes.
repository=$work/git/quorate
copy_tree "$repository"
git -C "$repository" init --quiet
git -C "$repository" add --all --force
git -C "$repository" -c user.name=ci -c user.email=ci@example.com -c commit.gpgsign=false \
    commit --quiet --message "The working tree"

# quoted PAGE FILE: prints the blocks of the page that are quoted from that file of the example.
quoted() {
    awk -v marker="<!-- from anchors/examples/orders/$2 -->" '
        $0 == marker { getline; inside = 1; next }
        /^```/ { inside = 0 }
        inside' "$1"
}

# check DIRECTORY SED_SCRIPT: runs each page's first `sh` block there, as the script changes it.
check() {
    local page
    cd "$1"
    for page in README.md docs/service.md; do
        awk '/^```sh/ { inside = 1; next } inside && /^```/ { exit } inside' "quorate/$page" |
            sed "$2" | bash -e
    done
    readme_program quorate/README.md >hello/src/main.rs
    quoted quorate/docs/service.md main.rs >orders/src/main.rs
    quoted quorate/docs/service.md app.rs >orders/src/app.rs
    # In one workspace, both programs use one build of the library.
    printf '[workspace]\nresolver = "3"\nmembers = ["hello", "orders"]\nexclude = ["quorate"]\n' \
        >Cargo.toml
    # This fails if `quorate-anchors` brings in a second copy of the library.
    cargo tree --workspace --invert quorate
    [ "$mode" != --resolve-only ] || return 0

    cargo build --workspace
    cargo test --workspace
    "$CARGO_TARGET_DIR/debug/hello" | grep "is now.*broker-2"
    unshare --net python3 -B "$tree/tests/deploy/consumer.py" "$CARGO_TARGET_DIR/debug/orders"
}

# Builds the manual's anchor in an object store from the packages, and runs it against SeaweedFS. It
# is outside the workspace of `check`, where kube would bring in a second crypto provider.
check_object_store() {
    local section
    section=$(sed -n '/^### With an object store/,/^##/p' "$work/packaged/quorate/docs/anchors.md")
    cd "$work/packaged"
    cargo new bucket
    cd bucket
    cargo add --path ../quorate
    cargo add tokio --features macros,rt-multi-thread
    grep '^cargo add' <<<"$section" | bash -e
    readme_program <(echo "$section") >src/main.rs
    cat "$tree/tests/deploy/bucket_consumer.rs.in" >>src/main.rs
    [ "$mode" != --resolve-only ] || return 0

    cargo build
    unshare --net python3 -B "$tree/tests/deploy/bucket_consumer.py" "$CARGO_TARGET_DIR/debug/bucket"
}

# The example that the manual names must run without the repository.
if [ "$mode" != --resolve-only ]; then
    (cd "$work/packaged/quorate" && cargo run --example own_transport)
fi
check_object_store
check "$work/packaged" ""
check "$work/git" "s|--path ../quorate/anchors|quorate-anchors --git file://$repository|
    s|--path ../quorate|quorate --git file://$repository|"
