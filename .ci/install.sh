#!/usr/bin/env bash
# .ci/install.sh JOB...
#
# Installs the tools that these jobs of .ci/full need and that are missing. Needs root and rustup, on
# Debian 12 for x86-64.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh
. .ci/cargo.sh
use_pinned_rust

packages() {
    ! dpkg -s "$@" >/dev/null 2>&1 || return 0
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "$@"
}

# cargo_tool NAME VERSION: a later version may need a newer Rust than the pinned one.
cargo_tool() {
    command -v "$1" >/dev/null || cargo install --locked "$1" --version "$2"
}

toolchain() {
    rustup run "$1" rustc --version || rustup toolchain install "$1" --profile minimal --no-self-update
}

install_actionlint() {
    ! command -v actionlint >/dev/null || return 0
    local version=1.7.7 releases=https://github.com/rhysd/actionlint/releases/download
    curl --fail --location "$releases/v$version/actionlint_${version}_linux_amd64.tar.gz" |
        tar --extract --gzip --directory /usr/local/bin actionlint
}

install_kubernetes() {
    local releases=https://dl.k8s.io/release/v1.34.3/bin/linux/amd64 program
    for program in kube-apiserver kube-controller-manager kubectl; do
        ! command -v "$program" >/dev/null || continue
        curl --fail --location --remove-on-error --output "/usr/local/bin/$program" \
            "$releases/$program"
        chmod +x "/usr/local/bin/$program"
    done
}

install_kazoo() {
    python3 -c "import kazoo" 2>/dev/null || python3 -m pip install --break-system-packages kazoo
}

install_helm() {
    ! command -v helm >/dev/null || return 0
    curl --fail --location https://get.helm.sh/helm-v4.2.0-linux-amd64.tar.gz |
        tar --extract --gzip --directory /usr/local/bin --strip-components 1 linux-amd64/helm
}

install_seaweedfs() {
    ! command -v weed >/dev/null || return 0
    curl --fail --location https://github.com/seaweedfs/seaweedfs/releases/download/4.18/linux_amd64.tar.gz |
        tar --extract --gzip --directory /usr/local/bin weed
}

# rust_targets JOB: installs the targets of the steps that .ci/jobs/platforms.sh gives that job.
rust_targets() {
    awk -v wanted="$1" '$1 == "job" { job = $2 } $1 == "step" && job == wanted { print $NF }' \
        .ci/jobs/platforms.sh | xargs rustup target add
}

usage="usage: $0 run|simulation|mutation|compatibility|before-release|packaging|platforms|systems ..."
[ $# -gt 0 ] || { echo "$usage" >&2 && exit 2; }
packages python3 python3-pip curl
for job in "$@"; do
    case $job in
    run) ;;
    simulation)
        packages g++ rumur
        toolchain nightly
        cargo_tool cargo-fuzz 0.13.2
        ;;
    mutation) python3 -m pip install --break-system-packages tree-sitter tree-sitter-rust ;;
    compatibility)
        packages patch
        install_kazoo
        ;;
    packaging)
        packages protobuf-compiler systemd
        rustup component add clippy rustfmt
        for manifest in Cargo.toml examples/embedding/Cargo.toml; do
            version=$(rust_version_of "$manifest")
            toolchain "$version"
        done
        toolchain nightly
        cargo_tool cargo-deny 0.19.0
        install_actionlint
        ;;
    platforms)
        packages protobuf-compiler gcc-mingw-w64-x86-64-win32 wine wine64 gcc-i686-linux-gnu \
            libc6-dev-i386-cross libc6-i386 lib32gcc-s1
        rustup component add clippy
        rust_targets platforms
        ;;
    before-release)
        packages protobuf-compiler musl-tools qemu-user gcc-{aarch64,s390x}-linux-gnu \
            libc6-dev-{arm64,s390x}-cross \
            etcd-server postgresql zookeeper default-jdk-headless libcurator-recipes-java
        rust_targets before-release
        ;;
    systems)
        packages iproute2 nftables util-linux vde-switch vde-wirefilter openssl etcd-server \
            chromium chromium-driver postgresql pgbouncer prometheus \
            zookeeper libzookeeper-mt-dev default-jdk-headless libcurator-recipes-java \
            libcurator-discovery-java libslf4j-java libnetty-java libsnappy-java
        install_kazoo
        install_kubernetes
        install_helm
        install_seaweedfs
        ;;
    *) echo "$usage" >&2 && exit 2 ;;
    esac
done
