# shellcheck shell=sh
# The start of each script that vipctl rollout runs as root on a host:
#   sh -c "$(cat common.sh NAME.sh)" NAME.sh SIZE ARGUMENT...
# The standard input has SIZE bytes, which are saved as the file $received. The script reports facts on its standard output.
set -eu
export LC_ALL=C
# Without secure_path, sudo keeps the PATH of the user, in which dpkg misses its helpers.
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

# fact KEY VALUE
fact() { printf '%s\n' "$2" | sed "s/^/vipctl: $1=/"; }

# fail CAUSE NEXT
fail() {
    fact cause "$1"
    fact next "$2"
    exit 1
}

received='' staged=''
trap 'rm -f "$received" "$staged"' EXIT
trap 'exit 1' HUP INT PIPE TERM
if [ "$1" != 0 ]; then
    received=$(mktemp)
    cat >"$received"
    # A lost connection looks like the end of the input.
    [ "$(wc -c <"$received")" = "$1" ] || fail "only a part of the file has arrived" "run the command again"
fi
shift
