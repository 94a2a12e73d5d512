#!/usr/bin/env bash
# Clients of ZooKeeper that nobody here wrote, against one member and against three:
# kazoo and Curator with their recipes, Apache's C client, zkCli.sh; and an import from Debian's
# ZooKeeper. All but the C client, which Debian builds without TLS, also run over TLS.
#   tests/interop/run.sh
# Env: INTEROP_PYTHON   a Python that has kazoo (python3)
#      INTEROP_PORT     the first port (25300)
#      INTEROP_PROFILE  checked, or dev for servers that are built sooner
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/steps.sh
. .ci/cargo.sh

export INTEROP_PYTHON=${INTEROP_PYTHON:-python3}
"$INTEROP_PYTHON" -c "import kazoo" 2>/dev/null ||
    missing "kazoo for $INTEROP_PYTHON" "pip install kazoo, or name another one in INTEROP_PYTHON"
command -v cc >/dev/null || missing "a C compiler" "apt install gcc libc6-dev"
[ -f /usr/include/zookeeper/zookeeper.h ] ||
    missing "the C client" "apt install libzookeeper-mt-dev"
[ -x "${ZKCLI:-/usr/share/zookeeper/bin/zkCli.sh}" ] || missing "zkCli.sh" "apt install zookeeper"
command -v javac >/dev/null || missing "javac" "apt install default-jdk-headless"
jars=(/usr/share/java/{curator-recipes,curator-x-discovery,slf4j-nop}.jar)
for jar in "${jars[@]}"; do
    [ -f "$jar" ] ||
        missing "$jar" "apt install libcurator-recipes-java libcurator-discovery-java libslf4j-java"
done

command -v openssl >/dev/null || missing "openssl" "apt install openssl"
for jar in /usr/share/java/{zookeeper,netty-handler}.jar; do
    [ -f "$jar" ] || missing "$jar" "apt install libzookeeper-java libnetty-java"
done

profile=${INTEROP_PROFILE:-checked}
options=("${everything[@]}" --profile "$profile")
cargo build "${options[@]}" --example quickstart --bin quorate
built=$(realpath "$output")/${profile/#dev/debug}
export INTEROP_SERVER=$built/quorate
INTEROP_DIR=$(mktemp -d)
export INTEROP_DIR
results=$INTEROP_DIR/results
cluster=tests/interop/cluster.sh
trap '[ ! -f "$INTEROP_DIR/members" ] || "$cluster" stop; rm -r "$INTEROP_DIR"' EXIT
cc -O1 -Wall -Werror -DTHREADED tests/interop/client.c -lzookeeper_mt -o "$INTEROP_DIR/client"
classes=$INTEROP_DIR/classes$(printf ':%s' "${jars[@]}")
javac -cp "$classes" -d "$INTEROP_DIR/classes" tests/interop/curator/*.java
secure=$INTEROP_DIR/secure
tests/interop/certificates.sh "$secure"
export PYTHONDONTWRITEBYTECODE=1 INTEROP_TLS_JARS=/usr/share/java/zookeeper.jar
for jar in zookeeper-jute slf4j-api slf4j-nop netty-all netty-common netty-buffer netty-transport \
    netty-handler netty-codec netty-resolver commons-cli; do
    INTEROP_TLS_JARS+=:/usr/share/java/$jar.jar
done
export INTEROP_JAVA_TLS="-Dzookeeper.client.secure=true -Dzookeeper.request.timeout=10000
    -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty
    -Dzookeeper.ssl.keyStore.location=$secure/ann.p12 -Dzookeeper.ssl.keyStore.password=secret
    -Dzookeeper.ssl.trustStore.location=$secure/authority.p12
    -Dzookeeper.ssl.trustStore.password=secret"

# noted MEMBERS COMMAND...: records each line that it prints, after the number of members. A command
# that fails, or that reports no check at all, counts as a failed check.
noted() {
    local members=$1 lines=$INTEROP_DIR/lines
    shift
    if ! "$@" | tee "$lines"; then
        # Its output may end in the middle of a line.
        printf '\nFAILED %s exits with an error\n' "${*##*/}" >>"$lines"
    elif ! grep -qE '^(ok|FAILED) ' "$lines"; then
        echo "FAILED ${*##*/} reports no check" >>"$lines"
    fi
    sed "s/^/$members /" "$lines" >>"$results"
}

# Locks, elections and semaphores that those clients share with handles of this crate.
mixed() {
    local client said
    export QUORATE_KAZOO=$INTEROP_PYTHON QUORATE_CURATOR=$classes
    for client in kazoo Curator; do
        said=$(filtered_tests "${options[@]}" --test interop -- "${client,,}" 2>&1) ||
            { echo "$said" >&2 && return 1; }
        echo "ok $client contends with handles of this crate"
    done
}

for members in 1 3; do
    "$cluster" start "$members"
    hosts=$("$cluster" hosts)
    noted "$members" "$INTEROP_PYTHON" tests/interop/recipes.py "$hosts" "$cluster"
    noted "$members" timeout 180 java -cp "$classes" Curator "$hosts" "$cluster"
    noted "$members" "$INTEROP_DIR/client" "$hosts"
    noted "$members" tests/interop/cli.sh "$hosts"
    noted "$members" "$INTEROP_PYTHON" tests/interop/reconfig.py "$hosts" "$cluster"
    "$cluster" stop
done
(
    export INTEROP_TLS=$secure JAVA_TOOL_OPTIONS=$INTEROP_JAVA_TLS
    "$cluster" start 3
    hosts=$("$cluster" hosts)
    noted tls "$INTEROP_PYTHON" tests/interop/recipes.py "$hosts" "$cluster"
    noted tls timeout 300 java -cp "$classes:$INTEROP_TLS_JARS" Curator "$hosts" "$cluster"
    noted tls timeout 60 tests/interop/cli.sh "$hosts"
    noted tls "$INTEROP_PYTHON" tests/interop/reconfig.py "$hosts" "$cluster"
    "$cluster" stop
)
noted 3 tests/interop/secure.sh
noted 3 "$INTEROP_PYTHON" tests/interop/growth.py
noted 3 "$INTEROP_PYTHON" tests/interop/migrate.py
# Into members that have nothing yet.
"$cluster" start 3
noted 3 tests/interop/import.sh "$("$cluster" hosts)"

noted 3 mixed

"$INTEROP_PYTHON" - "$results" <<'EOF'
import sys
table, failed = {}, 0
for line in open(sys.argv[1], encoding="utf-8"):
    members, said, *name = line.split(" ", 2)
    if said in ("ok", "FAILED"):
        table.setdefault(name[0].split(":")[0].strip(), {})[members] = said
        failed += said == "FAILED"
print(f"\n{'check':<56} {'one':>8} {'three':>8} {'TLS':>8}")
for name, said in table.items():
    print(f"{name:<56} {said.get('1', '-'):>8} {said.get('3', '-'):>8} {said.get('tls', '-'):>8}")
print(f"{sum(map(len, table.values())) - failed} checks passed, {failed} failed")
sys.exit(1 if failed else 0)
EOF
