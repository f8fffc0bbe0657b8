dir=$(dirname -- "$0") skipped='' options='' number=0

# refuse CAUSE NEXT
refuse() {
    printf 'error: %s\nnext: %s\n' "$1" "$2" >&2
    exit 2
}

# is_among WORD WORDS...
is_among() {
    word=$1
    shift
    for other; do [ "$other" != "$word" ] || return 0; done
    return 1
}

# remote ADDRESS COMMAND...: a shell reads $SSH, so that it can have options and quotes.
remote() { sh -c "${SSH:-ssh}"' "$@"' ssh "$@"; }

ssh() {
    echo "ssh $*"
    remote "$@"
}

# step TITLE [HOST]: announces the next step. It returns 1 if the step's host is skipped.
step() {
    number=$((number + 1)) title=$1 host=${2:-}
    if is_among "$host" $skipped; then
        echo "[$number/$total] skipped: $title"
        return 1
    fi
    echo "[$number/$total] $title"
}

# stop [HOST]: ends the script, because the last command has failed. ssh exits with 255 if it cannot reach the host.
stop() {
    [ $? = 255 ] && host=${1:-$host} || host=''
    printf 'error: step %s of %s has failed, and no later step has run: %s\n' "$number" "$total" "$title" >&2
    printf 'next: correct the cause, and run this again: sh %s%s\n' "$script" "$options" >&2
    [ -z "$host" ] || is_among "$host" $joining || echo "If $host is down, add --skip $host" >&2
    exit 1
}

# read_member NAME ADDRESS: sets $member to the line of vipctl member list with that name and address, or to nothing.
read_member() {
    members=$(remote "$via" sudo vipctl member list) || stop "$via_name"
    member=$(printf '%s\n' "$members" | awk -v name="$1" -v peer=" $2:" '$1 "" == name && index($0, peer)')
}

# votes NAME ADDRESS
votes() {
    read_member "$@"
    set -- $member
    is_among "${2:-}" voter witness && echo "$1 votes already"
}

# is_member NAME ADDRESS
is_member() {
    read_member "$@"
    [ -n "$member" ] || echo "$1 has left already"
    [ -n "$member" ]
}

# answers NAME ADDRESS: a member that is dead cannot be drained.
answers() {
    is_member "$@" || return
    case $member in *' silent '*) echo "$1 does not answer, so it is not drained" && return 1 ;; esac
}

# note PROGRESS: tells the next vipctl init whether it has to repeat these steps.
note() { echo "$1 $run" >"$dir/state/progress"; }

finish() {
    if [ -z "$skipped" ]; then
        note finished
        echo "All steps are done."
    else
        echo "The steps are done, except on$skipped. When a skipped member is back, run vipctl init, and then: sh $script"
    fi
}

case $0 in
*[!A-Za-z0-9_./-]*) script="'$(printf %s "$0" | sed "s/'/'\\\\''/g")'" ;;
*) script=$0 ;;
esac

while [ $# -gt 0 ]; do
    case $1 in
    -h | --help) exec sed -En '2,/^set /s/^# ?//p' "$0" ;;
    --skip=*) name=${1#*=} ;;
    --skip)
        name=${2:-}
        [ $# = 1 ] || shift
        ;;
    *) refuse "unknown argument $1" "the only option is --skip NAME" ;;
    esac
    shift
    is_among "$name" $names || refuse "--skip needs the name of a host, and '$name' is none" "name one of $names"
    ! is_among "$name" $joining ||
        refuse "$name cannot be skipped, because it joins the cluster in these steps" "start that host, or correct group.toml and run vipctl init"
    skipped="$skipped $name" options="$options --skip $name"
done

present=$(cat "$dir/group.toml" "$dir/crl.pem" "$dir/state/last.json" | cksum)
[ "${present%% *}" = "$checksum" ] ||
    refuse "group.toml, crl.pem or state/ has changed since vipctl init wrote these steps" "run vipctl init again"

# The commands for the whole cluster run on the first member that stays and is not skipped.
via='' via_name=''
for candidate in $staying; do
    if ! is_among "${candidate%=*}" $skipped; then
        via=${candidate#*=} via_name=${candidate%=*}
        break
    fi
done
[ -n "$via" ] || [ -z "$staying" ] || refuse "every member that stays is skipped" "bring one of them back, and leave its --skip out"

# ssh would otherwise read the input of whatever has started this script.
exec </dev/null
note unfinished
