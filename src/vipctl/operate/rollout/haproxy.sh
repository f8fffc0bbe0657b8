# shellcheck shell=sh disable=SC2154 # common.sh sets $received.
# The steps of vipctl rollout haproxy on a host. The standard input is always the new file.
#
# The running process tells which file HAProxy reads. Its path there is $seen, and its path on the host is $path. They differ for
# a container.

BY_HAND='take the steps in MAINTENANCE.md, "Roll out haproxy.cfg", by hand'

# From the installation until the end of the rollout, this file has the checksum of the new file. A run that continues an
# interrupted one thus knows that $path.old is the file to go back to.
MARK=/run/vipctl-rollout

is_marked() { [ "$(cat "$MARK" 2>/dev/null)" = "$(cksum <"$received")" ]; }

# An older mark may belong to a rollout that the operator has finished by hand.
is_recent() { [ -n "$(find "$MARK" -mmin -60 2>/dev/null)" ]; }

# Lists HAProxy's processes in the host's network.
processes() {
    grep -lsx haproxy /proc/[0-9]*/comm | cut -d/ -f3 | while read -r pid; do
        if [ "$(readlink "/proc/$pid/ns/net")" = "$(readlink /proc/self/ns/net)" ]; then echo "$pid"; fi
    done
}

# status PID FIELD
status() { sed -n "s/^$2:\t\([0-9]*\).*/\1/p" "/proc/$1/status" 2>/dev/null || true; }

# Sets $master, and $root, which leads to the files as that process sees them.
find_master() {
    all=$(processes)
    set --
    for pid in $all; do
        parent=$(status "$pid" PPid)
        if [ -n "$parent" ] && ! echo "$all" | grep -qx "$parent"; then set -- "$@" "$pid"; fi
    done
    [ $# != 0 ] || fail "no HAProxy runs in the host's network" "start HAProxy there, or $BY_HAND"
    [ $# = 1 ] || fail "several HAProxys run, with the process ids $*" "stop those that are not needed, or $BY_HAND"
    master=$1 root=/proc/$1/root
}

# Lists HAProxy's files in the order in which it reads them.
files() {
    tr '\0' '\n' <"/proc/$master/cmdline" | sed -n '/^-f$/{n;p}' | while IFS= read -r file; do
        case $file in /*) ;; *) file=$(readlink "/proc/$master/cwd")/$file ;; esac
        if [ ! -d "$root$file" ]; then
            printf '%s\n' "$file"
            continue
        fi
        for one in "$root${file%/}"/*.cfg; do
            if [ -f "$one" ]; then printf '%s\n' "${one#"$root"}"; fi
        done
    done
}

# Sets $seen and $path.
find_file() {
    seen=$(files)
    if [ "$(printf '%s\n' "$seen" | grep -c .)" != 1 ]; then seen=$(files | grep '/haproxy\.cfg$' || true); fi
    [ "$(printf '%s\n' "$seen" | grep -c .)" = 1 ] ||
        fail "HAProxy reads neither a single file, nor a single one with the name haproxy.cfg" "$BY_HAND"
    for path in "$seen" /etc/haproxy/haproxy.cfg; do
        if [ "$(stat -Lc %d:%i "$path" 2>/dev/null)" = "$(stat -Lc %d:%i "$root$seen" 2>&1)" ]; then
            path=$(readlink -f "$path")
            return
        fi
    done
    fail "HAProxy would not see a new file, because its $seen is not the host's /etc/haproxy/haproxy.cfg" \
        "mount the directory /etc/haproxy into the container, and restart the container. A single mounted file is cut off by the first rename"
}

# Runs a command with HAProxy's files, user and variables.
as_haproxy() (
    set -- nsenter --target "$master" --mount --pid --wd \
        --setuid "$(status "$master" Uid)" --setgid "$(status "$master" Gid)" "$@"
    while IFS= read -r variable; do
        case $variable in
        # The first two would apply to nsenter. The others are the state of the running master.
        LD_* | PATH=* | NOTIFY_SOCKET=* | HAPROXY_MWORKER* | HAPROXY_PROCESSES=* | HAPROXY_STARTUPLOGS_FD=*) ;;
        *=*) command export "${variable?}" 2>/dev/null || true ;;
        esac
    done <<END
$(tr '\0' '\n' <"/proc/$master/environ")
END
    exec "$@"
)

# Copies $path to $staged, with its owner, mode and security label.
duplicate() {
    staged=${path%/*}/.vipctl-rollout
    cp -a --remove-destination "$path" "$staged"
}

# stage FILE: gives $staged the content of FILE, and the attributes of $path.
stage() {
    duplicate
    cat "$1" >"$staged"
    sync "$staged"
}

# put FILE: gives $path the content of FILE.
put() {
    stage "$1"
    if [ "$is_mounted" = yes ]; then
        # A rename would leave the container with the old file. The staged copy has shown that the disk has room.
        rm "$staged"
        cat "$1" >"$path"
        sync "$path"
    else
        mv -f "$staged" "$path"
    fi
}

test_new_file() {
    candidate=/dev/stdin
    chown "$(status "$master" Uid)" "$received"
    # With this directive, relative paths can depend on the place of the file.
    if [ "$is_mounted" = no ] && grep -q '^[[:space:]]*default-path' "$received"; then
        stage "$received"
        candidate=${seen%/*}/${staged##*/}
        [ -e "$root$candidate" ] || candidate=$staged
    fi
    # After an upgrade of HAProxy, a reload runs the new program at that path.
    set -- "$(readlink "/proc/$master/exe" | sed 's/ (deleted)$//')" -W -c
    while IFS= read -r file; do
        if [ "$file" = "$seen" ]; then file=$candidate; fi
        set -- "$@" -f "$file"
    done <<END
$(files)
END
    said=$(as_haproxy "$@" <"$received" 2>&1) && return
    alerts=$(printf '%s\n' "$said" | grep '^\[ALERT\]' || printf '%s\n' "$said")
    fail "HAProxy refuses the file: $(printf '%s\n' "$alerts" | head -n 5 | sed "s|^\[ALERT\][^:]*: ||; s|$candidate|FILE|g")" \
        "correct the file, and run the command again"
}

step=$1
if [ "$step" != check ]; then path=$2 seen=$3 is_mounted=$4; fi
case $step in
check)
    find_master
    find_file
    if grep -qF " $seen " "/proc/$master/mountinfo"; then is_mounted=yes; else is_mounted=no; fi
    test_new_file
    fact path "$path"
    fact seen "$seen"
    fact is_mounted "$is_mounted"
    fact checksum "$(cksum <"$path")"
    if cmp -s "$received" "$path"; then fact is_new yes; fi
    if is_marked; then fact is_marked yes; fi
    if is_recent; then fact is_recent yes; fi
    ;;
install)
    if cmp -s "$received" "$path"; then
        # A certificate or a map may have changed. vipd notices a refused reload only if the file is newer than HAProxy.
        touch "$path"
    else
        # The file of an interrupted rollout is unproven, so it must not replace the one to go back to, unless all hosts run it.
        if [ "$5" = alike ] || ! is_recent || [ "$(cat "$MARK")" != "$(cksum <"$path")" ]; then
            rm -f "$MARK"
            # The rename keeps a full disk from truncating the older copy.
            duplicate
            mv -f "$staged" "$path.old"
        fi
        cksum <"$received" >"$MARK"
        put "$received"
    fi
    ;;
restore)
    # Otherwise the installation has failed before it has saved the old file, and $path.old is an older one.
    if is_marked || cmp -s "$received" "$path"; then put "$path.old"; fi
    rm -f "$MARK"
    ;;
reload)
    before=$(processes)
    fact processes "$before"
    if [ -n "$before" ]; then
        said=$(systemctl reload haproxy 2>&1) || fail "systemctl reload haproxy has failed: $said" "read journalctl -u haproxy there"
    else
        # The new file has crashed HAProxy, and the old one is back.
        systemctl reset-failed haproxy
        systemctl restart haproxy
    fi
    ;;
verify)
    # $5 has the processes from before the reload.
    find_master
    as_haproxy cat "$seen" | cmp -s - "$path" ||
        fail "HAProxy does not see the host's $path as its $seen" "mount the directory ${path%/*} into the container"
    processes | grep -qvxF "$(echo "$5" | tr ' ' '\n')" ||
        fail "HAProxy has refused the file in the reload: it has started no new process. See its log there" "correct the file"
    if cmp -s "$received" "$path"; then fact is_new yes; fi
    ;;
finish) rm -f "$MARK" ;;
esac
