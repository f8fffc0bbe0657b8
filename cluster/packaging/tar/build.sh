#!/usr/bin/env bash
# Makes the archive for systems without .deb and .rpm, with the files and scripts of a .deb:
#   ./cluster/packaging/tar/build.sh PACKAGE.deb [DIR]     beside the .deb
# Needs dpkg-dev (./cluster/setup.sh dpkg-dev). Prints the archive's path.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if [[ ! -f "${1:-}" ]]; then
    echo "error: there is no package \"${1:-}\"" >&2
    echo "next: build it with ./cluster/deb/build.sh, and name the path that this prints" >&2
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
mkdir -p "$out"
tar --create --gzip --owner=0 --group=0 --directory="$work" --file="$out/$name.tar.gz" "$name"
echo "$out/$name.tar.gz"
