# The toolchain and the Cargo commands that the checks share. Source .ci/steps.sh first.

# Incremental compilation slows down a build from a clean checkout.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# The compiler needs gigabytes for the library, and is faster if its allocator uses huge pages.
if [ -d /sys/kernel/mm/transparent_hugepage ]; then
    export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
fi

output=${CARGO_TARGET_DIR:-target}

# Cargo resolves the features of dependencies for the selected packages, so any other selection
# would compile them again.
everything=(--workspace --all-features)

# The tests of the example applications and of a third-party ZooKeeper client. .ci/run does not
# compile them, and the step `processes` runs them.
program_tests=(--test={examples,simulation,many_hosts,instances,zookeeper})

# Selects the toolchain in .ci/rust-version, and installs it if necessary. The checks deny warnings,
# and each release of Rust adds some. To try another toolchain, set RUSTUP_TOOLCHAIN.
use_pinned_rust() {
    [ -z "${RUSTUP_TOOLCHAIN:-}" ] || return 0
    local pinned current
    pinned=$(<.ci/rust-version)
    current=$(rustc --version 2>/dev/null || true)
    [[ $current != "rustc $pinned "* ]] || return 0
    command -v rustup >/dev/null || missing "Rust $pinned" "https://rustup.rs"
    rustup run "$pinned" rustc --version >/dev/null 2>&1 ||
        rustup toolchain install "$pinned" --profile minimal --no-self-update
    export RUSTUP_TOOLCHAIN=$pinned
}

# filtered_tests CARGO_OPTION... -- FILTER...: runs the tests whose names contain one of the filters.
# Cargo succeeds if a filter matches nothing, so a renamed module would drop out of the checks.
filtered_tests() {
    local options=() names filter
    while [ "$1" != -- ]; do
        options+=("$1")
        shift
    done
    shift
    names=$(cargo test "${options[@]}" -- --list) || return
    for filter in "$@"; do
        if [[ $filter != -* && $names != *"$filter"* ]]; then
            echo "the filter \"$filter\" matches no test of: cargo test ${options[*]}" >&2
            return 1
        fi
    done
    cargo test --no-fail-fast "${options[@]}" -- "$@"
}

# build_checked TARGET_OPTION...: builds programs into $output/checked. An example among the targets
# gives the dependencies the features that they have in the tests, so the library is built once.
build_checked() {
    cargo build "${everything[@]}" --profile checked --example quickstart "$@"
}

# rust_version_of MANIFEST: prints its `rust-version`.
rust_version_of() {
    sed -n 's/^rust-version = "\(.*\)"/\1/p' "$1" | grep .
}

# copy_tree DIRECTORY: replaces it by the files of this checkout, with uncommitted changes.
copy_tree() {
    rm -rf "$1"
    mkdir -p "$1"
    git ls-files -z --cached --others --exclude-standard |
        tar --create --null --files-from - --ignore-failed-read | tar --extract --directory "$1"
}

# readme_program FILE: prints the first Rust program in that Markdown file.
readme_program() {
    awk '/^```rust/ { inside = 1; next } inside && /^```/ { exit } inside' "$1"
}
