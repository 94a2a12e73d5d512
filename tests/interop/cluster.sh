#!/usr/bin/env bash
# Members of `quorate serve` on the loopback, each with its zoo.cfg and its data below INTEROP_DIR.
#   cluster.sh start N     starts N members and waits until they serve
#   cluster.sh begin I     starts member I again, or one more that is to join
#   cluster.sh kill I      ends member I at once (SIGKILL)
#   cluster.sh stop        ends all (SIGTERM), and removes their data
#   cluster.sh hosts       says where they serve
# With INTEROP_SECURE, a folder with certificates and a secret, members and clients need them.
# With INTEROP_TLS, such a folder too, the client port also takes TLS.
# Only processes that it started are ended, by their ids.
set -euo pipefail
: "${INTEROP_DIR:?a folder of this run}" "${INTEROP_SERVER:?the server}"
port=${INTEROP_PORT:-25300}
# password test
super="super:D/InIHSb7yEEbrWz8b9l71RjZJU="

client() { echo "127.0.0.1:$((port + $1))"; }
members() { cat "$INTEROP_DIR/members"; }

begin() {
    local id=$1 data=$INTEROP_DIR/data-$1 others="" other arguments
    mkdir -p "$data"
    if [ "$id" -gt "$(members)" ]; then
        for other in $(seq "$(members)"); do
            others+="${others:+,}$other=127.0.0.1:$((port + 50 + other))"
        done
        arguments=(--id "$id" --client "$(client "$id")" --data "$data/quorate"
            --peer "127.0.0.1:$((port + 50 + id))" --join "$others" --super-digest "$super")
    else
        echo "$id" >"$data/myid"
        {
            echo "dataDir=$data"
            echo "clientPort=$((port + id))"
            echo "clientPortAddress=127.0.0.1"
            echo "DigestAuthenticationProvider.superDigest=$super"
            if [ "$(members)" -gt 1 ]; then
                for other in $(seq "$(members)"); do
                    echo "server.$other=127.0.0.1:$((port + 50 + other)):0;$(client "$other")"
                done
            fi
        } >"$data/zoo.cfg"
        arguments=(--config "$data/zoo.cfg")
    fi
    if [ -n "${INTEROP_TLS:-}" ]; then
        if [ "$id" -gt "$(members)" ]; then
            echo "dataDir=$data" >"$data/zoo.cfg"
            arguments+=(--config "$data/zoo.cfg")
        fi
        echo "client.portUnification=true" >>"$data/zoo.cfg"
        arguments+=(--member-tls no --certificate "$INTEROP_TLS/server.pem"
            --key "$INTEROP_TLS/server.key" --authorities "$INTEROP_TLS/authority.pem")
    fi
    if [ -n "${INTEROP_SECURE:-}" ]; then
        arguments+=(--secure-client "127.0.0.1:$((port + 20 + id))" --secret-file "$INTEROP_SECURE/secret"
            --certificate "$INTEROP_SECURE/server.pem" --key "$INTEROP_SECURE/server.key"
            --authorities "$INTEROP_SECURE/authority.pem")
    fi
    "$INTEROP_SERVER" serve "${arguments[@]}" >>"$INTEROP_DIR/log-$id" 2>&1 </dev/null &
    echo $! >"$INTEROP_DIR/pid-$id"
    for _ in $(seq 1200); do
        (exec 3<>"/dev/tcp/127.0.0.1/$((port + id))") 2>/dev/null && return
        sleep 0.05
    done
    echo "member $id does not listen after 60 s: see $INTEROP_DIR/log-$id" >&2
    return 1
}

# Whether a process runs; one that has ended may wait for whoever has adopted it.
runs() { kill -0 "$1" 2>/dev/null && ! grep -q '^State:.Z' "/proc/$1/status" 2>/dev/null; }

finish() {
    local file=$INTEROP_DIR/pid-$1 pid
    [ -f "$file" ] || return 0
    pid=$(cat "$file")
    kill "-$2" "$pid" 2>/dev/null || true
    for _ in $(seq 1200); do
        runs "$pid" || break
        sleep 0.05
    done
    if runs "$pid"; then
        echo "member $1 still runs 60 s after SIG$2" >&2
        return 1
    fi
    rm "$file"
}

case ${1:-} in
start)
    mkdir -p "$INTEROP_DIR"
    echo "$2" >"$INTEROP_DIR/members"
    mkdir -p "$INTEROP_DIR/data-1"
    touch "$INTEROP_DIR/data-1/initialize"
    for id in $(seq "$2"); do begin "$id"; done
    ;;
begin) [ -f "$INTEROP_DIR/pid-$2" ] || begin "$2" ;;
kill) finish "$2" KILL ;;
stop)
    for file in "$INTEROP_DIR"/pid-*; do finish "${file##*-}" TERM; done
    rm -r "$INTEROP_DIR"/data-*
    ;;
hosts) for id in $(seq "$(members)"); do client "$id"; done | paste -sd, ;;
*) sed -n '2,11p' "$0" && exit 2 ;;
esac
