#!/usr/bin/env bash
# Builds the programs that the pods of anchored.py run, into target/anchors/debug/examples:
#
#   orders          anchors/examples/orders
#   orders-testbed  the same service, which also prints the claims that it holds
#   orders-released the testbed of the previous release, with the libraries of that release
#   orders-manual   a copy of the example whose leader ends if the file /broken exists
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/cargo.sh
. .ci/release.sh

# build CRATE EXAMPLE
build() {
    cargo build --manifest-path "$1/Cargo.toml" --all-features --example "$2" \
        --target-dir "$target/anchors"
}

# build_copy CRATE EXAMPLE LIBRARY: builds an example in a copy of `anchors`, with the quorate in the
# directory LIBRARY. The copy gets the lock file of this tree, so that the dependencies are reused.
build_copy() {
    local manifest=$1/Cargo.toml
    cp -p anchors/Cargo.lock "$1"
    # Under its own name, Cargo would take the copy for the original.
    edit "s/^name = \"quorate-anchors\"$/name = \"$2\"/" "$manifest"
    printf '\n[lib]\nname = "quorate_anchors"\n' >>"$manifest"
    edit "/^quorate = /{s|path = \"..\"|path = \"$3\"|;s|version = \"[^\"]*\", ||}" "$manifest"
    edit "s|\"../testkit\"|\"$tree/testkit\"|" "$manifest"
    build "$1" "$2"
}

build anchors orders
build anchors orders-testbed

copies=$target/anchored-images
rm -rf "$copies"
mkdir -p "$copies"/{manual,released}

# Cargo refuses a manifest that names a missing test.
cp -rp anchors/{Cargo.toml,src,examples,tests} "$copies/manual"
program=$copies/manual/examples/orders-manual
cp -r anchors/examples/orders "$program"
edit '/^async fn dispatch/,/^}/s|while |while !std::path::Path::new("/broken").exists() \&\& |' \
    "$program/app.rs"
build_copy "$copies/manual" orders-manual "$tree"

git archive "$commit" | tar -x -C "$copies/released"
cp -rp "$copies"/released/anchors/examples/{orders,orders-released}
mv "$copies"/released/anchors/examples/orders-released/{testbed,main}.rs
build_copy "$copies/released/anchors" orders-released ..
