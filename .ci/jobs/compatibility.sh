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
        )
    done
}

releases=(0.1 0.2 0.3 0.4 0.5)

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
for release in "${releases[@]}"; do
    step "programs-$release-real-time" --reads code .ci/programs.sh "$release" --real-time
done
