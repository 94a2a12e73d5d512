# Programs, data and members of earlier releases work with this tree.

# Checks that the public APIs of the releases are intact, although the version number would permit a
# break. The step `programs-0.1` stands in for that release.
semver() {
    command -v cargo-semver-checks >/dev/null ||
        missing "cargo-semver-checks" "cargo install --locked cargo-semver-checks"
    local release
    for release in "${releases[@]:1}"; do
        (
            . .ci/release.sh "$release"
            cargo semver-checks --package quorate --all-features --release-type minor \
                --baseline-rev "$commit"
            if since 0.6; then
                anchors_semver
            fi
        )
    done
}

# Compares the crate in `anchors` with that of the release that .ci/release.sh has selected.
anchors_semver() {
    local baseline=$target/release-$release/api
    rm -rf "$baseline"
    mkdir -p "$baseline"
    git archive "$commit" | tar -x -C "$baseline"
    # An application selects the version of Kubernetes with a feature of k8s-openapi. The tool
    # cannot enable a feature of a dependency.
    K8S_OPENAPI_ENABLED_VERSION=1.34 cargo semver-checks --manifest-path anchors/Cargo.toml \
        --all-features --release-type minor --baseline-root "$baseline/anchors"
}

releases=(0.1 0.2 0.3 0.4 0.5 0.6 0.7 0.8)

job compatibility
for release in "${releases[@]}"; do
    step "programs-$release" --reads code .ci/programs.sh "$release"
    step "upgrade-$release" --reads code .ci/upgrade.sh "$release"
done
step semver --reads code_and_manual semver

# These steps need an idle machine. Some released tests depend on its speed, and cannot be repaired.
job before-release --on-request
# The bounds on real time that tests must not assert.
step benchmarks --reads code cargo test "${everything[@]}" --profile checked --bench remote -- \
    --quick --only stalled_reader,restarts
# These compare with etcd and ZooKeeper, so they need the optimizations of a release.
for benchmark in scan recipes locks; do
    step "benchmark-$benchmark" --reads code cargo bench --bench "$benchmark"
done
for release in "${releases[@]}"; do
    step "programs-$release-real-time" --reads code .ci/programs.sh "$release" --real-time
done
