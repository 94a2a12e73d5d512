# Programs and members of the previous release work with this tree.

job compatibility
step released-programs --reads all_files .ci/released-programs.sh
step upgrade --reads code .ci/upgrade.sh

# These steps need an idle machine.
job before-release --on-request
# The bounds on real time that tests must not assert.
step benchmarks --reads code cargo test "${everything[@]}" --profile checked --bench remote -- \
    --quick --only stalled_reader,restarts
# These compare with etcd and ZooKeeper, so they need the optimizations of a release.
step benchmark-gaps --reads code cargo bench --features zookeeper --bench gaps
for benchmark in recipes locks transactions; do
    step "benchmark-$benchmark" --reads code cargo bench --bench "$benchmark"
done
