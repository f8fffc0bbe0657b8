#!/usr/bin/env bash
# Tries vipd in an AWS account, and writes one page with what it measured (docs/DRILL.md).
#
#   ./cluster/trial/run.sh --region REGION   creates a VPC with three members and a client, measures, and removes it all
#   ./cluster/trial/run.sh --lab             the same steps against vip-lab, as root
#   ./cluster/trial/run.sh --destroy         removes what an interrupted run has left
#
#   --dir DIR              for the page, the logs and Terraform's state [default: vipd-trial]
#   --package FILE         the amd64 .deb to try [default: built from this checkout]
#   --instance-type TYPE   an x86-64 type [default: c7i.large]
#   --second-type TYPE     one of the other Nitro generation, for one step [default: c8i.large, or c7i.large beside an 8]
#   --ssh-from ADDRESS     this machine's public IPv4 address [default: from checkip.amazonaws.com]
#   --steps "STEP..."      only these steps, after boot
#   --yes                  do not ask, even after a warning
#
# The exit code is 0 if every assumption of the steps holds, 1 if one does not or was not measured, 2 if the trial did not
# start, and 3 if something is left in the account.
set -euo pipefail

refuse() {
    printf 'error: %s\nnext: %s\n' "$1" "$2" >&2
    exit 2
}

# These lines have to work in the old bash of macOS.
case " $* " in *" -h "* | *" --help "*) exec sed -En '2,/^set /s/^# ?//p' "$0" ;; esac
case "$(uname -sm) $* " in
"Linux x86_64 "* | Linux*" --lab "* | Linux*" --destroy "*) ;;
*) refuse "the trial runs the package's vipctl here, and this is $(uname -sm)" "use Linux on x86-64, such as a small instance" ;;
esac

shopt -s inherit_errexit
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=cluster/trial/page.sh
source "$here/page.sh"
# shellcheck source=cluster/trial/steps.sh
source "$here/steps.sh"

need() {
    local tool missing=()
    for tool in "$@"; do command -v "$tool" >/dev/null || missing+=("$tool"); done
    ((${#missing[@]} == 0)) || refuse "these programs are missing: ${missing[*]}" "install them, and run this again"
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    local deadline=$((SECONDS + $1))
    until "${@:2}"; do
        ((SECONDS < deadline)) || return 1
        sleep 1
    done
}

# patiently NAME SECONDS COMMAND...: like `within`. After a wait in vain, later calls with that name try only once,
# until one succeeds.
patiently() {
    local failed="$dir/results/$1.failed" patience="$2"
    if [[ -e "$failed" ]]; then patience=0; fi
    touch "$failed"
    within "$patience" "${@:3}" && rm "$failed"
}

# show_errors LOG: prints Terraform's errors, each with the first line of its explanation.
show_errors() { grep -s -A2 --no-group-separator '^Error' "$1" | awk 'NF && !seen[$0]++' >&2 || true; }

destroy_command() { printf '%q --destroy --dir %q' "$0" "$dir"; }

# The directory's lock keeps --destroy away from a trial that still runs.
lock() {
    exec 9>"$dir/lock"
    flock --nonblock 9 || refuse "a trial still runs in $dir" "wait for it, or stop it with ^C"
}

# Runs after success, failure and a signal. It goes on after errors, such as those of a terminal that has been closed.
finish() {
    set +e
    trap '' INT TERM HUP PIPE
    local code=0
    echo "saving the reports and removing the trial; this takes a few minutes" >&2
    rm -f "$dir"/results/*.failed
    site_await_api
    if [[ ! -e "$dir/result.md" ]]; then
        site_save >"$dir/logs/save.log" 2>&1
        write_page >"$dir/result.md"
    fi
    site_destroy || code=3
    tar --create --gzip --directory "$dir" --file "$dir/result.tar.gz" result.md logs reports
    if ((!destroy)); then
        cat "$dir/result.md"
        show_errors "$dir/logs/boot.log"
    fi
    echo "The page is $dir/result.md. Please send us $dir/result.tar.gz: it adds the logs, and has no keys." >&2
    if ((code == 0 && !destroy)) && ! all_hold; then code=1; fi
    exit "$code"
}

site=aws region='' dir=vipd-trial package='' instance_type=c7i.large second_type='' ssh_from='' steps="${STEPS[*]}" destroy=0 yes=0
while (($#)); do
    case "$1" in
    --lab) site=lab ;;
    --destroy) destroy=1 ;;
    --yes) yes=1 ;;
    --region | --dir | --package | --instance-type | --second-type | --ssh-from | --steps)
        [[ -n "${2:-}" ]] || refuse "$1 needs a value" "$0 --help"
        name="${1#--}"
        printf -v "${name//-/_}" %s "$2"
        shift
        ;;
    *) refuse "there is no option \"$1\"" "$0 --help" ;;
    esac
    shift
done
has_nitro_v6() { [[ "$1" =~ ^[a-z]+[89] ]]; }
if has_nitro_v6 "$instance_type"; then : "${second_type:=c7i.large}"; else : "${second_type:=c8i.large}"; fi
[[ "$(has_nitro_v6 "$instance_type" && echo yes)" != "$(has_nitro_v6 "$second_type" && echo yes)" ]] ||
    refuse "$instance_type and $second_type are on the same side of Nitro v6" "leave --second-type out"
for step in $steps; do
    [[ " ${STEPS[*]} " == *" $step "* ]] || refuse "there is no step \"$step\"" "name some of: ${STEPS[*]}"
done
need jq flock tar
dir="$(realpath -m "$dir")"

if ((destroy)); then
    [[ -e "$dir/run" ]] || refuse "$dir holds no trial" "name the trial's directory with --dir"
    lock
    # shellcheck source=/dev/null
    source "$dir/run"
    # shellcheck source=cluster/trial/aws.sh
    source "$here/$site.sh"
    site_resume
    finish
fi

[[ ! -e "$dir/private" ]] || refuse "the trial in $dir has not been removed" "$(destroy_command)"
[[ ! -e "$dir" ]] || refuse "$dir exists already" "move it away, or name a new directory with --dir"
# shellcheck source=cluster/trial/aws.sh
source "$here/$site.sh"
id="trial-$(od -An -N4 -tx1 /dev/urandom | tr -d ' ')" account='' began="$(date -u '+%F %R UTC')"
# The AWS CLI catches ^C, and a check would take that for one more failed call and go on.
trap 'exit 2' INT
site_prepare
mkdir -p "$dir"/{logs,reports,results}
mkdir -m 700 "$dir/private"
lock
declare -p site id account region instance_type second_type steps began >"$dir/run"
trap exit INT TERM HUP
# Nothing exists outside the directory yet, so a refusal leaves nothing behind.
trap 'rm -rf "$dir"' EXIT
site_rehearse
trap finish EXIT
echo "creating $id; the logs are in $dir/logs" >&2
run_step boot
for step in $steps; do [[ "$step" == boot ]] || run_step "$step"; done
