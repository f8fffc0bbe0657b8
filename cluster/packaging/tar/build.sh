#!/usr/bin/env bash
# Makes the archive for systems without .deb and .rpm, with the files and scripts of a .deb:
#   ./cluster/packaging/tar/build.sh PACKAGE.deb [DIR [VIP-LAB]]     beside the .deb
# With the program vip-lab, the archive also has a demo that needs no Rust.
# Needs dpkg-dev (./cluster/setup.sh dpkg-dev). Prints the archive's path.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if [[ ! -f "${1:-}" ]]; then
    echo "error: there is no package \"${1:-}\"" >&2
    echo "next: build it with ./cluster/packaging/deb/build.sh, and name the path that this prints" >&2
    exit 2
fi
deb="$(realpath "$1")"
out="$(realpath -m "${2:-$(dirname "$deb")}")"
version="$(dpkg-deb --field "$deb" Version)"
name="vipd-${version%-*}-linux-$(dpkg-deb --field "$deb" Architecture)"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
mkdir "$work/$name"
dpkg-deb --extract "$deb" "$work/$name/root"
dpkg-deb --control "$deb" "$work/control"
cp "$work/control/"{postinst,prerm,postrm} "$work/$name/"
install -m 755 "$here/install.sh" "$work/$name/"
if [[ -n "${3:-}" ]]; then
    # vip-lab looks for vipd and vipctl beside itself. install.sh leaves this directory out.
    install -D -t "$work/$name/lab" "$3" "$here"/../../{demo,setup}.sh
    ln -s ../root/usr/bin/{vipd,vipctl} "$work/$name/lab"
fi
mkdir -p "$out"
tar --create --gzip --owner=0 --group=0 --directory="$work" --file="$out/$name.tar.gz" "$name"
echo "$out/$name.tar.gz"
