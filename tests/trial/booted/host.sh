#!/usr/bin/env bash
# Does with a booted host what EC2 and Auto Scaling do with an instance.
#   host.sh [later] launch|run|stop|reboot|terminate|scale_in client|az-a|az-b|az-c
# With `later`, the command runs in the background.
# shellcheck disable=SC2016,SC2153
set -u
later() { setsid --fork "$0" "$@" </dev/null >>"$WORLD/hosts.log" 2>&1 3>&-; }
if [[ "$1" == later ]]; then later "${@:2}" && exit; fi

name="$2" dir="$WORLD/hosts/$2" namespace="$LAB-${2#az-}"
declare -A subnets=([az-a]=1 [az-b]=2 [az-c]=3 [client]=9)
subnet="10.0.${subnets[$name]}"
# The members have a secondary address for the Elastic IP.
if [[ "$name" == client ]]; then secondary=''; else secondary="$subnet.11/24"; fi

lab() { vip-lab --name "$LAB" "$@" >/dev/null; }
cable() { [[ "$name" == client ]] || lab "$1" "$name"; }

# await SECONDS TEST...
await() { for _ in $(seq $(($1 * 2))); do if test "${@:2}"; then return; fi; sleep 0.5; done; }

# Creates a new instance. The files of its predecessor are kept for the logs.
launch() {
    local number=1 seed="$dir/up/var/lib/cloud/seed/nocloud"
    if [[ -e "$dir" ]]; then
        number=$(($(cut -d. -f2 "$dir/id") + 1))
        mv "$dir" "$dir.$((number - 1))"
    fi
    mkdir -p "$seed" "$dir"/{work,root,up/etc/systemd/network,up/root/.aws}
    chmod 700 "$dir/up/root"
    mkfifo "$dir/sysrq"
    echo "i-$name.$number" >"$dir/id"
    cp "$WORLD/user-data.$name" "$seed/user-data"
    jq -n --arg id "i-$name.$number" --arg host "ip-${subnet//./-}-10" --arg key "$(cat "$WORLD/vipd-trial/private/ssh.pub")" \
        '{"instance-id": $id, "local-hostname": $host, "public-keys": [$key]}' >"$seed/meta-data"
    printf '[default]\nendpoint_url = http://10.0.0.2:5001\n' >"$dir/up/root/.aws/config"
    # On EC2 the secondary address comes first too: cloud-init sets it statically, and DHCP brings the primary one later.
    printf '%s\n' '[Match]' Name=eth0 '[Network]' LinkLocalAddressing=no IPv6AcceptRA=no ${secondary:+"Address=$secondary"} \
        "Address=$subnet.10/24" '[Route]' "Gateway=$subnet.1" "PreferredSource=$subnet.10" Metric=100 \
        >"$dir/up/etc/systemd/network/10-eth0.network"
    later run "$name"
}

# The network namespace outlives a boot, and a kernel's state does not.
reset_network() {
    nsenter --net="/run/netns/$namespace" sh -c 'nft flush ruleset
        ip link delete vipd7400
        ip address flush dev eth0
        ip address flush dev lo scope global
        while ip rule delete type blackhole protocol 77; do :; done
        [ -z "$0" ] || ip address add "$0" dev eth0' "$secondary" 2>/dev/null
}

BOOT='echo $$ >"$1/cgroup.procs"
    mount --bind "$CGROUPS" /sys/fs/cgroup
    mount -t overlay overlay -o "lowerdir=$IMAGE,upperdir=$0/up,workdir=$0/work" "$0/root"
    exec systemd-nspawn --quiet --directory="$0/root" --machine="$3" --network-namespace-path="/run/netns/$2" \
        --capability=CAP_NET_ADMIN --bind="$0/sysrq:/sysrq" --resolv-conf=off --timezone=off --link-journal=no \
        --kill-signal=SIGRTMIN+4 --register=no --keep-unit --boot'

# Waits for a key of sysrq, and then ends the host at once and in silence.
play_sysrq() {
    local key
    read -r key <"$dir/sysrq"
    echo "$key" >"$dir/sysrq.key"
    cable cut
    pkill -KILL --parent "$1"
}

# Boots the host, and returns when it is off.
run() {
    local nspawn cgroup="$CGROUP/$name.$RANDOM$$"
    touch "$dir/on"
    : >"$dir/sysrq.key"
    reset_network
    cable heal
    mkdir "$cgroup"
    unshare --mount --propagation private sh -ec "$BOOT" "$dir" "$cgroup" "$namespace" "$name" >>"$dir/console" 2>&1 &
    nspawn=$!
    echo "$nspawn" >"$dir/nspawn"
    play_sysrq "$nspawn" &
    wait "$nspawn"
    kill $! 2>/dev/null
    cable cut
    rm "$dir/on"
    case "$(cat "$dir/sysrq.key")" in
    b) sleep 3 && run ;;
    o) launch ;;
    esac
}

stop() {
    [[ ! -e "$dir/on" ]] || kill -TERM "$(cat "$dir/nspawn")"
    await 120 ! -e "$dir/on"
}

reboot() { stop && run; }

terminate() {
    stop
    lab notice "$name" none
    launch
}

scale_in() {
    local id
    id="$(cat "$dir/id")"
    touch "$WORLD/hooks/waits.$id"
    lab notice "$name" termination
    await 90 -e "$WORLD/hooks/idle.$id"
    touch "$WORLD/hooks/passed.$id"
    terminate
}

echo "$(date +%T) $*" >>"$WORLD/hosts.log"
case "$1" in launch | run | stop | reboot | terminate | scale_in) "$1" ;; esac
