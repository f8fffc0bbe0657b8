#!/usr/bin/env bash
# Boots Debian's cloud kernels under QEMU. On each, it runs the tests of the forwarding (src/datapath/tests/relay) and a group that
# forwards and fails over.
#   ./cluster/scripts/kernels.sh [VERSION...]     5.10 6.1 6.12 6.1-without-ipv6
# It needs Debian 12 on x86-64, and about 20 minutes for each kernel. Without IPv6 only the group runs, because those tests need IPv6.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
# shellcheck source=cluster/guest/guest.sh
source cluster/guest/guest.sh

declare -A KERNELS=(
    [5.10]="bullseye linux-image-cloud-amd64"
    [6.1]="bookworm linux-image-cloud-amd64"
    [6.1-without-ipv6]="bookworm linux-image-cloud-amd64 ipv6.disable=1"
    [6.12]="bookworm linux-image-6.12-cloud-amd64"
)
(($#)) || set -- 5.10 6.1 6.12 6.1-without-ipv6
for version in "$@"; do
    if [[ -z "${KERNELS[$version]:-}" ]]; then
        echo "error: there is no kernel \"$version\"" >&2
        echo "next: name 5.10, 6.1, 6.12 or 6.1-without-ipv6, or none for all" >&2
        exit 2
    fi
done

setup_toolchain
setup qemu-system-x86 ca-certificates cpio kmod jq
files="$(mktemp -d)"
trap 'rm -rf "$files"' EXIT
cargo build --workspace --bins --test relay --message-format json-render-diagnostics |
    jq -r 'select(.executable and (.target.name | IN("vipd", "vipctl", "vip-lab", "relay"))) | "\(.target.name) \(.executable)"' |
    while read -r name path; do install -s "$path" "$files/$name"; done
install cluster/guest/{lab,scenario}.sh "$files"

results=() outcome=0
for version in "$@"; do
    read -r suite package options <<<"${KERNELS[$version]}"
    # shellcheck disable=SC2016
    command='scenario.sh || failed=1; relay --test-threads=1; exit ${failed:-0}'
    if [[ "$options" == ipv6.disable=1 ]]; then command=scenario.sh; fi
    # As the condition of an `if`, the function would go on after a failed download.
    set +e
    (
        set -e
        guest_run "$suite" "$package" "$files" "$command" "$options"
    )
    failed=$?
    set -e
    if ((failed == 0)); then
        results+=("Linux $version: passed")
    else
        results+=("Linux $version: FAILED") outcome=1
    fi
done
printf '%s\n' "${results[@]}"
exit "$outcome"
