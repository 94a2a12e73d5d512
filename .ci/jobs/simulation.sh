# The long runs in virtual time: optimized, at full length, and with the library's assertions.

# The unit tests that .ci/run leaves out as slow.
scenarios() {
    QUORATE_TEST_LENGTH=full cargo test "${everything[@]}" --profile checked --lib -- --ignored
}

# The other unit tests, and the integration tests. The step `processes` has those of whole programs.
long_tests() {
    local options=("${everything[@]}" --profile checked --no-fail-fast)
    export QUORATE_TEST_LENGTH=full
    cargo test "${options[@]}" --lib
    cargo test "${options[@]}" --test={allocation,outage,integration} -- --include-ignored
    # .ci/run has the other tests of these targets.
    cargo test "${options[@]}" --bins --test={commands,metrics,tracing} -- --ignored
}

swarm() {
    build_checked --example swarm --example simulated_app
    "$output/checked/examples/simulated_app"
    local program=$output/checked/examples/swarm mix
    # The seeds take the three kinds of machine in turn.
    "$program" --seeds 240
    # This seed has found a registration with two znodes.
    "$program" --from 27002026 --seeds 1 --keep-going 1
    # In this seed, a paused candidate wins its term after a later leader has committed entries.
    "$program" --from 4272143994295 --seeds 1 --keep-going 1
    # In this seed, a vote moves back to its founder when a stale name leaves the last DNS cache.
    "$program" --instances 41000063
    # In this seed, the leader's corrupt state is replaced just before the final check of expiries.
    "$program" --from 3185640880198 --seeds 1 --keep-going 1
    # In this seed, bit rot hits an emptied store before its member has taken a new id.
    "$program" --from 56000791 --seeds 1 --keep-going 1
    "$program" --offender --seeds 90
    "$program" --obstacles --seeds 30
    "$program" --anchored --seeds 400
    "$program" --recovery --seeds 274
    "$program" --tie-breaks --seeds 624
    "$program" --outages --seeds 445
    "$program" --stops --seeds 376
    for mix in 1 2; do
        "$program" --seeds 100 --dense "$mix" --nodes 3 --outside 1
    done
}

anchor_swarm() {
    build_checked --example swarm
    "$output/checked/examples/swarm" --anchor-swarm --seeds 2000
}

# Plays other seeds at each commit, because fixed ones find nothing new in code that has passed them.
new_seeds() {
    build_checked --example swarm
    local first=$((16#$(git rev-parse HEAD | cut -c 1-8) * 1000))
    echo "new seeds of this commit: --from $first --seeds 300"
    "$output/checked/examples/swarm" --from "$first" --seeds 300
}

# The inputs of `new_seeds`.
library_and_commit() {
    library "$@"
    git rev-parse HEAD
}

storage_faults() {
    build_checked --example storage_faults
    "$output/checked/examples/storage_faults" --stride 4
}

# Checks that the simulator detects every mutant.
mutants() {
    RUSTFLAGS="--cfg quorate_mutants" CARGO_TARGET_DIR=$output/mutants \
        cargo run --profile checked --package quorate --all-features --example swarm -- --mutants
}

# Checks the model of the anchor's protocols, and its mutants (tools/model/README.md).
model() {
    command -v rumur >/dev/null || missing "rumur" "apt-get install rumur"
    command -v cc >/dev/null || missing "a C compiler" "apt-get install gcc"
    python3 -B tools/model/check.py
}

# The inputs of `model`, which reads none of the library.
model_and_rumur() {
    files tools/model ':!*.md' ".ci/jobs/$1.sh"
    # The step itself reports a missing tool.
    rumur --version 2>/dev/null || true
}

# Fuzzes each target briefly, starting from its committed corpus.
fuzz_smoke() {
    command -v cargo-fuzz >/dev/null || missing "cargo-fuzz" "cargo install --locked cargo-fuzz"
    rustup run nightly rustc --version || missing "Rust nightly" "rustup toolchain install nightly"
    local listed expected target found
    listed=$(cargo +nightly fuzz list | sort)
    # The rows of `TARGETS`, without those that only tests compile.
    expected=$(sed -nE '/#\[cfg\(all\(test,/{n;d}; s/^ +target\("(\w+)".*/\1/p' fuzz/harness/mod.rs | sort)
    if [ -z "$listed" ] || [ "$listed" != "$expected" ]; then
        echo "fuzz/Cargo.toml has the targets: ${listed//$'\n'/ }" >&2
        echo "fuzz/harness/mod.rs has the targets: ${expected//$'\n'/ }" >&2
        return 1
    fi
    for target in $listed; do
        found=$(mktemp -d)
        cargo +nightly fuzz run --codegen-units 16 "$target" "$found" "fuzz/corpus/$target" -- \
            -max_total_time="${FUZZ_SECONDS:-20}"
        rm -r "$found"
    done
}

# Reports how many of a sample of generated bugs the tests detect (tools/mutate/README.md). Many of
# them are harmless, so a survivor does not fail the step.
mutation_sample() {
    python3 -c "import tree_sitter, tree_sitter_rust" 2>/dev/null ||
        missing "tree-sitter for Python" "pip install tree-sitter tree-sitter-rust"
    local mutate=(python3 -B tools/mutate/mutate.py --work "$output/mutate")
    local test_doubles='storage/(wal/memory|store/(memory|conformance))|driver/memory_network|member/test_cluster'
    "${mutate[@]}" build
    "${mutate[@]}" run --sample "${MUTATION_SAMPLE:-1000}" --seed "${MUTATION_SEED:-1}" \
        --cpu-max 6 --path "^(?!src/($test_doubles))"
}

library_and_nightly() {
    library "$@"
    # The step itself reports a missing toolchain.
    rustup run nightly rustc --version 2>/dev/null || true
}

job simulation
step scenarios --reads library scenarios
step long-tests --reads code long_tests
step swarm --reads library swarm
step anchor-swarm --reads library anchor_swarm
step new-seeds --reads library_and_commit new_seeds
step storage-faults --reads code storage_faults
step mutants --reads library mutants
step model --reads model_and_rumur model
step fuzz --reads library_and_nightly fuzz_smoke

# It tests `HEAD`, and can take over an hour on two cores: raise STEP_SECONDS_MAX.
job mutation --on-request
step mutation-sample mutation_sample
