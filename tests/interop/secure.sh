#!/usr/bin/env bash
# kazoo and ZooKeeper's own client over TLS, against three members that have certificates and a secret.
# Prints `ok NAME` or `FAILED NAME: why`.
#   secure.sh
# Env: INTEROP_DIR, INTEROP_SERVER and INTEROP_PYTHON, as run.sh sets them
set -euo pipefail
cd "$(dirname "$0")"
export INTEROP_SECURE=$INTEROP_DIR/secure
mkdir -p "$INTEROP_SECURE"

# An authority, and certificates as docs/securing.md makes them.
key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
certify() {
    local name=$1 names=$2
    openssl req "${key[@]}" -subj "/O=Orders/CN=$name" -addext "subjectAltName=$names" \
        -keyout "$name.key" -out "$name.csr"
    openssl x509 -req -in "$name.csr" -CA authority.pem -CAkey authority.key -CAcreateserial \
        -days 30 -copy_extensions copy -out "$name.pem"
}
# With `||` after the subshell, only the failure of its last command would count.
trap 'cat "$INTEROP_SECURE/log" >&2' ERR
(
    cd "$INTEROP_SECURE"
    openssl req -x509 "${key[@]}" -days 30 -subj "/CN=authority" -keyout authority.key \
        -out authority.pem
    certify server DNS:member.zookeeper,DNS:localhost,IP:127.0.0.1
    certify ann DNS:ann
    openssl rand -hex 32 >secret
    openssl pkcs12 -export -in ann.pem -inkey ann.key -out ann.p12 -passout pass:secret
    keytool -importcert -noprompt -alias authority -file authority.pem -keystore authority.p12 \
        -storetype PKCS12 -storepass secret
) >"$INTEROP_SECURE/log" 2>&1
trap - ERR

./cluster.sh start 3
trap './cluster.sh stop' EXIT
port=${INTEROP_PORT:-25300}
hosts=localhost:$((port + 21)),localhost:$((port + 22)),localhost:$((port + 23))
"$INTEROP_PYTHON" secure.py "$hosts" "$(./cluster.sh hosts)"

jars=/usr/share/java/zookeeper.jar
for jar in zookeeper-jute slf4j-api slf4j-nop netty-all netty-common netty-buffer netty-transport \
    netty-handler netty-codec netty-resolver commons-cli; do
    jars+=:/usr/share/java/$jar.jar
done
said=$(timeout 60 java -cp "$jars" \
    -Dzookeeper.client.secure=true \
    -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty \
    -Dzookeeper.ssl.keyStore.location="$INTEROP_SECURE/ann.p12" \
    -Dzookeeper.ssl.keyStore.password=secret -Dzookeeper.ssl.keyStore.type=PKCS12 \
    -Dzookeeper.ssl.trustStore.location="$INTEROP_SECURE/authority.p12" \
    -Dzookeeper.ssl.trustStore.password=secret -Dzookeeper.ssl.trustStore.type=PKCS12 \
    org.apache.zookeeper.ZooKeeperMain -waitforconnection -server "$hosts" get /of-ann 2>&1) || true
case $said in
*$'\nthe value'*) echo "ok the Java client reads over TLS what its certificate may" ;;
*) echo "FAILED the Java client reads over TLS what its certificate may: ${said//$'\n'/ }" ;;
esac
