#!/usr/bin/env bash
# Plays the program whose name it is called by, for an account in which the trial's first steps succeed.
# A test changes that with the file $WORLD/before.sh. $call is the command line, and $WORLD/calls lists all of them.
call="${0##*/} $*"
echo "$call" >>"$WORLD/calls"
# first NAME COUNT: succeeds for the first COUNT calls with this NAME.
first() { echo >>"$WORLD/$1" && (($(wc -l <"$WORLD/$1") <= $2)); }
# Presses ^C, which signals the caller's process group. The stand-in survives that, as the AWS CLI does.
press_ctrl_c() { trap '' INT && kill -INT -- "-$(cut -d' ' -f5 "/proc/$PPID/stat")"; }
# shellcheck source=/dev/null
source "$WORLD/before.sh"

case "$call" in
"aws sts "*) echo arn:aws:iam::123456789012:user/operator ;;
"aws service-quotas "*) echo 32.0 ;;
"aws ec2 describe-instance-types "*) echo 2 ;;
"aws ec2 describe-addresses --query length"* | "aws ec2 describe-security-groups "*) echo 0 ;;
"aws ec2 describe-images "*) printf 'ami-0a\t/dev/xvda\n' ;;
"aws ec2 run-instances --dry-run "*) echo "An error occurred (DryRunOperation)" >&2 && exit 254 ;;
"dpkg-deb --show "*) echo vipd amd64 ;;
"dpkg-deb --extract "*) mkdir -p "$3/usr/bin" && ln -sf "$VIPCTL" "$3/usr/bin" ;;
"tofu "*" apply "*) touch "${1#-chdir=}/terraform.tfstate" ;;
"tofu "*" output "*)
    jq -n '{client: "10.0.9.10", security_group: "sg-0a", group: "group",
        members: ({"az-a": 1, "az-b": 2, "az-c": 3} | map_values({address: "10.0.\(.).10"}))}'
    ;;
"ssh "*" install "* | "ssh "*" tar "*) cat >/dev/null ;;
"ssh "*" --version "*) echo vipctl 0 ;;
"ssh "*" status "*) echo '{"state": "steady"}' ;;
"ssh "*" doctor "*) echo '{"verdict": "ok", "findings": []}' ;;
"ssh "*" drill "*) jq -n '{moves: [{has_followed: true, held_kept: 10, held_broken: 0, held_hung: 0, held_closed: 0, new_failed: 0}]}' ;;
esac
