#!/usr/bin/env bash
# Runs the trial's idle client against the haproxy.cfg of the trial's hosts. Prints how many packets the connection carried
# while a connection to the main frontend got two keepalives, and then whether it has survived.
#   tests/trial/idle.sh HAPROXY
# shellcheck disable=SC2154
set -euo pipefail

# Every process and file ends with these namespaces.
if [[ "$1" != --isolated ]]; then
    exec timeout --signal KILL 60 unshare --net --mount --pid --fork --kill-child "$0" --isolated "$1"
fi
trial="$(cd "$(dirname "$0")/../../cluster/trial" && pwd)"
mount -t tmpfs tmpfs /run
ip link set lo up
cd /run

# shellcheck source=cluster/trial/steps.sh
source "$trial/steps.sh"
eval "$(grep '^PORT=' "$trial/aws.sh")"

await() { until "$@"; do sleep 0.5; done; }
listens() { [[ -n "$(ss -Hltn sport = ":$1")" ]]; }
has_responded() { [[ "$(ss -Htni state established sport = ":$1")" == *bytes_acked* ]]; }
packets() { nft --json list counter inet trial "$1" | jq '.nftables[].counter.packets // empty'; }
has_two_keepalives() { (($(packets main) >= 4)); }

sed -n '/^global$/,/^END$/p' "$trial/host.sh" | grep -vE '^END$|^ *(user|group|stats) ' >haproxy.cfg
"$2" -db -f haproxy.cfg >&2 &
await listens "$IDLE_PORT"
await listens "$PORT"

mkfifo rest
bash -c "$IDLE_CLIENT" 127.0.0.1 "$IDLE_PORT" <rest &
client=$!
exec 5>rest
await has_responded "$IDLE_PORT"
exec 4<>"/dev/tcp/127.0.0.1/$PORT"

nft --file - <<END
table inet trial {
    counter idle {}
    counter main {}
    chain count {
        type filter hook output priority 0
        tcp sport $IDLE_PORT counter name idle
        tcp dport $IDLE_PORT counter name idle
        tcp sport $PORT counter name main
        tcp dport $PORT counter name main
    }
}
END
await has_two_keepalives
echo "$(packets idle) packets"
echo >&5
wait "$client"
