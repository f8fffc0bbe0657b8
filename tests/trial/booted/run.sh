#!/usr/bin/env bash
# Runs the trial's path for AWS on four booted Debian 13 hosts, in the lab's VPC. cluster/scripts/terraform.sh starts this.
#   tests/trial/booted/run.sh IMAGE PACKAGE.deb LOGS [STEP...]
#
# These are real: run.sh, aws.sh, SSH with its jump, sudo, cloud-init, apt, the module's boot script and vipd.toml, the
# package with its unit, HAProxy, and the members' AWS CLI. account.sh and host.sh play the rest of AWS.
# Every step has to be measured. No verdict on a time counts, because four hosts share this machine.
set -euo pipefail
LIMIT_S=3000
# The steps elastic_ip and scripts need more of EC2 than account.sh plays. The lab and moto run them.
DEFAULT_STEPS="tracked untracked speed reboot stop rest haproxy haproxy_no_ec2 crash isolation terminate scale_in dead_host zonal"

# Every process, mount and network interface ends with these namespaces.
if [[ -z "${WORLD:-}" ]]; then
    WORLD=/run/world exec timeout --kill-after 5 "$LIMIT_S" unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi
mount -t tmpfs tmpfs /run
ip link set lo up

HERE="$(cd "$(dirname "$0")" && pwd)" IMAGE="$1" package="$2" logs="$3" steps="${*:4}"
CGROUPS=/sys/fs/cgroup
[[ -e "$CGROUPS/cgroup.procs" ]] || CGROUPS+=/unified
CGROUP="$CGROUPS/vipd-trial-$(od -An -N4 -tx1 /dev/urandom | tr -d ' ')"
export HERE IMAGE CGROUPS CGROUP LAB=booted PATH="$WORLD/bin:$PATH"
unset AWS_SESSION_TOKEN HTTP_PROXY HTTPS_PROXY http_proxy https_proxy

lab() { vip-lab --name "$LAB" "$@"; }

copy_trial() {
    mkdir -p "$WORLD"/{bin,hosts,hooks} "$CGROUP"
    cp -r "$HERE/../../../cluster" "$WORLD"
    cp "$HERE/account.sh" "$WORLD/before.sh"
    ln -s "$HERE/../stand-in.sh" "$WORLD/bin/aws"
    ln -s "$HERE/../stand-in.sh" "$WORLD/bin/tofu"
    # The hosts share this machine's kernel, so host.sh plays sysrq. The trial's waits are shortened.
    sed -i -e 's#/proc/sysrq-trigger#/sysrq#' -e 's/^RECOVERY_S=.*/RECOVERY_S=400 HOLD_S=3 WATCH_S=20 SHUTDOWN_S=50 REST_S=10/' \
        "$WORLD/cluster/trial/aws.sh"
    if grep -r sysrq-trigger "$WORLD/cluster/trial"; then
        echo "error: the lines above would crash this machine" >&2
        exit 2
    fi
}

start_vpc() {
    lab up --no-vipd --mtu 9001 --zone-clients --elastic-ips 1
    lab kill all --only haproxy
    lab ec2 delay 150
    lab ec2 lag 1000
    # The members reach the lab's EC2 on port 443, because the trial blocks that port.
    lab ns router -- nft 'table ip https {
        chain request { type filter hook prerouting priority -300; ip daddr 10.0.0.2 tcp dport 443 tcp dport set 5000; }
        chain response { type filter hook postrouting priority 300; ip saddr 10.0.0.2 tcp sport 5000 tcp sport set 443; }
    }'
    lab ns router -- python3 "$HERE/services.py" "$WORLD" 2>"$WORLD/services.log" &
}

save_and_stop() {
    set +e
    local host
    rm -rf "$logs"
    mkdir -p "$logs"
    cp -r "$WORLD"/vipd-trial/{logs,reports,result.md} "$WORLD"/*.log "$logs"
    for host in "$WORLD"/hosts/*; do
        cp "$host/console" "$logs/console-${host##*/}.log"
        cp "$host/up/var/log/cloud-init-output.log" "$logs/cloud-init-${host##*/}.log"
    done
    echo 1 >"$CGROUP/cgroup.kill"
    for _ in {1..20}; do
        if find "$CGROUP" -depth -type d -delete 2>/dev/null; then break; fi
        sleep 0.5
    done
}

fail() {
    echo "error: $1; the logs are in $logs" >&2
    exit 1
}

trap save_and_stop EXIT
copy_trial
start_vpc >"$WORLD/lab.log"
cd "$WORLD"
# The router plays the operator's machine. The trial exits with 1, because the lab's security groups break tracked connections.
timeout --kill-after 40 $((LIMIT_S - 100)) vip-lab --name "$LAB" ns router -- cluster/trial/run.sh --region eu-west-1 \
    --package "$package" --ssh-from 198.51.100.7 --yes --steps "${steps:-$DEFAULT_STEPS}" 2>&1 | tee trial.log || true

grep -q '^| The hosts boot.*| holds |$' vipd-trial/result.md || fail "the hosts did not come up"
if grep '^  not finished' trial.log | grep -v 'no counters of ENA'; then fail "these steps did not finish"; fi
if grep '| not measured |$' vipd-trial/result.md | grep -v -e 'no counters of ENA' -e 'did not run'; then
    fail "these rows have no measurement"
fi
if grep 'gave none' vipd-trial/result.md; then fail "these reports are missing"; fi
echo "every step has finished on the booted hosts"
