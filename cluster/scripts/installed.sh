#!/usr/bin/env bash
# vipd as its users have it, outside of a checkout: cargo install from a git repository, and then a move of the VIP in
# the lab with those programs.
#   ./cluster/scripts/installed.sh [URL]     this checkout's last commit
# It takes a quarter of an hour on two cores, because it builds everything anew.
# Needs root, ip, nft and haproxy (./cluster/setup.sh haproxy iproute2 nftables).
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
setup_toolchain
target="${CARGO_TARGET_DIR:-$PWD/target}"
cargo build --workspace --bin vip-lab

work="$(mktemp -d)"
name="inst$((BASHPID % 10000))"
lab() { "$target/debug/vip-lab" --name "$name" --dir "$work/lab" "$@"; }
trap 'lab down >/dev/null 2>&1 || true; rm -rf "$work"' EXIT

# In a build directory that has been used before, cargo would install what it has built from another commit. To cargo, every git
# repository is on the network, also one on this disk.
(
    cd "$work"
    time RUSTC_WRAPPER='' CARGO_NET_OFFLINE=false CARGO_TARGET_DIR="$work/build" cargo install --git "${1:-file://$OLDPWD}" --locked --root "$work" vipd
)
[[ "$(ls "$work/bin")" == $'vipctl\nvipd' ]]

lab up --vipd "$work/bin/vipd" >/dev/null
vipctl() { lab ns az-a -- "$work/bin/vipctl" --endpoint "unix:$work/lab/az-a/admin.sock" "$@"; }
vipctl in-service --all --wait 30s
if [[ "$(vipctl status)" == *" owner az-b "* ]]; then to=c; else to=b; fi
vipctl transfer-leader --to "az-$to"
if lab routes | grep -o 'eni-0[a-z]' | grep -qv "eni-0$to"; then
    lab routes >&2
    echo "error: a route does not point at az-$to" >&2
    exit 1
fi
echo "vipd moves the VIP when it is installed by cargo install"
