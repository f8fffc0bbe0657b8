# shellcheck shell=bash disable=SC2154,SC2034
# The trial against vip-lab, with the functions of aws.sh. It tests the trial itself, and proves nothing about AWS.

# The lab's only frontend has no keepalives.
PORT=8080 IDLE_PORT=8080
RECOVERY_S=60 HOLD_S=3 WATCH_S=8 SHUTDOWN_S=15 REST_S=10 TERMINATION_WAIT_S=3 DRILLS=2

lab() { vip-lab --name "$id" --dir "/dev/shm/$id" "$@" 9>&-; }

site_name() { echo "It ran against **vip-lab**, with calls of 150 ms and routes that follow 1 s later. The script itself played Auto Scaling. So this page says nothing about AWS."; }

site_prepare() {
    ((EUID == 0)) || refuse "the lab needs root" "run it as root"
    command -v vip-lab >/dev/null || refuse "vip-lab is not in PATH" "run ./cluster/demo.sh once, and add target/debug to PATH"
    need vipctl haproxy nft ss curl
}

site_resume() { site_prepare; }
site_is_usable() { lab status >/dev/null || give_up "the lab is gone"; }

# The lab needs neither an account nor a network.
site_rehearse() { :; }
site_connect() { :; }
site_await() { :; }
site_await_api() { :; }
site_check_hosts() { :; }

site_create() {
    lab up --mtu 9001 --zone-clients --elastic-ips 1 --set policy.min_hold_s=2 --set policy.shutdown_wait_s=3 \
        --set "health.service_ports=[$PORT]" --set 'health.required_backends=["vip"]'
    lab ec2 delay 150
    lab ec2 lag 1000
}

site_save() {
    local member
    for member in "${MEMBERS[@]}"; do
        on "$member" vipctl --endpoint "unix:/dev/shm/$id/$member/admin.sock" report \
            --config "/dev/shm/$id/$member/vipd.toml" --out "$dir/reports/$member.tar.gz"
    done
}

site_destroy() {
    if [[ -d "/dev/shm/$id" ]]; then lab down >"$dir/logs/destroy.log" 2>&1 || return; fi
    rm -rf "/dev/shm/$id" "$dir/private"
}

on() { lab ns "$1" -- "${@:2}"; }
on_client() { on client "$@"; }

ctl_on() {
    local member endpoints=()
    for member in "${MEMBERS[@]}"; do endpoints+=(--endpoint "unix:/dev/shm/$id/$member/admin.sock"); done
    on "$1" vipctl "${endpoints[@]}" "${@:2}"
}
ctl() { ctl_on client "$@"; }
ctl_outside() { ctl_on internet "$@"; }

track() { lab security-groups track; }
untrack() { lab security-groups untrack; }
kill_haproxy() { lab kill "$1" --only haproxy; }
start_haproxy() { lab start "$1" --only haproxy; }
restart_haproxy() { kill_haproxy "$1" && start_haproxy "$1"; }
block_ec2() { for member in "${MEMBERS[@]}"; do lab cut "$member" --from ec2; done; }
unblock_ec2() { for member in "${MEMBERS[@]}"; do lab heal "$member"; done; }
isolate_host() { lab cut "$1"; }
reconnect_host() { lab heal "$1"; }
shutdown_wait_s() { sed -n 's/^shutdown_wait_s = //p' "/dev/shm/$id/az-a/vipd.toml"; }
stop_host() { lab shut-down "$1"; }
start_host() { lab heal "$1" && lab start "$1"; }
reboot_host() { stop_host "$1" && sleep 2 && start_host "$1"; }
change_type() { reboot_host "$1"; }
power_off() { lab cut "$1" && lab kill "$1"; }
crash_host() { power_off "$1" && sleep 5 && start_host "$1"; }
prepare_to_lose() { :; }
terminate_host() { stop_host "$1"; }

scale_in() {
    lab notice "$1" termination
    hook_began=$SECONDS
    on "$1" vipctl --endpoint "unix:/dev/shm/$id/$1/admin.sock" await-termination --wait "${TERMINATION_WAIT_S}s"
    stop_host "$1"
    lab notice "$1" none
}

# The lab has no Auto Scaling, so this launches the successor itself.
has_successor() { rm -r "/dev/shm/$id/$1/data" && start_host "$1"; }

use_elastic_ip() {
    lab config --set "vip.elastic_ips=$([[ "$1" == no ]] || echo '["eipalloc-01"]')"
    for member in "${MEMBERS[@]}"; do lab stop "$member" --only vipd && lab start "$member" --only vipd; done
}

use_zonal_routing() {
    lab config --set 'vip.routing="zonal"'
    lab status | jq '.processes[] | select(.process == "vipd").pid' | xargs kill -HUP
}

try_scripts() { give_up "the lab has neither IAM nor security groups to change"; }
