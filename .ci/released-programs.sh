#!/usr/bin/env bash
# .ci/programs.sh 0.1|0.2|0.3|0.4|0.5|0.6|0.7|0.8 [--real-time]
#
# Compiles the examples, integration tests, benchmarks and packages of that release against this
# tree, and runs its deterministic tests and its examples. The benchmarks are only compiled. From
# 0.6 on, the example and the tests of its `quorate-anchors` use that crate of this tree.
#
# With --real-time, runs all other tests instead. They can fail on a busy machine and cannot be
# repaired, so they run only before a release.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/release.sh

mode=${2:-}
if [ $# -gt 2 ] || { [ -n "$mode" ] && [ "$mode" != --real-time ]; }; then
    echo "usage: $0 RELEASE [--real-time]" >&2
    exit 2
fi

main() {
    create_workspace
    adapt_manifests
    if since 0.6; then
        adapt_anchors
    fi
    patch_programs
    # Cargo compares modification times, so the programs are compiled again only if their patches
    # or the library may have changed.
    find . -type f -exec touch -r "$tree/.ci/programs.sh" {} +
    cargo build "${build[@]}" --all-targets

    select_deterministic_tests
    if [ "$mode" = --real-time ]; then
        run_other_tests
        if since 0.7; then
            cargo test "${anchors[@]}" --example orders || failed+=("tests of the example orders")
        fi
        if since 0.8; then
            cargo test "${anchors[@]}" --no-fail-fast --test lifecycle --test routes ||
                failed+=("quorate-anchors in real time")
        fi
    else
        run_deterministic_tests
        run_examples
        if since 0.6; then
            test_anchors || failed+=(quorate-anchors)
        fi
    fi
    if [ ${#failed[@]} -gt 0 ]; then
        printf 'failed: %s\n' "${failed[@]}" >&2
        exit 1
    fi
}

# Creates a workspace with the library of this tree at its root, as symbolic links, and enters the
# export of the release in it.
#
# Cargo identifies a package by its path within the workspace. It therefore reuses the library that
# this tree's tests and examples have in the profile `checked`, and the packages of each release
# need paths of their own.
create_workspace() {
    local workspace=$target/release-$release/workspace
    local programs=programs-$release
    local members
    members=$(toml_list "$programs" "$programs/shared-features" "${packages[@]/#/$programs/}")
    rm -rf "$workspace"
    mkdir -p "$workspace"
    ln -s "$tree"/{README.md,docs,examples,src,testkit,tools} "$workspace"
    cp Cargo.lock "$workspace"
    awk -v members="$members" '
        /^\[/ { skip = /^\[workspace\]/; if (skip) print "[workspace]\nmembers = " members }
        !skip' Cargo.toml >"$workspace/Cargo.toml"
    export_release "$workspace/$programs"
    cd "$workspace/$programs"
}

# The root package of the release loses its library and depends on the new one instead. Its other
# sources stay, because some tests include or read them.
adapt_manifests() {
    local features package
    features=$(toml_list cron metrics serde sim tls tracing zookeeper)
    rm src/lib.rs
    edit 's/^name = "quorate"$/name = "programs"/' Cargo.toml
    edit "/^\[dependencies\]$/a quorate = { path = \"..\", features = $features }" Cargo.toml
    for package in "${packages[@]}"; do
        # From 0.5 on, the fixtures that use the library are in the package `tests`.
        if since 0.5 && [ "$package" = testkit ]; then
            continue
        fi
        edit '/^quorate = /{s|path = "|path = "../|;s|version = "[^"]*", ||}' "$package/Cargo.toml"
    done

    case $release in 0.1 | 0.2) return ;; esac
    # A workspace has one root, and one package of each name.
    edit '/^\[workspace\./,/^$/d' Cargo.toml
    edit 's/^name = "testkit"$/name = "released-testkit"/' testkit/Cargo.toml
    edit '/^\[lib\]$/a name = "testkit"' testkit/Cargo.toml
    for package in . "${packages[@]}"; do
        [ "$package" != testkit ] || continue
        edit 's/^testkit = { /&package = "released-testkit", /' "$package/Cargo.toml"
    done

    case $release in 0.3 | 0.4) return ;; esac
    # The profile would optimize all tests and benchmarks of a package with this name.
    edit 's/^name = "quorate-tests"$/name = "released-tests"/' tests/Cargo.toml
    edit 's/^quorate-tests = /released-tests = /' cli/Cargo.toml
}

# The package in `anchors` loses its library too. It remains a workspace of its own.
adapt_anchors() {
    local manifest=anchors/Cargo.toml features
    features=$(toml_list kubernetes postgres)
    if since 0.8; then
        features=$(toml_list axum kubernetes object-store postgres prometheus)
    fi
    local library="quorate-anchors = { path = \"$tree/anchors\", features = $features }"
    rm -r anchors/src
    cp "$tree/anchors/Cargo.lock" anchors
    edit 's/^name = "quorate-anchors"$/name = "anchors-programs"/' "$manifest"
    edit "/^\[dependencies\]$/a $library" "$manifest"
    edit "/^quorate = /{s|path = \"..\"|path = \"$tree\"|;s|version = \"[^\"]*\", ||}" "$manifest"
    edit 's/^testkit = { /&package = "released-testkit", /' "$manifest"
}

# Each edit of a released program gives one of these reasons:
#
# - Harness: it concerns how the test is built or run, a hidden item, or a race in the test.
# - Correction: the test asserts a wrong result.
# - Contradiction: the tests of other releases assert the opposite, so no tree can pass both.
#
# A change that needs any other edit breaks programs, and must not be made.
patch_programs() {
    # Harness: it checks the style of that release's own files.
    rm -r tests/tidy
    case $release in
        0.1 | 0.2)
            use_built_examples 'pub(crate)' tests/processes/example.rs
            # Correction: a repeated boot nonce made a node acknowledge writes that never happened,
            # and is now refused.
            edit 's/let mut entry = restored(1);/& entry.boot.nonce += 1;/' tests/known_bugs.rs
            # Harness: the test must set its watch before it closes the session, or the znode may be
            # gone.
            edit '53{h;d};54G' tests/zookeeper/sessions.rs
            ;;
        0.3 | 0.4)
            use_built_examples pub testkit/src/example.rs
            # Contradiction: these releases cancel the job of a lock when a shutdown begins. All
            # later ones give it notice, during which its term lasts and writes succeed.
            edit '/member.put("\/late", "")/d' tests/integration/service/in_process.rs
            edit '/let closed = service.close();/{n;s/!term.is_held()/term.is_stopping()/}' \
                tests/integration/service/shutdown.rs
            ;;
        *)
            use_built_examples pub testkit/src/example.rs
            # Harness: the directory of this test was removed above.
            edit '/^\[\[test\]\]$/{N;/"tidy"/{N;N;d}}' tests/Cargo.toml
            ;;
    esac
    case $release in
        0.1)
            # Harness: these use `quorate::fuzz` and `Replica`, which are hidden.
            rm -r tests/allocation.rs benches/namespace
            edit '/^\[\[bench\]\]$/{N;/"namespace"/{N;N;d}}' Cargo.toml
            # Harness: this checks the test's own coverage, by the steps that a snapshot takes.
            edit '/staged_behind > 20/d' tests/power_cut.rs
            # Correction: a container has no owner, as in ZooKeeper.
            edit '/as ZooKeeper marks containers/d' tests/zookeeper/tree.rs
            # Correction: a single server that founded a cluster at once could found a second one.
            # It now listens for an existing cluster first.
            edit '/^const READY_MAX/s/from_secs(2)/from_secs(8)/' tests/zookeeper_server.rs
            # Harness: the example of this test can crash in glibc, when threads exit while they are
            # being detached.
            edit 's/^#\[test\]$/& #[ignore]/' tests/processes/kills.rs
            ;;
        0.2)
            # Harness: the command is killed within the TTL of 4 s, and `lock` then waits 1 s to
            # close its session. The original bound holds only if the session was requested before
            # the server had a leader.
            edit '/lost.elapsed() </s/from_secs(4)/from_secs(5)/' cli/tests/commands.rs
            ;;
        0.3)
            # Harness: the test takes the newest rules from its own package's version.
            edit "s/let own = format!(.*/let own = \"$newest_rules\";/" \
                tests/integration/storage/releases.rs
            ;;
        0.4)
            # Harness: the test names the newest rules, which were those of 0.4.
            edit "s/release, Release { major: 0, minor: 4 }/release.to_string(), \"$newest_rules\"/" \
                tests/integration/storage/releases.rs
            # Harness: its bound holds for one pattern of losses. With others, 0.4 itself takes up
            # to 90 s.
            edit 's/run_for(50 \* SECOND)/run_for(150 * SECOND)/' \
                tests/integration/embedding/datagrams.rs
            ;;
        0.5)
            # Harness: a unit test builds a `ClientLoad`, which is hidden, and now has a name.
            edit 's/^            connection: (1, number),$/& name: None,/' cli/src/clients.rs
            ;;
        0.8)
            # Contradiction: only this release removes the path of a lock with its last holder.
            edit '/"the semaphore is left"/d' cli/tests/commands/shared_locks.rs
            ;;
    esac
    if since 0.5 && [ "$release" != "$newest_rules" ]; then
        # Harness: the test names the newest rules, which were those of its own release.
        local rules="major: ${newest_rules%.*}, minor: ${newest_rules#*.}"
        edit "/^const NEWEST_RULES/s/major: 0, minor: [0-9]*/$rules/" \
            tests/integration/storage/releases.rs
    fi
    if [ "$release" != 0.1 ]; then
        ignore_later_metrics
    fi
    case $release in
        0.2 | 0.3 | 0.4)
            # Correction: the warning said that an expired certificate would end soon.
            edit 's/"warning: the certificate ends"/"warning: the certificate of"/' \
                tests/processes/trust.rs
            ;;
    esac
}

# Harness: the tests of a release compare all metrics with its own manual, which lacks those that
# were added later. Each metric in that manual is still compared.
ignore_later_metrics() {
    local has_row='include_str!("../docs/observing.md").contains(&format!("| `{name}` |"))'
    echo "fn is_released(name: &str) -> bool { $has_row }" >>tests/metrics.rs
    edit 's/self.0.lock().unwrap().described.insert(.*/if is_released(name.as_str()) { & }/' \
        tests/metrics.rs
    edit '/for key in seen.values.keys() {/a if !is_released(key.name()) { continue; }' \
        tests/metrics.rs
}

# use_built_examples VISIBILITY FILE: replaces the module that builds examples for the tests.
# Harness: its selection of packages would compile the library again.
use_built_examples() {
    rm "$2"
    cat >"$2" <<EOF
//! Finds the examples that were built with the tests.

/// Returns the path of an example's executable.
$1 fn executable(example: &str) -> std::path::PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    test.ancestors().nth(2).expect("PROFILE/deps/TEST").join("examples").join(example)
}
EOF
}

select_deterministic_tests() {
    # This test checks that release's own files.
    local index=the_index_names_tests_that_exist
    case $release in
        0.1 | 0.2)
            never_run=("$index")
            select_tests --test=known_bugs '*' "-$index"
            select_tests --test=power_cut '*'
            select_tests --test=storage '*'
            ;;
        *)
            never_run=("known_bugs::$index")
            select_tests --test=integration 'known_bugs::*' "-known_bugs::$index" 'power_cut::*' \
                'storage::*' '-storage::member_directories::*' 'service::writes::*' \
                'service::followers::*' \
                '-*::the_first_value_on_a_new_instance_waits_for_the_tree' \
                '-*::the_last_value_stays_while_a_member_rejoins' \
                '-*::a_view_after_an_event_has_it' \
                'service::recipes::*' '-service::recipes::*::a_blocking_*' \
                '-*::a_late_panic_of_a_blocking_job_reaches_the_caller'
            select_tests --bin=quorate 'import::*'
            ;;
    esac
    if [ "$release" != 0.1 ]; then
        select_tests --test=allocation '*'
        select_tests --bin=quorate 'print::*' 'properties::*' 'serve::*'
    fi
    case $release in 0.1 | 0.2 | 0.3) return ;; esac
    select_tests --test=integration 'hidden_paths::*' 'service::distance::*' 'service::scans::*' \
        '-*::a_panic_gives_the_other_jobs_notice_before_it_reaches_the_caller' \
        '-*::a_spawned_call_saves_its_checkpoints_when_a_signal_shuts_the_member_down'
    select_tests --test=simulation '*'
    if [ "$release" = 0.4 ]; then
        select_tests --test=integration 'embedding::datagrams::*'
    else
        select_tests --test=integration 'embedding::probes::*' 'embedding::slow_loops::*' \
            'embedding::workers::*' 'service::fenced::*' 'service::lifetimes::*' \
            'service::watches::*'
    fi
    if since 0.6; then
        select_tests --test=integration 'cost::*'
    fi
    if since 0.7; then
        select_tests --test=integration 'service::client::*' '-storage::anchored::*'
        select_tests --test=outage '*'
    fi
    if since 0.8; then
        # This test also checks that release's own files.
        never_run+=(embedding::mistakes::the_tests_commit_exactly_the_mistakes_of_the_manual)
        select_tests --test=integration 'embedding::mistakes::'{contract,numbers,ticks,transports}'::*' \
            '-storage::recovery::*' 'storage::recovery::stores_of_*' 'storage::recovery::a_backup_*'
        select_tests --bin=quorate \
            '-*::a_session_is_opened_past_an_address_that_only_accepts_the_connection'
    fi
}

# select_tests TARGET [PATTERN | -PATTERN]...: adds the tests of a target that match a glob pattern
# to `selected`, or with a minus removes them. Fails if a pattern has no effect.
select_tests() {
    local test_target=$1
    local all pattern name names
    all=$(list_tests "$test_target" --)
    for pattern in "${@:2}"; do
        names=${selected[$test_target]:-}
        for name in $all; do
            # shellcheck disable=SC2053 # the right-hand sides are patterns
            if [[ $name == $pattern ]]; then
                names+=" $name "
            elif [[ "-$name" == $pattern ]]; then
                names=${names//" $name "/}
            fi
        done
        if [ "$names" = "${selected[$test_target]:-}" ] || [ -z "$names" ]; then
            echo "the pattern $pattern has no effect on $test_target, or leaves no test" >&2
            exit 1
        fi
        selected[$test_target]=$names
    done
}

# list_tests TARGET -- [OPTION...]: prints the name of each test.
list_tests() {
    cargo test --quiet "${build[@]}" "$@" --list --format terse | sed -n 's/: test$//p'
}

run_deterministic_tests() {
    local test_target names
    for test_target in "${!selected[@]}"; do
        read -ra names <<<"${selected[$test_target]}"
        cargo test "${build[@]}" "$test_target" -- --exact "${names[@]}" || failed+=("$test_target")
    done
}

run_other_tests() {
    local names others
    read -ra names <<<"${selected[*]} ${never_run[*]}"
    local filter=(--exact "${names[@]/#/--skip=}")
    others=$(list_tests --tests -- "${filter[@]}")
    if [ -z "$others" ]; then
        echo "release $release has no tests in real time" >&2
        exit 1
    fi
    cargo test "${build[@]}" --no-fail-fast -- "${filter[@]}" || failed+=("tests in real time")
}

run_examples() {
    # The swarm's workload is in the library, so the step `swarm` runs more of the same seeds. About
    # 3 % of them need an operator, and the program accepts three such runs in a small sample.
    local examples=(quickstart embed config_watch simulated_app "swarm --seeds 20"
        "storage_faults --stride 500")
    local example words
    case $release in
        0.1 | 0.2 | 0.3) ;;
        *) examples+=(driver_cluster etcd_adapter) ;;
    esac
    for example in "${examples[@]}"; do
        echo "example $example"
        read -ra words <<<"$example"
        "$target/checked/examples/${words[0]}" "${words[@]:1}" || failed+=("example $example")
    done
}

# The example and the other tests need servers or real time, so they are only compiled.
test_anchors() {
    local tests=(--test conformance)
    if since 0.8; then
        tests+=(--test bucket)
    fi
    cargo build "${anchors[@]}" --examples --test '*' &&
        cargo test "${anchors[@]}" "${tests[@]}"
}

# The profile optimizes the library, but not the programs. They use deprecated items, and Cargo
# repeats those warnings in every call.
build=(--workspace --exclude quorate --exclude testkit --all-features --profile checked
    --message-format short)
# The target directory is that of the step `anchors`.
anchors=(--manifest-path anchors/Cargo.toml --all-features --target-dir "$target/anchors")
# For each Cargo option that selects a test target, the names of its deterministic tests.
declare -A selected=()
never_run=()
failed=()
main
