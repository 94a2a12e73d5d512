#!/usr/bin/env bash
# .ci/upgrade.sh
#
# Upgrades running clusters of the previous release to this tree, one member at a time, rolls them
# back, and finishes the upgrade. The scripts in tests/upgrade say what each checks.
#
# It uses the debug build of this tree, and compiles the library of the release without optimization.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/release.sh

python=${INTEROP_PYTHON:-python3}
if ! "$python" -c "import kazoo" 2>/dev/null; then
    echo "missing: kazoo for $python" >&2
    echo "install: pip install kazoo, or name another Python in INTEROP_PYTHON" >&2
    exit 1
fi

work=$target/release-$release
export_release "$work/source"
cp Cargo.lock "$work/source"
# Cargo must not take an earlier build of this tree, with the same version, for the release. The
# other packages depend on the library, so they are told apart by its version.
edit 's/^version = "\(.*\)"$/version = "\1+released"/' "$work"/source/{,testkit/}Cargo.toml
{
    printf '\n[workspace]\nmembers = %s\n\n' "$(toml_list shared-features "${packages[@]}")"
    awk '/^\[/ { keep = /^\[profile\.dev/ } keep' Cargo.toml
} >>"$work/source/Cargo.toml"

binaries=(quorate service)
examples=(member upgrade_client upgrade_scheduler)

# build WORKSPACE OUTPUT: both builds write to the same paths, so the programs are copied.
build() {
    cargo build --manifest-path "$1/Cargo.toml" --workspace --all-features \
        "${binaries[@]/#/--bin=}" "${examples[@]/#/--example=}"
    rm -rf "$2"
    mkdir -p "$2/examples"
    cp "${binaries[@]/#/$target/debug/}" "$2"
    cp "${examples[@]/#/$target/debug/examples/}" "$2/examples"
}

build "$work/source" "$work/old"
build "$tree" "$work/new"

python3 -B tests/upgrade/roll_members.py "$release" "$newest_rules" "$work/old" "$work/new"
python3 -B tests/upgrade/roll_services.py "$release" "$newest_rules" "$work/old" "$work/new"
"$python" -B tests/upgrade/roll_servers.py "$release" "$newest_rules" "$work/old" "$work/new"
python3 -B tests/upgrade/earlier_rules.py "$work/old" "$work/new"
python3 -B tests/upgrade/share_schedule.py "$work/old" "$work/new"
