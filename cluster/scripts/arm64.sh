#!/usr/bin/env bash
# Builds the programs and the packages for arm64, and prints the packages' paths. It needs Debian 12 on x86-64, and rustup.
#   ./cluster/scripts/arm64.sh
#   ./cluster/scripts/arm64.sh --test    as root; then runs the programs of the .deb under QEMU. A group forms, forwards
#                                        and fails over, and another opens data directories that x86-64 has written
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
# shellcheck source=cluster/guest/guest.sh
source cluster/guest/guest.sh

TRIPLE=aarch64-unknown-linux-gnu
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

if [[ -n "$*" && "$*" != --test ]]; then
    echo "error: there is no option \"$*\"" >&2
    echo "next: ./cluster/scripts/arm64.sh, or ./cluster/scripts/arm64.sh --test" >&2
    exit 2
fi

# Prints the path of the .deb.
build() {
    if [[ ! -d "$(rustc --print target-libdir --target "$TRIPLE")" ]]; then rustup target add "$TRIPLE" >&2; fi
    export CARGO_BUILD_TARGET="$TRIPLE" CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    # In one build, the lab's features of the libraries would reach vipd.
    cargo build --locked --package vipd --profile dist --bins
    cargo build --locked --package vip-lab --profile dist
    EMULATOR=qemu-aarch64 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu ./cluster/packaging/deb/build.sh dist
}

# Without this option, a function in $(...) would go on after a failed command.
shopt -s inherit_errexit
setup_toolchain
setup build-essential gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user dpkg-dev rpm
deb="$(build)"
echo "$deb"
./cluster/packaging/rpm/build.sh "$deb"
./cluster/packaging/tar/build.sh "$deb" "$target/debian" "$target/$TRIPLE/dist/vip-lab"
(($#)) || exit 0

setup qemu-system-arm ca-certificates cpio kmod jq haproxy iproute2 nftables ethtool curl
files="$(mktemp -d)"
trap 'rm -rf "$files"' EXIT
dpkg-deb --fsys-tarfile "$deb" | tar -x -C "$files" --strip-components=3 ./usr/bin/{vipd,vipctl}
install "$target/$TRIPLE/dist/vip-lab" cluster/guest/{lab,scenario,stored}.sh "$files"
cargo build --workspace --bins
PATH="$target/debug:$PATH" cluster/guest/stored.sh write "$files/x86-64"
guest_run bookworm linux-image-cloud-arm64 "$files" 'scenario.sh; stored.sh open x86-64'
echo "arm64: passed"
