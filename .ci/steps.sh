# Sourced by .ci/run and .ci/full, which declare their steps with `step` and then call `run_steps`.

# Incremental compilation slows down a build from a clean checkout.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

step_names=()
step_commands=()
step_results=()
current_step=""
step_started=0

# step NAME COMMAND...: declares a step.
step() {
    step_names+=("$1")
    shift
    step_commands+=("$(printf '%q ' "$@")")
}

# run_steps [NAME...]: runs the named steps, or all of them, in the order of their declaration.
# Stops at the first failure. Prints the time of each step at the end.
run_steps() {
    local name index
    for name in "$@"; do
        if ! is_among "$name" "${step_names[@]}"; then
            echo "unknown step \"$name\"; the steps are: ${step_names[*]}" >&2
            exit 2
        fi
    done

    trap 'print_summary $?' EXIT
    # Otherwise the summary would report an interrupted run as a success.
    trap 'exit 130' INT
    trap 'exit 143' TERM
    for index in "${!step_names[@]}"; do
        [ $# -eq 0 ] || is_among "${step_names[index]}" "$@" || continue
        current_step=${step_names[index]}
        step_started=$SECONDS
        echo "== $current_step: ${step_commands[index]}"
        # Not part of a condition or a list: that would turn off `set -e` inside the step.
        eval "${step_commands[index]}"
        record_step ok
    done
}

# missing TOOL REMEDY: fails because a tool is not installed.
missing() {
    echo "missing: $1" >&2
    echo "install: $2" >&2
    exit 1
}

is_among() {
    local wanted=$1 candidate
    shift
    for candidate in "$@"; do
        [ "$candidate" != "$wanted" ] || return 0
    done
    return 1
}

record_step() {
    local seconds=$((SECONDS - step_started))
    echo "== $current_step: $1, $seconds s"
    step_results+=("$(printf '%-20s %5d s  %s' "$current_step" "$seconds" "$1")")
}

print_summary() {
    local script=ci/${0##*/}
    [ "$1" -eq 0 ] || record_step FAILED
    echo
    printf '%s\n' "${step_results[@]}"
    if [ "$1" -eq 0 ]; then
        echo "$script: ok, ${#step_results[@]} steps in $SECONDS s"
    else
        echo "$script: FAILED in step \"$current_step\" after $SECONDS s"
    fi
}
