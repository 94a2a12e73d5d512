# Sourced at the root of the repository by the checks against an earlier release. `$1` is that
# release. Sets `$release`, its `$commit`, `$tree` (this checkout) and `$target` (Cargo's target
# directory).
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
    *)
        echo "usage: $0 0.1|0.2|0.3" >&2
        exit 2
        ;;
esac
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "missing: the commit of release $release, $commit" >&2
    echo "install: a clone with its whole history (git fetch --unshallow)" >&2
    exit 1
fi

tree=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR=$target
# As in .ci/run, so that its build of this tree is reused.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# export_release DIR: replaces DIR by the tree of the release, without its workspace and profiles.
export_release() {
    local dir=$1
    rm -rf "$dir"
    mkdir -p "$dir"
    git archive "$commit" | tar -x -C "$dir"
    rm "$dir/Cargo.lock"
    git show "$commit:Cargo.toml" |
        awk '/^\[/ { skip = /^\[(profile\.|workspace\])/ } !skip' >"$dir/Cargo.toml"
    if [ "$release" = 0.1 ]; then
        # The features that these dependencies have in this tree; others would rebuild them.
        sed -i -e 's/^protobuf = "2.28"/protobuf = { version = "2.28", features = ["with-bytes"] }/' \
            -e '/^tokio = /s/"time"/"time", "macros", "signal"/' "$dir/Cargo.toml"
    fi
}

# toml_list ITEM...: prints an array of strings.
toml_list() {
    local item list=""
    for item in "$@"; do
        list+="\"$item\", "
    done
    echo "[$list]"
}
