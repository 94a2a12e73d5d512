#!/usr/bin/env bash
# .ci/upgrade.sh 0.1|0.2|0.3|0.4|0.5|0.6|0.7|0.8
#
# Replaces the members of a running cluster of that release by members of this tree, one by one, and
# then rolls them back. From 0.2 on, also does so with `Member`s (tests/programs/service), and runs
# remote clients of both releases against them. From 0.5 on, instances of both also share a schedule.
#
# It uses the debug build of this tree, and compiles the library of the release without optimization.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/release.sh

work=$target/release-$release
export_release "$work/source"
cp Cargo.lock "$work/source"
# Cargo must not take an earlier build of this tree, with the same version, for the release.
manifests=("$work/source/Cargo.toml")
# The other packages depend on the library, so they are told apart by its version.
if since 0.5; then
    manifests+=("$work/source/testkit/Cargo.toml")
fi
edit 's/^version = "\(.*\)"$/version = "\1+released"/' "${manifests[@]}"
{
    printf '\n[workspace]\nmembers = %s\n\n' "$(toml_list shared-features "${packages[@]}")"
    awk '/^\[/ { keep = /^\[profile\.dev/ } keep' Cargo.toml
} >>"$work/source/Cargo.toml"

targets=(--example member)
programs=(examples/member)
if [ "$release" != 0.1 ]; then
    # Later releases have the client themselves.
    [ "$release" != 0.2 ] || cp tests/upgrade/client.rs "$work/source/examples/upgrade_client.rs"
    targets+=(--bin service --example upgrade_client)
    programs+=(service examples/upgrade_client)
fi

if since 0.5; then
    # Later releases have the scheduler themselves.
    since 0.6 || cp tests/upgrade/scheduler.rs "$work/source/examples/upgrade_scheduler.rs"
    targets+=(--example upgrade_scheduler)
    programs+=(examples/upgrade_scheduler)
fi

# build WORKSPACE OUTPUT: both builds write to the same paths, so the programs are copied.
build() {
    local program
    cargo build --manifest-path "$1/Cargo.toml" --workspace --all-features "${targets[@]}"
    rm -rf "$2"
    mkdir -p "$2/examples"
    for program in "${programs[@]}"; do
        cp "$target/debug/$program" "$2/$program"
    done
}

build "$work/source" "$work/old"
if since 0.5; then
    # The command line of this tree reads the outcomes of the schedule.
    targets+=(--bin quorate)
    programs+=(quorate)
fi
build "$tree" "$work/new"

python3 tests/upgrade/roll_members.py "$work/old/examples/member" "$work/new/examples/member"
if [ "$release" != 0.1 ]; then
    python3 tests/upgrade/roll_services.py "$release" "$newest_rules" "$work/old" "$work/new"
fi
if since 0.5; then
    python3 -B tests/upgrade/share_schedule.py "$release" "$work/old" "$work/new"
fi
