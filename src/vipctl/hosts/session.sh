# shellcheck shell=sh disable=SC2154,SC2174 # ssh.rs sets $mark. Only the last directory needs the mode.
# The host's end of a login. A root shell reads this text from its standard input, and then one request after the other. It
# needs no program of vipd, so it also works on a host whose package is old or broken.
#
# Every line of the protocol begins with $mark, which tells it from a greeting, and from a command's output.

# A terminal would echo the input, which may be a key.
[ ! -t 0 ] || exit 3

# Without secure_path, sudo keeps the PATH of the user, in which dpkg misses its helpers.
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

# /run is in memory, so a full disk stops no run, and no key reaches the disk.
state=${VIPCTL_ROOT:-}/run/vipctl
# This directory has what must outlast a reboot.
saved=${VIPCTL_ROOT:-}/var/lib/vipctl
mkdir -p -m 755 "$state" && session=$(mktemp -d "$state/session.XXXXXX") || exit 1
# On a full file system, every command would seem to have printed nothing.
if ! echo >"$session/output"; then
    echo 'make room in /run, which is full' >&2
    rm -rf "$session"
    exit 1
fi
pulse=''

clean_up() {
    trap '' HUP INT PIPE TERM
    rm -rf "$session"
    [ -z "$pulse" ] || stop_pulse
}
trap clean_up EXIT
# A signal can also arrive while the shell exits, and then takes the place of the trap above.
trap 'clean_up; exit 1' HUP INT PIPE TERM

# The pulse lets vipctl tell a long command from a dead connection.
start_pulse() {
    while sleep 5 >/dev/null 2>&1 && kill -0 $$ && echo "$mark alive"; do :; done </dev/null &
    pulse=$!
}

stop_pulse() {
    kill -KILL "$pulse"
    wait "$pulse"
    pulse=''
} 2>/dev/null

# receive SIZE: saves the next SIZE bytes as the input of later commands.
receive() {
    echo "$mark send"
    start_pulse
    # After a failure the shell has to exit, or it would run the rest of the bytes.
    head -c "$1" >"$session/input" && [ "$(wc -c <"$session/input")" -eq "$1" ] || exit 1
    stop_pulse
    echo "$mark received"
}

# run_aloud COMMAND...: passes the errors of COMMAND on as they come. If the connection is lost, the second cat reads the rest,
# so that no SIGPIPE terminates COMMAND.
run_aloud() {
    rm -f "$session/pipe" && mkfifo "$session/pipe" || return
    { cat || cat >/dev/null; } <"$session/pipe" >&2 &
    relay=$!
    ("$@") 2>"$session/pipe"
    ended=$?
    # The last errors have to leave before the exit code. But a daemon that COMMAND has started can keep the pipe open for good.
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        ! kill -0 $relay 2>/dev/null || sleep 0.1
    done
    return $ended
}

# respond INPUT ERRORS COMMAND...: runs COMMAND, and sends its output and its exit code. The output goes to files first, so that
# a lost connection does not interrupt the command.
respond() {
    input=$1 errors=$2
    shift 2
    rm -f "$session/output" "$session/errors" "$session/refusal"
    start_pulse
    if [ "$errors" = aloud ]; then
        run_aloud "$@" <"$input" >"$session/output"
    else
        ("$@") <"$input" >"$session/output" 2>"$session/errors"
    fi
    code=$?
    stop_pulse
    for part in output errors refusal; do
        printf '\n%s %s\n' "$mark" $part
        [ ! -s "$session/$part" ] || cat "$session/$part"
    done
    printf '\n%s exit %s\n' "$mark" $code
}

# Sets $latest and $latest_name to the id and the description of the latest run that has begun here.
read_latest_run() {
    latest=0 latest_name=''
    for file in "$saved/run" "$state/run"; do
        [ ! -s "$file" ] || read -r latest latest_name <"$file"
    done
}

refuse() {
    printf '%s %s' "$1" "$latest_name" >"$session/refusal"
    exit 1
}

# as_run ID NAME COMMAND...: runs COMMAND unless a later run has begun.
as_run() {
    read_latest_run
    [ "$latest" -le "$1" ] || refuse later
    shift 2
    "$@"
}

# change ID NAME STEP COMMAND...: the same, but no other run can begin until COMMAND has ended.
change() {
    as_run "$1" "$2" true
    exec 9>"$state/lock"
    flock -w 60 9 || refuse busy
    as_run "$1" "$2" true
    if [ "$latest" != "$1" ]; then
        printf '%s %s\n' "$1" "$2" >"$session/run" && mv "$session/run" "$state/run" || exit 1
        mkdir -p -m 755 "$saved" && cp "$state/run" "$saved/run"
    fi
    # Another run may have to name this step, and to see whether this login lasts.
    read -r _ _ _ _ group _ </proc/$$/stat
    printf '%s %s %s\n' $$ "$group" "$(printf %s "$3" | tr '\n' ' ')" >"$state/step"
    [ -z "$3" ] || logger -t vipctl -- "$2: $3" 2>/dev/null
    shift 3
    # A daemon that COMMAND starts must not inherit the lock. This shell keeps it, so it must not exec COMMAND either.
    ("$@") 9>&-
    exit $?
}

describe() {
    read_latest_run
    echo "run=$latest"
    printf 'run_name=%s\n' "$latest_name"
    flock -n -s "$state/lock" true || echo busy=yes
    if [ -s "$state/step" ] && read -r shell group step <"$state/step"; then
        printf 'group=%s\nstep=%s\n' "$group" "$step"
        ! kill -0 "$shell" || echo logged_in=yes
    fi
    [ ! -e "$saved/haproxy-unfinished.json" ] || echo unfinished=yes
    echo "boot=$(cat "${VIPCTL_ROOT:-}/proc/sys/kernel/random/boot_id")"
    [ ! -e "$saved/drained" ] || echo "drained_at=$(cat "$saved/drained")"
    # While a program such as unattended-upgrades delays a shutdown, only logind knows of it.
    if [ "$(systemctl is-system-running)" = stopping ] || busctl --auto-start=no get-property org.freedesktop.login1 \
        /org/freedesktop/login1 org.freedesktop.login1.Manager PreparingForShutdown | grep -q true; then
        echo shutdown=begun
    elif [ -e "${VIPCTL_ROOT:-}/run/systemd/shutdown/scheduled" ]; then
        echo shutdown=scheduled
    fi
}

mark_drain() { date -u +%FT%T.%3NZ >"$saved/drained"; }
unmark_drain() { rm -f "$saved/drained"; }

printf '\n%s ready\n' "$mark"
