# Sourced at the root of the repository by the checks against an earlier release. `$1` is that
# release. Sets `$release`, its `$commit`, `$tree` (this checkout), `$newest_rules` (those of this
# tree, such as 0.4) and `$target` (Cargo's target directory).
#
# The checks build in the usual target directory, with the lock file and the profiles of this tree,
# so they reuse the builds of the other steps.

release=${1:-}
# `packages` are the other members of the workspace of that release.
case $release in
    0.1)
        commit=21f3fc1ae5226c484588f31f08b9289300122250
        packages=()
        ;;
    0.2)
        commit=eba4ec5d8d3dca9a7678ac89b302647e70080053
        packages=(cli examples/service tests/zookeeper)
        ;;
    0.3)
        commit=da81dbd0f1c53f0c2f23b4caae65532c7fe9ccf6
        packages=(cli examples/embedding examples/service testkit tests/zookeeper)
        ;;
    0.4)
        commit=a23e1e93b00930937315f46b052c89348cc3a259
        # tools/quickstart only compiles one of the examples again.
        packages=(cli examples/embedding examples/service testkit tests/zookeeper)
        ;;
    0.5)
        commit=4dbdbaba358ca0273f42a00d8b3cb05c32581318
        packages=(cli examples/embedding examples/service testkit tests tests/zookeeper)
        ;;
    0.6)
        commit=af77d4ed855c447e304f3ad8b908a03ac51ed1c8
        packages=(cli examples/embedding examples/service testkit tests tests/zookeeper)
        ;;
    0.7)
        commit=402207fca7fb1e92bac2d1b49b79331d68c3e993
        packages=(cli examples/embedding examples/service testkit tests tests/zookeeper)
        ;;
    0.8)
        commit=894ea116a76b58de66063e15810203d9ed7de7c7
        packages=(cli examples/embedding testkit tests tests/programs/service tests/zookeeper)
        ;;
    *)
        echo "unknown release \"$release\": must be 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7 or 0.8" >&2
        exit 2
        ;;
esac
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "missing: the commit of release $release, $commit" >&2
    echo "install: a clone with its whole history (git fetch --unshallow)" >&2
    exit 1
fi

tree=$PWD
newest_rules=$(sed -n 's/.* NEWEST_RULES: Self = Self::V\([0-9]*\)_\([0-9]*\);$/\1.\2/p' src/release.rs)
if [ -z "$newest_rules" ]; then
    echo "cannot find the value of NEWEST_RULES in src/release.rs" >&2
    exit 1
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR=$target
# As in .ci/run, so that its build of this tree is reused.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# since RELEASE: succeeds if `$release` is that release or a later one.
since() {
    printf '%s\n' "$1" "$release" | sort --version-sort --check=quiet
}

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
    # The checks do not need this feature, which would compile raft and the library again.
    if [ "$release" = 0.2 ]; then
        edit 's|, "slog/release_max_level_debug"||' "$dir/Cargo.toml"
    fi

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
