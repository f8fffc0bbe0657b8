#!/usr/bin/env bash
# Builds a release on Debian 12 for x86-64: the .deb, the .rpm and the archive for amd64 and arm64, and SHA256SUMS.
#   ./cluster/release.sh          prints the directory with these files
#   ./cluster/release.sh vX.Y.Z   the same, if that tag is this checkout's version
#   ./cluster/release.sh deb      builds only the .deb for this machine, and prints its path
set -euo pipefail
case " $* " in *" -h "* | *" --help "*) exec sed -En '2,/^set /s/^# ?//p' "$0" ;; esac
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh

version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)"
if [[ -n "$*" && "$*" != deb && "$*" != "v$version" ]]; then
    echo "error: \"$*\" is not this checkout's version, v$version" >&2
    echo "next: set the version with ./cluster/scripts/version.sh before you tag, or run ./cluster/release.sh without an argument" >&2
    exit 2
fi

setup_toolchain
setup build-essential dpkg-dev

# Prints the path of the .deb.
build_deb() {
    cargo build --locked --package vipd --profile dist --bins
    cluster/packaging/deb/build.sh dist
}

if [[ "$*" == deb ]]; then
    build_deb
    exit
fi

setup rpm
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
files="$(
    # arm64 needs more tools. It comes first, so that a missing one shows at once.
    cluster/scripts/arm64.sh
    deb="$(build_deb)"
    echo "$deb"
    cluster/packaging/rpm/build.sh "$deb"
    cargo build --locked --package vip-lab --profile dist
    cluster/packaging/tar/build.sh "$deb" "$target/debian" "$target/dist/vip-lab"
)"
out="$target/vipd-$version"
rm -rf "$out"
mkdir "$out"
xargs --delimiter '\n' cp --target-directory "$out" <<<"$files"
(cd "$out" && sha256sum vipd* >SHA256SUMS)
echo "$out"
