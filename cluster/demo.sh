#!/usr/bin/env bash
# Runs the demo on a Debian machine. It installs what is missing, and runs `vip-lab demo`, which brings up three zones,
# breaks them and takes them down again.
#   ./cluster/demo.sh [OPTION...]   the options are those of `vip-lab demo --help`
# In a release's archive, vip-lab is beside this script. In a checkout the script builds it, which needs Rust.
set -euo pipefail
case " $* " in *" -h "* | *" --help "*) exec sed -En '2,/^set /s/^# ?//p' "$0" ;; esac
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
cd "$here/.."
if [[ -x "$here/vip-lab" ]]; then programs="$here"; else programs="${CARGO_TARGET_DIR:-target}/debug"; fi
# Programs like nft are in these directories, which other users than root may not have in their PATH.
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

build() {
    setup_toolchain
    setup build-essential
    if [[ ! -x "$programs/vipd" ]]; then
        echo "demo: building; the first build takes some minutes on two cores" >&2
    fi
    cargo build --workspace --bins
}

if [[ -z "${VIP_LAB_LOGS:-}" ]]; then
    # shellcheck source=cluster/setup.sh
    source "$here/setup.sh"
    if ((EUID != 0)) && ! unshare -rnm true; then
        echo "demo: this machine lets you make no user namespace; run the demo as root, or see the sysctls" >&2
        echo "      kernel.unprivileged_userns_clone and kernel.apparmor_restrict_unprivileged_userns" >&2
        exit 1
    fi
    setup haproxy iproute2 nftables
    if [[ "$programs" != "$here" ]]; then build; fi
    if ((EUID != 0)); then
        echo "demo: you are not root; going on in a user namespace (unshare -rnm) with a /run of its own" >&2
        # That /run disappears with the namespace, and the logs must not.
        VIP_LAB_LOGS="$(mktemp -d "${TMPDIR:-/tmp}/vip-lab.XXXXXX")"
        export VIP_LAB_LOGS
        exec unshare -rnm -- "$here/demo.sh" "$@"
    fi
else
    mount -t tmpfs tmpfs /run
    set -- --dir "$VIP_LAB_LOGS" "$@"
fi

exec "$programs/vip-lab" demo "$@"
