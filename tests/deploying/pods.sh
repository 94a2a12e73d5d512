# Plays Kubernetes for the service of examples/service: each pod has a network namespace, a new address
# at each start, and a name that follows it. Needs root and `ip`. To be sourced.

: "${SERVICE:=target/release/service}"
FOUNDERS=${FOUNDERS:-orders-0.orders:7001,orders-1.orders:7001,orders-2.orders:7001}
WORLD=$(mktemp -d)
ID=q$$
declare -A PID ADDRESS
NEXT=10

began() {
    ip netns add "$ID-switch"
    ip -n "$ID-switch" link add bridge type bridge
    ip -n "$ID-switch" link set bridge up
    head -c 32 /dev/urandom | od -An -tx1 | tr -d ' \n' >"$WORLD/secret"
    : >"$WORLD/hosts"
    mkdir -p /etc/netns
}

ended() {
    local pod
    for pod in "${!PID[@]}"; do
        kill -KILL "${PID[$pod]}" 2>/dev/null || true
        wait "${PID[$pod]}" 2>/dev/null || true
    done
    for pod in $(ip netns list | awk -v id="$ID-" 'index($1, id) == 1 { print $1 }'); do
        ip netns delete "$pod"
        rm -rf "/etc/netns/$pod"
    done
    rm -rf "$WORLD"
}

# In place: the pods that run see it.
names() {
    local pod
    {
        echo "127.0.0.1 localhost"
        for pod in "${!ADDRESS[@]}"; do echo "${ADDRESS[$pod]} $pod.orders"; done
    } >"$WORLD/hosts.new"
    cat "$WORLD/hosts.new" >"$WORLD/hosts"
}

# start POD [leave]: with the directory that it had, if there is one.
start() {
    local pod=$1 net=$ID-$1 address=10.97.0.$NEXT
    shift
    NEXT=$((NEXT + 1))
    ip netns add "$net"
    ip -n "$net" link set lo up
    ip -n "$net" link add eth0 type veth peer name "v$NEXT" netns "$ID-switch"
    ip -n "$ID-switch" link set "v$NEXT" master bridge up
    ip -n "$net" address add "$address/24" dev eth0
    ip -n "$net" link set eth0 up
    mkdir -p "/etc/netns/$net"
    ln -sf "$WORLD/hosts" "/etc/netns/$net/hosts"
    echo "hosts: files" >"/etc/netns/$net/nsswitch.conf"
    ADDRESS[$pod]=$address
    names
    local variables=()
    [[ $pod != web-* ]] || variables=("ADVERTISE=$address:7001")
    SECRET_FILE=$WORLD/secret PROBES=0.0.0.0:8080 ip netns exec "$net" env "${variables[@]}" "$SERVICE" \
        0.0.0.0:7001 "$WORLD/$pod" "$FOUNDERS" "$@" >>"$WORLD/$pod.log" 2>&1 &
    PID[$pod]=$!
}

# end POD [SIGNAL]: the namespace and the address go with it.
end() {
    local pod=$1 code=0
    kill "-${2:-TERM}" "${PID[$pod]}"
    wait "${PID[$pod]}" 2>/dev/null || code=$?
    unset "PID[$pod]" "ADDRESS[$pod]"
    names
    ip netns delete "$ID-$pod"
    rm -rf "/etc/netns/$ID-$pod"
    [ "$code" -eq 0 ] || [ "${2:-TERM}" = KILL ] || { echo "$pod ended with $code"; return 1; }
}

# ask POD alive|ready|may_stop
ask() { ip netns exec "$ID-$1" curl -s -m 5 -w '%{http_code}' "http://127.0.0.1:8080/$2" | tr '\n' ' '; }

# until_ready SECONDS POD..
until_ready() {
    local until=$((SECONDS + $1)) pod answer
    shift
    for pod in "$@"; do
        while
            answer=$(ask "$pod" ready || true)
            [ "$answer" != "yes 200" ]
        do
            [ "$SECONDS" -lt "$until" ] || { echo "$pod is not ready: $answer"; return 1; }
            sleep 0.2
        done
    done
}

# What preStop does in docs/deploying.md.
pre_stop() {
    local since=$SECONDS
    ip netns exec "$ID-$1" curl -sf --retry 75 --retry-delay 1 --retry-max-time 75 \
        http://127.0.0.1:8080/may_stop >"$WORLD/answer" 2>&1 ||
        { echo "$1 was never allowed to stop: $(ask "$1" may_stop)"; return 1; }
    echo "$1 may stop after $((SECONDS - since)) s"
}

# until_votes SECONDS yes|no POD..
until_votes() {
    local until=$((SECONDS + $1)) wanted=$2 pod answer
    shift 2
    for pod in "$@"; do
        while
            answer=$(ask "$pod" votes || true)
            case $answer in "yes 200") votes=yes ;; *"not this one 503") votes=no ;; *) votes= ;; esac
            [ "$votes" != "$wanted" ]
        do
            [ "$SECONDS" -lt "$until" ] || { echo "$pod votes, or not: $answer"; return 1; }
            sleep 0.2
        done
    done
}
