# The crates build as their manifests and the manual say, outside this checkout too.

# Checks that src/base/proto.rs matches the schema. The generator writes into a copy of the tree.
generated() {
    local copy=$output/generated
    copy_tree "$copy"
    rm "$copy/src/base/proto.rs"
    (cd "$copy" && cargo run --quiet --manifest-path tools/protogen/Cargo.toml --target-dir ../protogen)
    rustfmt --edition 2024 "$copy/src/base/proto.rs"
    if ! diff -u src/base/proto.rs "$copy/src/base/proto.rs"; then
        echo "src/base/proto.rs differs from proto/quorate.proto: run tools/protogen and commit" >&2
        return 1
    fi
}

# Checks that the library has no warnings with no features, and with each useful set of them.
features() {
    local alone=(--package quorate --no-default-features) set
    for set in "" wal driver tcp zookeeper sim serde cron driver,metrics tcp,metrics tracing \
        tcp,metrics,tracing tls tls-no-provider tls-no-provider,zookeeper; do
        echo "features: ${set:-none}"
        cargo rustc --lib --profile check "${alone[@]}" --features "$set" -- -D warnings
    done
    cargo check "${alone[@]}" --features wal --example embed
    cargo clippy "${alone[@]}" --lib -- -D warnings
    cargo clippy --package quorate --lib -- -D warnings
    cargo check --all-targets
    if cargo tree --package quorate --edges normal --prefix none | grep -E '^(croner|jiff) '; then
        echo "the default features must not depend on the libraries of the feature cron" >&2
        return 1
    fi
    local without=("${alone[@]}" --features tls-no-provider) tree
    tree=$(cargo tree "${without[@]}" --edges normal --prefix none)
    grep '^rustls ' <<<"$tree"
    if grep -E '^(ring|aws-lc-rs) ' <<<"$tree"; then
        echo "tls-no-provider must not depend on a crypto provider" >&2
        return 1
    fi
    filtered_tests "${without[@]}" --doc -- NoProvider
}

# Lints the crate in `anchors`, which is not in the workspace.
anchors_lints() {
    local crate=(--manifest-path anchors/Cargo.toml) set
    export CARGO_TARGET_DIR=$output/anchors
    cargo fmt "${crate[@]}" --check
    # `--all-targets` leaves out a test with `test = false`.
    cargo clippy "${crate[@]}" --all-features --lib --examples --test '*' -- -D warnings
    for set in "" axum prometheus kubernetes object-store postgres; do
        cargo clippy "${crate[@]}" --features "$set" --all-targets -- -D warnings
    done
    # Without the development dependencies, as a user builds it.
    RUSTDOCFLAGS="-D warnings" cargo doc "${crate[@]}" --no-deps --document-private-items \
        --features kubernetes,object-store,postgres,prometheus,k8s-openapi/earliest
}

# Builds the documentation as docs.rs does, which enables a nightly feature.
docs_rs() {
    rustup run nightly rustc --version || missing "Rust nightly" "rustup toolchain install nightly"
    RUSTDOCFLAGS="--cfg docsrs -D warnings" cargo +nightly doc --package quorate --no-deps \
        --all-features --target-dir "$output/docs-rs"
}

# Lints the comparison with embedded stores, which is not in the workspace. The programs of the
# peers take long to build, so they are only formatted.
peer_benchmark() {
    local manifest program
    for manifest in benches/peers/*/Cargo.toml; do
        cargo fmt --manifest-path "$manifest" --check
    done
    for program in floor quorate; do
        cargo clippy --manifest-path "benches/peers/$program/Cargo.toml" --target-dir "$output/peers" \
            --config "patch.crates-io.quorate.path='$PWD'" -- -D warnings
    done
}

# Checks the part of the library that only fuzz targets call. The targets themselves need nightly.
fuzzed_code() {
    RUSTFLAGS="--cfg fuzzing -D warnings" \
        cargo check --package quorate --features zookeeper,tls --target-dir "$output/fuzzing"
}

# Checks that the command line's package has its unit, and verifies all units.
systemd_unit() {
    command -v systemd-analyze >/dev/null || missing "systemd-analyze" "apt-get install systemd"
    cargo package --allow-dirty --list --package quorate-cli | grep -x systemd/quorate.service
    python3 -B tests/deploy/test_units.py --verbose
}

# The raft-rs codec that Apple Silicon and `--cfg quorate_prost` select (docs/building.md).
other_codec() {
    require_protoc
    export RUSTFLAGS="--cfg quorate_prost" CARGO_TARGET_DIR=$output/prost
    cargo clippy --package quorate --all-features -- -D warnings
    filtered_tests --package quorate --all-features --lib -- consensus::
}

# Checks the published crates and the quickstart with the minimum Rust version, with both codecs.
# Uses rustup, or the cargo that OLDEST_CARGO names (conda-forge has it in `rust`).
oldest_rust() {
    require_protoc
    local version
    version=$(rust_version_of Cargo.toml)
    if [ -n "${OLDEST_CARGO:-}" ]; then
        PATH=$(dirname "$OLDEST_CARGO"):$PATH
    else
        export RUSTUP_TOOLCHAIN=$version
    fi
    require_rust "$version"
    cargo check --package quorate --package quorate-cli --package quickstart --all-features \
        --target-dir "$output/oldest"
    RUSTFLAGS="--cfg quorate_prost" cargo check --package quorate --target-dir "$output/oldest-prost"
}

# Checks the tests with the Rust version that the README states for them.
oldest_rust_for_tests() {
    RUSTUP_TOOLCHAIN=$(rust_version_of examples/embedding/Cargo.toml)
    export RUSTUP_TOOLCHAIN
    require_rust "$RUSTUP_TOOLCHAIN"
    cargo check "${everything[@]}" --all-targets --target-dir "$output/oldest-tests"
}

# Checks each published crate with the lowest versions that its manifest accepts for its direct
# dependencies. Each is resolved alone and without development dependencies, as it is for a user.
minimal_versions() {
    local copy=$output/minimal/source manifests=({.,cli,anchors}/Cargo.toml) manifest
    # The application selects the version of Kubernetes.
    export K8S_OPENAPI_ENABLED_VERSION=1.34
    copy_tree "$copy"
    rm "$copy"/{.,anchors}/Cargo.lock
    for manifest in "${manifests[@]}"; do
        awk '/^\[/ { skip = /dev-dependencies\]|^\[(workspace|lints|profile)/ } !skip
            END { print "[workspace]\nexclude = [\"cli\", \"anchors\"]\n[lints.rust]\nunexpected_cfgs = \"allow\"" }' \
            "$manifest" >"$copy/$manifest"
    done
    for manifest in "${manifests[@]}"; do
        # Only the resolver's option is unstable.
        RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions \
            --manifest-path "$copy/$manifest"
        cargo check --locked --all-features --manifest-path "$copy/$manifest" \
            --target-dir "$output/minimal/target"
    done
}

workflows() {
    command -v actionlint >/dev/null || missing "actionlint" "https://github.com/rhysd/actionlint"
    actionlint
    # A job that the matrix omits would never run.
    local jobs=(.ci/jobs/*.sh) job
    for job in "${jobs[@]##*/}"; do
        grep -E "^ +job: \[.*\b${job%.sh}\b" .github/workflows/nightly.yml
    done
    # No workflow runs this job, so a mistake in its inputs would show only at a release.
    .ci/full --list before-release >/dev/null
}

supply_chain() {
    command -v cargo-deny >/dev/null || missing "cargo-deny" "cargo install --locked cargo-deny"
    cargo deny --workspace --all-features check bans licenses sources
    local anchors=(--manifest-path anchors/Cargo.toml --all-features check --config deny.toml)
    cargo deny "${anchors[@]}" bans licenses sources
    # Without the database the advisories cannot be checked, which must not count as a pass.
    cargo deny fetch db ||
        missing "the advisory database" "cargo deny fetch db, where github.com can be reached"
    cargo deny --workspace --all-features check advisories
}

require_protoc() {
    command -v "${PROTOC:-protoc}" >/dev/null ||
        missing "protoc" "apt-get install protobuf-compiler, or name one in PROTOC"
}

# require_rust VERSION: fails unless `rustc` is that version.
require_rust() {
    rustc --version | grep "^rustc $1\." ||
        missing "Rust $1" "rustup toolchain install $1 --profile minimal"
}

workflow_files() {
    files .github .ci
}

# The advisories change without a commit.
code_and_date() {
    code "$@"
    date --utc +%F
}

job packaging
step generated --reads library generated
step features --reads code_and_manual features
step anchors-lints --reads code_and_manual anchors_lints
step docs-rs --reads code_and_manual docs_rs
step peer-benchmark --reads code peer_benchmark
step fuzzed-code --reads library fuzzed_code
# Uncommitted changes are allowed, because the checks also run before a commit.
step package --reads all_files cargo package --package quorate --allow-dirty
step package-links --reads all_files .ci/package_links.py
step plain-tests --reads all_files cargo test
step size --reads code_and_manual .ci/size.sh
step packaged-cli --reads all_files .ci/packaged-cli.sh
step systemd-unit --reads all_files systemd_unit
step other-codec --reads library other_codec
step oldest-rust --reads library oldest_rust
step oldest-rust-tests --reads code_and_manual oldest_rust_for_tests
step minimal-versions --reads library minimal_versions
step workflow --reads workflow_files workflows
step supply-chain --reads code_and_date supply_chain
