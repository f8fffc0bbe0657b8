#!/usr/bin/env bash
# Runs the trial's `apt-get update` with the real apt, against a mirror that starts after the first try has failed.
# tests/trial/moto.sh starts this in its network namespace.
set -euo pipefail
update="$(grep 'apt-get update' "$(dirname "$0")/../../cluster/trial/host.sh")"
cd "$(mktemp -d -p .)"
mkdir -p mirror lists/partial
printf 'Package: haproxy\nVersion: 1\nArchitecture: all\n' >mirror/Packages
echo 'deb [trusted=yes] http://127.0.0.1:8001 ./' >sources.list
# With these directories, apt neither reads nor changes this machine's settings and lists.
printf 'Dir::%s "%s";\n' Etc "$PWD" State "$PWD" Cache "$PWD" >apt.conf
printf 'Acquire::%s;\n' 'Retries 0' 'http::Proxy DIRECT' >>apt.conf
echo 'APT::Sandbox::User root;' >>apt.conf
export APT_CONFIG="$PWD/apt.conf" LC_ALL=C

touch said
timeout 60 sh -ec "$update" >said 2>&1 &
apt=$!
timeout 30 sh -c 'until grep -q "Failed to fetch" said; do sleep 0.1; done'
python3 -m http.server --bind 127.0.0.1 --directory mirror 8001 &>/dev/null &
trap 'kill $!' EXIT
if ! wait "$apt" || ! grep -qs haproxy lists/*Packages; then
    cat said >&2
    echo "error: the trial's hosts do not wait for apt's mirror" >&2
    exit 1
fi
echo "trial: apt waits for its mirror"
