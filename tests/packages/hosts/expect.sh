# shellcheck shell=bash
# The functions with which all checks state what they expect.

# wait_for COMMAND…: repeats a command until it succeeds. The guests are slow.
wait_for() {
    local until=$((SECONDS + 180))
    until "$@" >waiting 2>&1; do
        if ((SECONDS > until)); then
            echo "gave up waiting for: $*"
            cat waiting
            return 1
        fi
        sleep 1
    done
}

# is_clean COMMAND…: fails unless this `cachecli status` shows a leader, and neither a warning nor a notice.
is_clean() {
    local output
    output=$("$@" 2>&1) && [[ $output =~ leader && ! $output =~ warning|notice|unreachable ]] && return
    echo "expected a clean status from: $*"$'\n'"$output"
    return 1
}

# expect TEXT COMMAND…: fails unless the command succeeds and prints a match of this expression.
expect() {
    local output
    output=$("${@:2}" 2>&1) && [[ $output =~ $1 ]] && return
    echo "expected '$1' from: ${*:2}"$'\n'"$output"
    return 1
}
