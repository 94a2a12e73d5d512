#!/usr/bin/env bash
# kazoo and ZooKeeper's own client over TLS, against three members that have certificates and a secret.
# Prints `ok NAME` or `FAILED NAME: why`.
#   secure.sh
# Env: INTEROP_DIR, INTEROP_SERVER, INTEROP_PYTHON, INTEROP_JAVA_TLS and INTEROP_TLS_JARS, as run.sh sets them
set -euo pipefail
cd "$(dirname "$0")"
export INTEROP_SECURE=$INTEROP_DIR/secure

./cluster.sh start 3
trap './cluster.sh stop' EXIT
port=${INTEROP_PORT:-25300}
hosts=localhost:$((port + 21)),localhost:$((port + 22)),localhost:$((port + 23))
"$INTEROP_PYTHON" secure.py "$hosts" "$(./cluster.sh hosts)"

said=$(JAVA_TOOL_OPTIONS=$INTEROP_JAVA_TLS timeout 60 java -cp "$INTEROP_TLS_JARS" \
    org.apache.zookeeper.ZooKeeperMain -waitforconnection -server "$hosts" get /of-ann 2>&1) || true
case $said in
*$'\nthe value'*) echo "ok the Java client reads over TLS what its certificate may" ;;
*) echo "FAILED the Java client reads over TLS what its certificate may: ${said//$'\n'/ }" ;;
esac
