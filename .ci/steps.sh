# Declares and runs the steps of .ci/run and .ci/full. .ci/test-steps.sh tests it.

# Without this, a command that fails inside `$(...)` does not fail its step.
shopt -s inherit_errexit

state_directory=${CARGO_TARGET_DIR:-target}/ci/${0##*/}

# A run inside a step waits half as long, so it kills its own step before it is killed itself.
stop_polls=${STEP_STOP_POLLS:-100}

step_names=()
declare -A step_job step_inputs step_command job_is_on_request
current_job=""

# job NAME [--on-request]: starts a group of steps. With the option, they run only if they are named.
job() {
    current_job=$1
    job_is_on_request[$1]=${2:+yes}
}

# step NAME [--reads INPUTS] COMMAND...: declares a step.
#
# The function INPUTS prints everything on which the result depends. A step that has passed is
# skipped until that output changes. A step without it always runs.
step() {
    local name=$1
    shift
    step_names+=("$name")
    step_job[$name]=$current_job
    step_inputs[$name]=""
    if [ "$1" = --reads ]; then
        step_inputs[$name]=$2
        shift 2
    fi
    step_command[$name]=$(printf '%q ' "$@")
}

# run_steps [--again] [--list] [JOB|STEP...]: runs the selected steps in the order of their
# declaration, and prints a table of the results. Fails if any of them has failed.
run_steps() {
    local again=no list=no selectors=() argument
    for argument in "$@"; do
        case $argument in
        --again) again=yes ;;
        --list) list=yes ;;
        *)
            require_selector "$argument"
            selectors+=("$argument")
            ;;
        esac
    done

    mkdir -p "$state_directory"
    selected_steps=()
    declare -gA step_result=() step_seconds=() step_commit=()
    local name
    for name in "${step_names[@]}"; do
        if is_selected "$name" "${selectors[@]}"; then
            selected_steps+=("$name")
            step_result[$name]="not run"
        fi
    done

    trap 'stop_step; print_results' EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
    local record
    for name in "${selected_steps[@]}"; do
        record=$(record_path "$name")
        if [ "$again" = no ] && [ -s "$record" ]; then
            read -r "step_commit[$name]" "step_seconds[$name]" <"$record"
            step_result[$name]="passed earlier"
        elif [ "$list" = no ]; then
            run_step "$name" "$record"
        fi
    done
    [ "$list" = yes ] || has_passed || exit 1
}

# missing TOOL REMEDY: fails because a tool is not installed.
missing() {
    echo "missing: $1" >&2
    echo "install: $2" >&2
    exit 1
}

# eventually COMMAND...: repeats it until it succeeds. Only a failing check reaches the deadline.
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out waiting for: $*" >&2 && return 1; }
        sleep 0.1
    done
}

# files PATHSPEC...: prints the mode, hash and name of these files, with uncommitted changes.
files() {
    local index original
    index=$(mktemp)
    original=$(git rev-parse --git-path index)
    # With a copy of the real index, Git reads only the files that have changed.
    cp -p "$original" "$index"
    GIT_INDEX_FILE=$index git add --all
    GIT_INDEX_FILE=$index git ls-files --stage -- "$@" | grep .
    rm "$index"
}

require_selector() {
    local name
    for name in "${step_names[@]}"; do
        if [ -n "$1" ] && { [ "$1" = "$name" ] || [ "$1" = "${step_job[$name]}" ]; }; then
            return
        fi
    done
    echo "unknown job or step \"$1\"; \`$0 --list\` shows them" >&2
    exit 2
}

# is_selected STEP [SELECTOR...]
is_selected() {
    local name=$1 selector
    local job=${step_job[$name]}
    shift
    if [ $# -eq 0 ]; then
        [ -z "$job" ] || [ -z "${job_is_on_request[$job]}" ]
        return
    fi
    for selector in "$@"; do
        if [ "$selector" = "$name" ] || [ "$selector" = "$job" ]; then
            return 0
        fi
    done
    return 1
}

# record_path STEP: prints the file that records a pass with the current inputs, if it has inputs.
record_path() {
    local name=$1 hash
    [ -n "${step_inputs[$name]}" ] || return 0
    hash=$({
        echo "${step_command[$name]}"
        "${step_inputs[$name]}" "${step_job[$name]}"
    } | git hash-object --stdin)
    echo "$state_directory/$name.$hash.passed"
}

# run_step STEP RECORD
run_step() {
    local name=$1 record=$2 started=$SECONDS status=0
    local limit=${STEP_SECONDS_MAX:-3600}
    rm -f "$record"
    step_result[$name]=interrupted
    step_commit[$name]=$(git describe --always --dirty=+ --exclude '*' 2>/dev/null || echo -)
    echo "== $name: ${step_command[$name]}"

    # With job control each gets a process group, which can be stopped as a whole. The step must not
    # be part of a condition or a list, because that turns off `set -e` inside it.
    # `tee` is not part of the step, because it waits for every process that inherits the output.
    local pipe=$state_directory/$name.$$.pipe
    mkfifo "$pipe"
    set -m
    tee "$state_directory/$name.log" <"$pipe" &
    log_group=$!
    (
        set +m
        rm "$pipe"
        export STEP_STOP_POLLS=$((stop_polls / 2))
        (eval "${step_command[$name]}")
        # This shell stays, so a step that is stopped fails even if its command exits with 0.
        exit
    ) </dev/null >"$pipe" 2>&1 &
    step_group=$!
    (sleep "$limit" && stop_group "$step_group") </dev/null >/dev/null 2>&1 &
    timer_group=$!
    set +m
    wait "$step_group" 2>/dev/null || status=$?
    stop_step

    step_seconds[$name]=$((SECONDS - started))
    if [ "$status" -eq 0 ]; then
        step_result[$name]=passed
        # A file that was edited meanwhile may not have been checked.
        local record_now
        record_now=$(record_path "$name")
        if [ -n "$record" ] && [ "$record" = "$record_now" ]; then
            echo "${step_commit[$name]} ${step_seconds[$name]}" >"$record"
        fi
    elif [ "${step_seconds[$name]}" -ge "$limit" ]; then
        step_result[$name]="FAILED, timed out"
    else
        step_result[$name]=FAILED
    fi
    echo "== $name: ${step_result[$name]}, ${step_seconds[$name]} s"
}

# Stops the current step, its timer, and the processes that it has left behind.
stop_step() {
    [ -n "${step_group:-}" ] || return 0
    kill -- "-$timer_group" 2>/dev/null || true
    wait "$timer_group" 2>/dev/null || true
    stop_group "$step_group"
    # Only a process that has left the group can still hold the output open.
    wait_for_group "$log_group" || stop_group "$log_group"
    step_group=""
}

# stop_group ID: asks the processes of a group to end, and kills those that remain.
stop_group() {
    kill -- "-$1" 2>/dev/null || return 0
    wait_for_group "$1" || kill -KILL -- "-$1" 2>/dev/null || true
}

# wait_for_group ID: fails if the group still has a process after `stop_polls` tenths of a second.
wait_for_group() {
    local poll
    for ((poll = 0; poll < stop_polls; poll++)); do
        kill -0 -- "-$1" 2>/dev/null || return 0
        sleep 0.1
    done
    return 1
}

has_passed() {
    local name
    for name in "${selected_steps[@]}"; do
        [[ ${step_result[$name]} == passed* ]] || return 1
    done
}

# failure_excerpt STEP: prints the part of the step's log that says why the step has failed: the
# failed tests with their panics, and Cargo's errors. Without any, prints the end of the log.
failure_excerpt() {
    local log=$state_directory/$1.log excerpt
    excerpt=$(awk '
        /^---- .* stdout ----$/ { in_failed_test = 1 }
        /^test result: / { in_failed_test = 0; lines_left = 0 }
        in_failed_test && /panicked at|^Error: / { lines_left = 8 }
        /^error(\[.*\])?: / { lines_left = 4 }
        (lines_left-- > 0 || /^test .* FAILED$/) && printed++ < 60
    ' "$log")
    if [ -z "$excerpt" ]; then
        excerpt=$(tail -n 20 "$log")
    fi
    cut -c 1-300 <<<"$excerpt" | sed "s/^/$1: /"
}

print_results() {
    local format='%-15s %-24s %-18s %7s  %s\n' name
    # A CI service may keep only the end of the output, and none of the logs.
    for name in "${selected_steps[@]}"; do
        if [[ ${step_result[$name]} == FAILED* ]]; then
            echo
            failure_excerpt "$name" | tee "$state_directory/$name.failure"
        fi
    done
    echo
    # shellcheck disable=SC2059 # the format is a constant
    {
        printf "$format" job step result seconds commit
        for name in "${selected_steps[@]}"; do
            printf "$format" "${step_job[$name]:--}" "$name" "${step_result[$name]}" \
                "${step_seconds[$name]:--}" "${step_commit[$name]:--}"
        done
    }
    if has_passed; then
        echo "$0: all ${#selected_steps[@]} steps have passed; this run took $SECONDS s"
    else
        echo "$0: NOT all steps have passed; this run took $SECONDS s; logs are in $state_directory"
    fi
}
