#!/usr/bin/env bash
# Runs every test, from units to the lab and moto. Installs what is missing, and says so.
#   ./cluster/test.sh          all of it
#   ./cluster/test.sh quick    without the lab: nothing is installed
set -euo pipefail
cd "$(dirname "$0")/.."

mode="${1:-all}"
case "$mode" in
all | quick) ;;
*)
    echo "error: there is no mode \"$mode\"" >&2
    echo "next: ./cluster/test.sh, or ./cluster/test.sh quick" >&2
    exit 2
    ;;
esac

say() { printf '\n== %s (after %d min %02d s)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }

# shellcheck source=cluster/setup.sh
source cluster/setup.sh
setup_toolchain

if [ "$mode" = all ]; then
    if [ "$(id -u)" != 0 ]; then
        echo "error: the tests make network namespaces and mounts, which needs root" >&2
        echo "next: run it as root, or ./cluster/test.sh quick" >&2
        exit 2
    fi
    say "what the tests need"
    setup haproxy iproute2 nftables ethtool ca-certificates util-linux curl python3-venv moto awscli \
        systemd systemd-container dpkg-dev rpm promtool firewalls keepalived cargo-deb cargo-deny cargo-fuzz
fi

# beside NAME COMMAND...: runs it meanwhile, into the log NAME.log. `set -m` makes it a process group of its own, so that
# all of it can be ended. With `chrt --idle 0` a command gets the time that nobody else wants, with `nice` it gives way.
declare -A running=()
beside() {
    set -m
    "${@:2}" </dev/null >"$logs/$1.log" 2>&1 &
    running[$1]=$!
    set +m
}
# ended NAME: waits for it, and fails if it has failed.
ended() {
    local group="${running[$1]}" outcome=0
    wait "$group" || outcome=$?
    unset "running[$1]"
    tail -n "$((outcome == 0 ? 3 : 10000))" "$logs/$1.log"
    return "$outcome"
}
logs="${CARGO_TARGET_DIR:-target}"
trap 'for group in "${running[@]}"; do kill -- "-$group" 2>/dev/null || true; done' EXIT

say "format"
cargo fmt --all -- --check

say "build"
cargo build --workspace --all-targets

say "lints"
./cluster/scripts/lint.sh

if [ "$mode" = quick ]; then
    say "units, configuration, vipctl, the source's own rules"
    cargo test --workspace --lib --bins --test arrows --test config --test peers --test tls --test vipctl --test vpc
    exit 0
fi

say "what may be in the dependency tree: licences, bans, sources (deny.toml)"
./cluster/scripts/deny.sh

say "units and adapters; the simulation and the fuzz build start in the background, with logs in $logs"
# The fuzz targets and the simulation have builds of their own. They get only the time that the other tests leave.
beside simulation chrt --idle 0 ./cluster/scripts/sim.sh
beside fuzz chrt --idle 0 ./cluster/scripts/fuzz.sh --build
# Units compute, and adapters wait.
beside units nice cargo test --workspace --lib --bins --test arrows --test config --test vipctl --test vpc
cargo test --workspace --test peers --test tls --test net --test relay --test health
say "vipd-faults, with the fault points (docs/FAULTS.md)"
cargo build --workspace --features vipd/fault-points --bin vipd-faults
ended units
say "the released versions, from which the tests upgrade"
setup released

say "the lab itself"
cargo test --workspace --test lab -- --test-threads=4
say "the demo, with which the README begins"
./cluster/demo.sh
say "what ships beside the programs: alerts, the systemd unit, the Debian package on a booted systemd"
cargo test --workspace --test pack -- --test-threads=2
say "the group, end to end, on the lab's EC2 and on moto"
in_pairs=(chaos:: in_a_row a_hundred_switchovers)
# These tests load the machine.
alone=(abuse:: compare:: firewalls:: whatever_the_filter)
# These depend on timeouts that are shorter than the stalls that other labs cause. Version 0.1, for example, swaps the routes
# after 50 ms even if the kernel has not added the address yet.
alone+=(flap:: frozen_for_1_s rolling_change_of_timings before_it_can_forward members_of_0_1)
# These keep the default health timeout (DEFAULT_CHECK), so such a stall would fail an HAProxy that they have not frozen.
alone+=(a_frozen_haproxy_is_replaced whose_haproxy_is_frozen outlast_a_stall_of_haproxy costs_another_service a_stalled_haproxy)
# These lose a host's connections silently, and expect a reset for each. If HAProxy stalls at that moment, its clients are
# waiting for a response, and send nothing that could be reset (docs/FORWARDING.md).
alone+=(stopped_former_owner_expires that_dies_leaves_nobody_waiting)
# Each of the others has its own lab with slow timings. Four labs would saturate two cores.
cargo test --workspace --test e2e -- --test-threads=3 "${in_pairs[@]/#/--skip=}" "${alone[@]/#/--skip=}"
say "chaos, and moves in a row, where not one request may be lost"
cargo test --workspace --test e2e -- --test-threads=2 "${in_pairs[@]}"
say "the tests that need the machine for themselves"
cargo test --workspace --test e2e -- --test-threads=1 "${alone[@]}"
say "the group in virtual time: 1 000 seeds, and every guard taken out"
ended simulation
say "fuzz targets: ten seconds each (./cluster/scripts/fuzz.sh 3600: an hour each)"
ended fuzz
./cluster/scripts/fuzz.sh 10
say "every test has passed"
