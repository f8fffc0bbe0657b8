#!/usr/bin/env bash
# A lab with timings for an emulated machine. The scenarios source this file. vip-lab, vipd and vipctl are in the PATH.
set -euo pipefail

VIP=192.168.77.10
PATIENCE=120

dir="$(mktemp -d)"
lab() { vip-lab --name "guest$$" --dir "$dir" "$@"; }
quietly() { lab "$@" >/dev/null; }
finish() {
    local outcome=$?
    if ((outcome != 0)); then tail -n 15 "$dir"/az-?/vipd.log || true; fi
    quietly down
    rm -rf "$dir"
}
trap finish EXIT

# eventually WHAT COMMAND...
eventually() {
    local limit=$((SECONDS + PATIENCE))
    until "${@:2}"; do
        if ((SECONDS > limit)); then
            echo "FAILED: $1"
            exit 1
        fi
        sleep 1
    done
    echo "ok: $1"
}
ctl() { lab vipctl "$1" -- --timeout 30s -o json "${@:2}"; }
is_steady() { [[ "$(ctl az-a status | jq -r .state)" == steady ]]; }
answer() { lab ns client -- curl --silent --max-time 5 "http://$VIP:8080/"; }
# is_answered_by PATTERN
# shellcheck disable=SC2053
is_answered_by() { [[ "$(answer)" == $1 ]]; }
up() {
    quietly up --heartbeat 500 --election 4000,8000 --set health.interval_ms=2000 --set health.timeout_ms=10000 \
        --set aws.attempt_timeout_ms=10000 --set policy.min_hold_s=0 "$@"
}
