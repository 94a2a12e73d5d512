# Sourced at the root of the repository by the checks against the previous release. Sets `$release`,
# its `$commit`, `$tree` (this checkout), `$newest_rules` (those of this tree) and `$target` (Cargo's
# target directory).
#
# The checks build in the usual target directory, with the lock file and the profiles of this tree,
# so they reuse the builds of the other steps.

release=0.10
commit=d521f4ea72c8f01c77c0d3ee1d1bbb7ec9eae935
# The other members of the workspace of that release.
packages=(cli examples/embedding testkit tests tests/programs/service tests/zookeeper)
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "missing: the commit of release $release, $commit" >&2
    echo "install: a clone with its whole history (git fetch --unshallow)" >&2
    exit 1
fi

tree=$PWD
newest_rules=$(sed -n 's/.* NEWEST_RULES: Self = Self::V\([0-9]*\)_\([0-9]*\);$/\1.\2/p' src/base/release.rs)
if [ -z "$newest_rules" ]; then
    echo "cannot find the value of NEWEST_RULES in src/base/release.rs" >&2
    exit 1
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR=$target
# As in .ci/run, so that its build of this tree is reused.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# export_release DIR: replaces DIR by the tree of the release, without its workspace and profiles.
# Adds the package `shared-features`, which the caller must make a member of the workspace.
export_release() {
    local dir=$1
    rm -rf "$dir"
    mkdir -p "$dir"
    git archive "$commit" | tar -x -C "$dir"
    rm "$dir/Cargo.lock"
    git show "$commit:Cargo.toml" |
        awk '/^\[/ { skip = /^\[(profile\.|workspace\])/ } !skip' >"$dir/Cargo.toml"

    mkdir "$dir/shared-features"
    touch -r "$dir/README.md" "$dir/shared-features/lib.rs"
    cargo metadata --format-version 1 --no-deps |
        python3 .ci/shared_features.py >"$dir/shared-features/Cargo.toml"
}

# edit SCRIPT FILE...: applies a sed script to each file, and fails if it leaves one unchanged.
edit() {
    local script=$1
    local file before after
    for file in "${@:2}"; do
        before=$(<"$file")
        sed -i -e "$script" "$file"
        after=$(<"$file")
        if [ "$after" = "$before" ]; then
            echo "the patch $script does not match $file of release $release" >&2
            exit 1
        fi
    done
}

# toml_list ITEM...: prints an array of strings.
toml_list() {
    local item list=""
    for item in "$@"; do
        list+="\"$item\", "
    done
    echo "[$list]"
}
