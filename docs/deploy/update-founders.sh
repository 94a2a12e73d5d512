#!/usr/bin/env bash
# update-founders.sh STATEFULSET [KUBECTL_OPTION...]
#
# Replaces the chart's outdated founders one at a time, each only while all others are ready.
# It evicts them, so the PodDisruptionBudget also orders it with node drains and other updates.
# It keeps no state, and can be interrupted and repeated. It fails if a pod takes over
# TIMEOUT_SECONDS (600 by default). Add the longest `Schedule::notice` to that.
set -euo pipefail

name=${1:?usage: $0 STATEFULSET [KUBECTL_OPTION...]}
kubectl=(kubectl "${@:2}")
timeout=${TIMEOUT_SECONDS:-600}

fail() {
    echo "$1" >&2
    exit 1
}

# evict POD UID: the UID protects a pod that has replaced this one in the meantime.
evict() {
    "${kubectl[@]}" create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - <<END
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$1"},
 "deleteOptions": {"preconditions": {"uid": "$2"}}}
END
}

[[ $timeout =~ ^[1-9][0-9]*$ ]] || fail "invalid TIMEOUT_SECONDS \"$timeout\": must be above 0"
# Without a budget, every eviction would succeed.
"${kubectl[@]}" get poddisruptionbudget "$name" >/dev/null

set_fields='{.metadata.namespace},{.spec.updateStrategy.type},{.spec.replicas},'
set_fields+='{.metadata.generation},{.status.observedGeneration},{.status.updateRevision}'
pod_fields='{.metadata.name},{.metadata.uid},{.metadata.labels.controller-revision-hash},'
pod_fields+='{.status.conditions[?(@.type=="Ready")].status},{.metadata.deletionTimestamp}'

deadline=$((SECONDS + timeout))
reported=""
while true; do
    state=$("${kubectl[@]}" get statefulset "$name" --output "jsonpath=$set_fields")
    IFS=, read -r namespace strategy replicas generation observed target <<<"$state"
    [ "$strategy" = OnDelete ] || fail "the updateStrategy of $name is $strategy: must be OnDelete"
    pods=$("${kubectl[@]}" get pods --selector "app=$name" \
        --output "jsonpath={range .items[*]}$pod_fields{'\n'}{end}")

    ready=0
    outdated_ready=()
    outdated_unready=()
    while IFS=, read -r pod uid revision is_ready deleted; do
        if [ -z "$pod" ] || [ -n "$deleted" ]; then
            continue
        elif [ "$is_ready" = True ]; then
            ready=$((ready + 1))
            [ "$revision" = "$target" ] || outdated_ready=("$pod" "$uid")
        else
            [ "$revision" = "$target" ] || outdated_unready=("$pod" "$uid")
        fi
    done <<<"$pods"

    next=()
    status="$ready of $replicas pods are ready"
    if [ "$observed" != "$generation" ]; then
        status="the controller has not seen the change"
    elif [ "$ready" -eq $((replicas - 1)) ]; then
        # A pod that is not ready goes first: it may never recover, as after a bad image.
        [ ${#outdated_unready[@]} -eq 0 ] || next=("${outdated_unready[@]}")
    elif [ "$ready" -eq "$replicas" ]; then
        [ ${#outdated_ready[@]} -gt 0 ] || break
        next=("${outdated_ready[@]}")
    fi

    if [ ${#next[@]} -gt 0 ]; then
        if response=$(evict "${next[@]}" 2>&1); then
            echo "evicted ${next[0]}"
            deadline=$((SECONDS + timeout))
            continue
        fi
        status="cannot evict ${next[0]}: $response"
    fi
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out after ${timeout}s: $status"
    [ "$status" = "$reported" ] || echo "waiting: $status"
    reported=$status
    sleep 1
done
echo "all $replicas pods are updated and ready"
