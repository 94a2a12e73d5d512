#!/usr/bin/env bash
# .ci/programs.sh 0.1|0.2|0.3
#
# Compiles the examples, integration tests, benchmarks and packages of that release against this
# tree, and runs the tests and examples. The benchmarks are only compiled.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/release.sh

# The workspace has the library of this tree at its root, as symbolic links, and the packages of the
# release as its members. Cargo identifies a package by its path within the workspace, so it reuses
# the optimized library of .ci/full. The programs themselves are not optimized.
workspace=$target/release-$release/workspace
rm -rf "$workspace"
mkdir -p "$workspace/.cargo"
ln -s "$tree"/{README.md,benches,docs,examples,src,testkit,tests} "$workspace"
cp Cargo.lock "$workspace"
cp .ci/optimized.toml "$workspace/.cargo/config.toml"
members=$(toml_list programs "${packages[@]/#/programs/}")
awk -v members="$members" '
    /^\[/ { skip = /^\[workspace\]/; if (skip) print "[workspace]\nmembers = " members }
    !skip' Cargo.toml >"$workspace/Cargo.toml"
export_release "$workspace/programs"
cd "$workspace/programs"

# The root package of the release loses its library and depends on the new one instead. Its other
# sources stay, because some tests include or read them.
rm src/lib.rs
features=$(toml_list metrics serde sim tls tracing zookeeper)
sed -i -e 's/^name = "quorate"$/name = "programs"/' \
    -e "/^\[dependencies\]$/a quorate = { path = \"..\", features = $features }" Cargo.toml
for package in "${packages[@]}"; do
    sed -i -e '/^quorate = /s|path = "|path = "../|' -e '/^quorate = /s|version = "[^"]*", ||' \
        "$package/Cargo.toml"
done
# It checks the style of that release's own files.
rm -r tests/tidy

# The helper that builds examples for the tests must select the same packages as this script.
select_packages='s/"--workspace",/& "--exclude", "quorate", "--exclude", "testkit",/'
if [ "$release" = 0.3 ]; then
    sed -i "$select_packages" testkit/src/example.rs
    # The test takes its own package's version for that of the library.
    minor=$(sed -n 's/^version = "0\.\([0-9]*\)\..*/\1/p' "$tree/Cargo.toml")
    sed -i "s/env!(\"CARGO_PKG_VERSION_MINOR\")/$minor/" tests/integration/storage/releases.rs
    # A workspace has one root, and one package of each name.
    sed -i '/^\[workspace\./,/^$/d' Cargo.toml
    sed -i -e 's/^name = "testkit"$/name = "released-testkit"/' -e '/^\[lib\]$/a name = "testkit"' \
        testkit/Cargo.toml
    sed -i 's/^testkit = { /&package = "released-testkit", /' Cargo.toml "${packages[@]/%//Cargo.toml}"
else
    sed -e "$select_packages" -e 's/^pub fn/pub(crate) fn/' "$tree/testkit/src/example.rs" \
        >tests/processes/example.rs
    # A repeated boot nonce made a node acknowledge writes that never happened, and is now refused.
    sed -i 's/let mut entry = restored(1);/& entry.boot.nonce += 1;/' tests/known_bugs.rs
    # The test must set its watch before it closes the session, or the znode may be gone already.
    sed -i '53{h;d};54G' tests/zookeeper/sessions.rs
fi

skipped=()
if [ "$release" = 0.1 ]; then
    # These use `quorate::fuzz` and `Replica`, which are hidden.
    rm -r tests/allocation.rs benches/namespace
    sed -i '/^\[\[bench\]\]$/{N;/"namespace"/{N;N;d}}' Cargo.toml
    # The number of steps in which a snapshot is written was never a guarantee.
    sed -i '/staged_behind > 20/d' tests/power_cut.rs
    # A container has no owner, as in ZooKeeper.
    sed -i '/as ZooKeeper marks containers/d' tests/zookeeper/tree.rs
    # A single server now listens for an existing cluster before its first start.
    sed -i '/^const READY_MAX/s/from_secs(2)/from_secs(8)/' tests/zookeeper_server.rs
    # The first checks that release's own files. The example of the second can crash in glibc,
    # when threads exit while they are being detached.
    skipped=(--skip the_index_names_tests_that_exist --skip kills::)
elif [ "$release" = 0.2 ]; then
    # The command is killed within the TTL of 4 s, and `lock` then waits 1 s to close its session.
    # The original bound holds only if the session was requested before the server had a leader.
    sed -i '/lost.elapsed() </s/from_secs(4)/from_secs(5)/' cli/tests/commands.rs
fi

build=(--workspace --exclude quorate --exclude testkit --all-features)
cargo build "${build[@]}" --all-targets
cargo test "${build[@]}" --no-fail-fast -- "${skipped[@]}"
# The swarm fails if over 5 % of its runs need an operator. About 3 % do, so it needs a large sample.
for example in quickstart embed config_watch simulated_app "swarm --seeds 200" \
    "storage_faults --stride 500"; do
    echo "example $example"
    # shellcheck disable=SC2086 # the words are the program and its arguments
    "$target/debug/examples/"$example
done
