# Real processes and networks, and the clients and servers of other systems.

processes() {
    QUORATE_TEST_LENGTH=full cargo test "${everything[@]}" --profile checked --no-fail-fast \
        --test processes "${program_tests[@]}" -- --include-ignored
}

# Runs tests/chaos/run.py with these arguments.
chaos() {
    command -v python3 >/dev/null || missing "Python 3.10" "apt-get install python3"
    python3 -B tests/chaos/test_history.py
    build_checked --example chaos_worker --example readme_cluster --bin service --bin quorate
    tests/chaos/run.py "$@"
}

# The steps `anchors` and `anchored-deployment` reuse this build.
deploying() {
    cargo build --manifest-path anchors/Cargo.toml --all-features --example orders-founders \
        --target-dir "$output/anchors"
    chaos --scenarios deploying --jobs 4
}

# Compares imported trees with those that Apache ZooKeeper loads from the same files.
import_differential() {
    local python=${INTEROP_PYTHON:-python3}
    "$python" -c "import kazoo" 2>/dev/null ||
        missing "kazoo for $python" "pip install kazoo, or name another Python in INTEROP_PYTHON"
    [ -n "${ZOOKEEPER_CLASSPATH:-}" ] || [ -f /usr/share/java/zookeeper.jar ] ||
        missing "Apache ZooKeeper" "apt-get install zookeeper"
    build_checked --bin quorate
    "$python" -B tests/migration/differential.py "$output/checked/quorate"
}

# Compares the example etcd_adapter with an etcd that the test starts on loopback.
etcd_differential() {
    command -v etcd >/dev/null || missing "etcd" "apt-get install etcd-server"
    build_checked --example etcd_differential
    "$output/checked/examples/etcd_differential"
}

control_plane() {
    build_checked --example control_plane --bin quorate
    "$output/checked/examples/control_plane" "$output/checked/quorate"
}

# Operates three processes with the command line, a browser and Prometheus.
operating() {
    build_checked --example operated_instance --bin quorate
    QUORATE_BUILD=$output/checked python3 -B -m unittest discover --verbose -s tests/operating
}

# require_kubernetes [helm]: puts the programs of a control plane in PATH.
require_kubernetes() {
    command -v etcd >/dev/null || missing "etcd" "apt-get install etcd-server"
    command -v openssl >/dev/null || missing "openssl" "apt-get install openssl"
    local prefix
    prefix=$(realpath --canonicalize-missing "$output/kubernetes")
    PATH=$prefix/bin:$PATH
    if ! type -P kube-apiserver kube-controller-manager kubectl "$@"; then
        command -v micromamba >/dev/null ||
            missing "kube-apiserver, kube-controller-manager, kubectl or helm" \
                ".ci/install.sh systems, or micromamba, with which this step installs them"
        micromamba create --yes --quiet --prefix "$prefix" --override-channels \
            --channel conda-forge kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4
    fi
}

# Puts the S3 server in PATH. Older releases, such as 4.09, let two conditional writes win the same race.
require_seaweedfs() {
    local prefix
    prefix=$(realpath --canonicalize-missing "$output/seaweedfs")
    PATH=$prefix/bin:$PATH
    if ! type -P weed; then
        command -v micromamba >/dev/null ||
            missing "SeaweedFS 4.18" ".ci/install.sh systems, or micromamba, with which this step installs it"
        micromamba create --yes --quiet --prefix "$prefix" --override-channels \
            --channel conda-forge seaweedfs=4.18
    fi
}

# Applies and updates the files in docs/deploy on a control plane that the test starts on loopback.
kubernetes() {
    require_kubernetes helm
    python3 -B tests/deploy/test_kubernetes.py --verbose
    build_checked --bin quorate
    cargo build --manifest-path anchors/Cargo.toml --all-features --example orders-founders \
        --target-dir "$output/anchors"
    python3 -B tests/deploy/durable.py "$output/anchors/debug/examples/orders-founders" \
        "$output/checked/quorate" "$output/durable"
}

# Tests the crate in `anchors`, also against an API server, PostgreSQL, pgbouncer and SeaweedFS.
anchors() {
    require_seaweedfs
    require_kubernetes
    export CARGO_TARGET_DIR=$output/anchors
    cargo test --manifest-path anchors/Cargo.toml --all-features
    python3 -B tests/deploy/test_anchors.py --verbose
}

# Checks the chart, and runs it on a control plane, with a real process for each pod.
anchored_deployment() {
    require_seaweedfs
    require_kubernetes helm
    command -v promtool >/dev/null || missing "promtool" "apt-get install prometheus"
    python3 -B tests/deploy/test_chart.py --verbose
    python3 -B tests/deploy/test_holders.py
    build_checked --bin quorate
    tests/deploy/build_images.sh
    python3 -B tests/deploy/anchored.py --service "$output/anchors/debug/examples/orders-testbed" \
        --quorate "$output/checked/quorate" --logs "$output/anchored"
}

consumer() {
    require_kubernetes
    require_seaweedfs
    .ci/consumer.sh
}

providers() {
    require_kubernetes
    require_seaweedfs
    .ci/providers.sh
}

job systems
step processes --reads code processes
step privileged --reads code cargo test "${everything[@]}" --profile checked --test privileged
step deploying --reads code deploying
step control-plane --reads code control_plane
step kubernetes --reads code kubernetes
step anchors --reads code_and_manual anchors
step anchored-deployment --reads code_and_manual anchored_deployment
step consumer --reads all_files consumer
step providers --reads code_and_manual providers
step regressions --reads code chaos --scenarios regressions --jobs 4
# Every kind of fault once per seed.
step chaos --reads code chaos --seed 1 2 --longest 15
step chaos-latency --reads code chaos --seed 3 4 --longest 15 --round-trip-ms 250
step operating --reads code operating
step interop --reads code tests/interop/run.sh
step import --reads code import_differential
step etcd --reads code etcd_differential
