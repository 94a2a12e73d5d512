#!/usr/bin/env bash
# Tests .ci/steps.sh and `filtered_tests` with sample steps, in a temporary repository.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp .ci/steps.sh .ci/cargo.sh "$work"
cd "$work"
# The variables of a Git hook would direct these commands at the real repository.
unset CARGO_TARGET_DIR STEP_SECONDS_MAX "${!GIT_@}"

cat >sample <<'END'
#!/usr/bin/env bash
set -euo pipefail
. ./steps.sh
. ./cargo.sh

source_files() { files source; }
notes() { files NOTES; }
no_files() { files absent; }

ran() { echo "$1" >>target/ran; }
build() { ran build; [ ! -e target/broken ]; }
early_failure() { false; ran early; }
failed_substitution() { local list; list=$(false; echo more); ran "$list"; }
edit() { ran edit; [ ! -e target/editing ] || echo more >>NOTES; }
hang() { sleep 1000 & echo $! >target/child; wait; }
leak() { sleep 1000 & echo $! >target/child; }
ignore_signal() { trap '' TERM; hang; }
failed_test() {
    echo "thread 'wal::expected' panicked at src/wal.rs:1:1:"
    echo "test wal::opens ... FAILED"
    echo "---- wal::opens stdout ----"
    seq 1000
    echo "thread 'wal::opens' panicked at src/wal.rs:7:9:"
    echo "the segment is missing"
    echo "test result: FAILED. 0 passed; 1 failed"
    seq 1000
    false
}
cargo() { if [ "${!#}" = --list ]; then echo "wal::opens: test"; else ran tests; fi; }

job first
step build --reads source_files build
step notes --reads notes ran notes
job second
step always ran always
job variants --on-request
step variant --reads notes ran "${VARIANT:-one}"
job faults --on-request
step early early_failure
step substitution failed_substitution
step tool missing "a tool" "a remedy"
step last ran last
job special --on-request
step edit --reads notes edit
step failed-test failed_test
step hang hang
step leak leak
step stubborn ignore_signal
step nested ./sample stubborn
step misdeclared --reads no_files ran misdeclared
step filter filtered_tests --lib -- wal:: --skip=slow
step stale-filter filtered_tests --lib -- wal:: renamed::
run_steps "$@"
END
chmod +x sample
mkdir source target
echo /target >.gitignore
echo one >source/one
echo notes >NOTES
git init --quiet
git add --all
git -c user.name=ci -c user.email=ci@example.com -c commit.gpgsign=false commit --quiet -m Sample
commit=$(git rev-parse --short HEAD)

fail() {
    cat target/output
    echo "$0, line ${BASH_LINENO[-2]}: $1" >&2
    exit 1
}

# expect STATUS STEPS ARGUMENT...: with these arguments, exactly these steps run.
expect() {
    local status=0 ran
    : >target/ran
    ./sample "${@:3}" >target/output 2>&1 || status=$?
    ran=$(xargs <target/ran)
    [ "$status: $ran" = "$1: $2" ] || fail "expected \"$1: $2\", found \"$status: $ran\""
}

# prints PATTERN: the last run has printed such a line.
prints() {
    grep -qE "$1" target/output || fail "no line matches \"$1\""
}

has_ended() {
    ! kill -0 "$1" 2>/dev/null || grep -q '^State:.Z' "/proc/$1/status"
}

# A step is skipped after it has passed, until one of its own inputs changes.
expect 0 "" --list
prints "^first +build +not run"
expect 0 "build notes always"
prints "^first +build +passed +[0-9]+ +$commit$"
expect 0 "always"
prints "^first +build +passed earlier +[0-9]+ +$commit$"
echo more >>NOTES
expect 0 "notes always"
prints "^first +notes +passed +[0-9]+ +$commit\+$"
echo two >source/untracked
expect 0 "build" first
chmod +x source/one
expect 0 "build" first
rm source/one
expect 0 "build" build

# The command is an input too.
expect 0 "one" variant
expect 0 "" variant
VARIANT=two expect 0 "two" variant

# A failure is not recorded, and cancels an earlier pass.
touch target/broken
expect 1 "build notes" --again first
rm target/broken
expect 0 "build" first

# Any failed command fails its step, and the run continues.
expect 1 "last" faults
prints "^faults +early +FAILED"
prints "^faults +substitution +FAILED"
prints "^faults +tool +FAILED"
prints "^faults +last +passed"

# The end of the output repeats why a step has failed, however much was printed in between.
prints "^tool: missing: a tool"
expect 1 "" failed-test
prints "^failed-test: test wal::opens ... FAILED"
prints "^failed-test: the segment is missing"
! grep -q "^failed-test: .*wal::expected" target/output || fail "a harmless panic is repeated"

# A pass does not count for inputs that changed while the step ran.
cp NOTES target/notes
touch target/editing
expect 0 "edit" edit
rm target/editing
expect 0 "edit" edit
cp target/notes NOTES
expect 0 "edit" edit

# Mistakes run nothing.
expect 2 "" first typo
expect 1 "" misdeclared

# Each filter must match a test.
expect 0 "tests" filter
expect 1 "" stale-filter
prints '"renamed::" matches no test'

# A step that hangs or is interrupted fails, and leaves no process behind.
STEP_SECONDS_MAX=1 expect 1 "" hang
prints "^special +hang +FAILED, timed out"
rm -f target/child
./sample hang >target/output 2>&1 &
eventually test -s target/child
kill $!
! wait $! || fail "an interrupted run has succeeded"
prints "^special +hang +interrupted"
eventually has_ended "$(<target/child)"

# A process that a step leaves behind is stopped, although it holds the output open.
STEP_SECONDS_MAX=60 expect 0 "" leak
eventually has_ended "$(<target/child)"

# So is one that ignores the signal, in a run inside a step.
rm target/child
STEP_STOP_POLLS=40 ./sample nested >target/output 2>&1 &
eventually test -s target/child
kill $!
! wait $! || fail "an interrupted run has succeeded"
eventually has_ended "$(<target/child)"
