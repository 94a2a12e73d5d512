#!/usr/bin/env bash
# Makes the certificates and the secret for TLS: certificates.sh FOLDER.
set -euo pipefail
folder=$1
mkdir -p "$folder"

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
trap 'cat "$folder/log" >&2' ERR
(
    cd "$folder"
    openssl req -x509 "${key[@]}" -days 30 -subj "/CN=authority" -keyout authority.key \
        -out authority.pem
    certify server DNS:member.zookeeper,DNS:localhost,IP:127.0.0.1
    certify ann DNS:ann
    openssl rand -hex 32 >secret
    # The Java client opens both stores for each attempt to connect. With the default number of
    # iterations, many clients on a slow machine spend their whole timeout on deriving keys.
    openssl pkcs12 -export -iter 1 -in ann.pem -inkey ann.key -out ann.p12 -passout pass:secret
    keytool -importcert -noprompt -alias authority -file authority.pem -keystore authority.p12 \
        -storetype PKCS12 -storepass secret \
        -J-Dkeystore.pkcs12.certPbeIterationCount=1 -J-Dkeystore.pkcs12.macIterationCount=1
) >"$folder/log" 2>&1
