#!/usr/bin/env bash
# Runs cluster/trial/run.sh against moto: creation, the faults' calls, and each way in which a run can end.
# cluster/scripts/terraform.sh starts this in a network namespace with moto. moto boots no host, so `ssh` is a stand-in.
#   tests/trial/moto.sh PACKAGE.deb
# shellcheck disable=SC2034,SC2154,SC2317
set -euo pipefail
set -E
trap 'echo "error: line $LINENO has failed" >&2' ERR
trap '(($? == 0)) || { set +e; trap - ERR; tail -n 15 said ./*/logs/{boot,destroy,scripts}.log >&2; kill -KILL -- "-$running"; }' EXIT
trial="$(cd "$(dirname "$0")/../../cluster/trial" && pwd)"
package="$1"
"$(dirname "$0")/cli.sh"
"$(dirname "$0")/mirror.sh"
cd "$(mktemp -d -p .)"
export AWS_DEFAULT_OUTPUT=text
export PATH="$PWD/bin:$PATH"
mkdir bin
# It hangs while the file `hang` exists, and otherwise only answers the trial's first call.
cat >bin/ssh <<END
#!/bin/sh
touch "$PWD/reached"
while [ -e "$PWD/hang" ]; do sleep 0.2; done
[ "\$4" = "sudo true " ]
END
chmod +x bin/ssh

options=(--region eu-west-1 --package "$package" --ssh-from 198.51.100.7)
# exits CODE OPTION...
exits() {
    local code=0
    "$trial/run.sh" "${@:2}" >said 2>&1 || code=$?
    [[ "$code" == "$1" ]]
}
# Starts a trial in a process group of its own, as a terminal does. `running` is that group.
start() {
    rm -f reached
    set -m
    env --default-signal=INT "$trial/run.sh" "${options[@]}" --yes --dir "$1" >said 2>&1 &
    running=$!
    set +m
}
await() { until "$@"; do kill -0 "$running"; sleep 0.5; done; }

# Everything in the account, whatever its tags are.
inventory() {
    local query
    for query in vpcs:Vpcs[].VpcId subnets:Subnets[].SubnetId addresses:Addresses[].AllocationId key-pairs:KeyPairs[].KeyName \
        security-groups:SecurityGroups[].IpPermissions route-tables:RouteTables[].Routes launch-templates:LaunchTemplates \
        "instances:Reservations[].Instances[?State.Name!='terminated'][].InstanceId" network-interfaces:NetworkInterfaces[].NetworkInterfaceId; do
        aws ec2 "describe-${query%%:*}" --query "${query#*:}"
    done
    aws iam list-roles --query 'Roles[].RoleName'
    aws ssm describe-parameters
    aws autoscaling describe-auto-scaling-groups
}
is_clean() { diff before <(inventory) && grep -q 'Nothing is left' said && [[ ! -e "$1/private" ]]; }

# Somebody else's network, with the trial's addresses and its tag's key.
other="$(aws ec2 create-vpc --cidr-block 10.0.0.0/16 --query Vpc.VpcId)"
aws ec2 create-tags --resources "$other" --tags Key=vipd-trial,Value=trial-00000000
inventory >before

echo "trial: it creates nothing without a yes, or without credentials"
exits 2 "${options[@]}" <<<n
grep -q 'account   123456789012' said
grep -q 'USD' said
if grep -e 'dry run' -e 'would launch' -e 'no image' said; then false; fi
AWS_ENDPOINT_URL=http://127.0.0.1:1 AWS_MAX_ATTEMPTS=1 exits 2 "${options[@]}" --yes
grep -q 'no credentials that work' said
[[ ! -e vipd-trial ]]

echo "trial: ^C twice while Terraform creates the hosts"
start interrupted
await grep -qs 'aws_instance.client: Creating' interrupted/logs/boot.log
kill -INT -- "-$running"
await grep -q 'Terraform has to finish' said
kill -INT -- "-$running"
wait "$running" || [[ $? == 1 ]]
is_clean interrupted

echo "trial: the faults reach the trial's own resources"
touch hang
start killed
await test -e reached
(
    dir="$PWD/killed" here="$trial" step=scripts
    # shellcheck source=/dev/null
    for file in "$dir/run" "$trial"/{page,steps,aws}.sh; do source "$file"; done
    HOLD_S=0
    open_ports() { aws ec2 describe-security-groups --query "SecurityGroups[].IpPermissions[?IpProtocol=='tcp' && IpRanges[?CidrIp=='0.0.0.0/0']][].FromPort"; }
    denials() { aws ec2 describe-network-acls --network-acl-ids "$(fact '.members["az-b"].acl')" --query "length(NetworkAcls[0].Entries[?RuleNumber==\`1\`])"; }
    state() { aws ec2 describe-instances --instance-ids "$1" --query 'Reservations[0].Instances[0].State.Name'; }
    [[ "$(instances | wc -w)" == 4 && -z "$(open_ports)" ]]
    untrack && [[ "$(open_ports)" == 80 ]] || false
    untrack
    track && [[ -z "$(open_ports)" ]] || false
    isolate_host az-b && [[ "$(denials)" == 2 ]] || false
    reconnect_host az-b && [[ "$(denials)" == 0 ]] || false
    reboot_host az-a
    stop_host az-b && [[ "$(state "$(instance_of az-b)")" == stopped ]] || false
    start_host az-b && [[ "$(state "$(instance_of az-b)")" == running ]] || false
    try_scripts 3>&1
    grep -q '| holds$' "$dir/results/scripts"
    within() { "${@:2}"; }
    on() { false; }
    prepare_to_lose az-c
    if has_successor az-c; then false; fi
    scale_in az-c && [[ "$(state "$lost")" == terminated ]] && has_successor az-c || false
    prepare_to_lose az-c
    terminate_host az-c && [[ "$(state "$lost")" == terminated ]] || false
    untrack
) >killed/logs/scripts.log

echo "trial: --destroy after kill -9"
exits 2 --destroy --dir killed
grep -q 'still runs' said
kill -KILL -- "-$running"
wait "$running" 2>/dev/null || true
rm hang
exits 2 "${options[@]}" --yes --dir killed
grep -q -- '--destroy --dir' said
read -r AWS_ID AWS_SECRET AWS_TOKEN < <(aws sts assume-role --role-arn arn:aws:iam::999999999999:role/other --role-session-name other \
    --query 'Credentials.[AccessKeyId,SecretAccessKey,SessionToken]')
AWS_ACCESS_KEY_ID="$AWS_ID" AWS_SECRET_ACCESS_KEY="$AWS_SECRET" AWS_SESSION_TOKEN="$AWS_TOKEN" exits 2 --destroy --dir killed
grep -q 'ran in account 123456789012' said
# At the deadline the instances stop, and lose their public addresses.
# shellcheck disable=SC2046
aws ec2 stop-instances --instance-ids $(aws ec2 describe-instances --query 'Reservations[].Instances[].InstanceId' \
    --filters 'Name=tag:Name,Values=*-client,*-az-a,*-az-b' Name=instance-state-name,Values=running) >/dev/null
# Terraform's state lacks what was being created at the moment of a kill.
stray="$(aws ec2 allocate-address --query AllocationId)"
aws ec2 create-tags --resources "$stray" --tags "Key=vipd-trial,Value=$(grep -o 'trial-[0-9a-f]*' killed/run)"
exits 3 --destroy --dir killed
# The rule for port 80 was revoked before Terraform began.
[[ "$(head -n 1 killed/logs/destroy.log)" == True ]]
grep -q "may cost money: $stray\$" said
aws ec2 release-address --allocation-id "$stray"
exits 0 --destroy --dir killed
is_clean killed

echo "trial: hosts that do not come up"
exits 1 "${options[@]}" --dir failed <<<y
is_clean failed
[[ "$(grep -c '| not measured |$' failed/result.md)" == "$(grep -c '^| ' <(sed 1,/^\|---/d failed/result.md))" ]]
tar --list --file failed/result.tar.gz | grep 'logs/console-i-' >/dev/null
if tar --extract --to-stdout --file failed/result.tar.gz | grep -e '-----BEGIN.*PRIVATE KEY'; then false; fi
echo "the trial leaves nothing behind"
