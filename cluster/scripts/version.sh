#!/usr/bin/env bash
# Sets vipd's version in the manifest, in both lock files, and in the examples of the README and the manual.
#   ./cluster/scripts/version.sh 0.9.0
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' cluster/scripts/version.sh; }

case "${1:-}" in -h | --help) usage && exit ;; esac
if (($# != 1)) || [[ ! "$1" =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]]; then
    echo "error: \"$*\" is not a version with three numbers" >&2
    echo "next: ./cluster/scripts/version.sh MAJOR.MINOR.PATCH" >&2
    exit 2
fi
new="$1"
old="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)"
pattern="${old//./\\.}"

sed -i "0,/^version = \"$pattern\"$/s//version = \"$new\"/" Cargo.toml
# Another crate may have the same version, so only the line below one of our names changes.
sed -i -E "/^name = \"(vip(d|ctl)(-[a-z]+)*|vip-lab)\"$/{n;s/\"$pattern\"/\"$new\"/}" Cargo.lock tests/fuzz/Cargo.lock
# The names of the packages, the column VERSION of `vipctl status`, and the README's link to the changelog.
sed -i -E -e "s/(vipd[-_])$pattern/\1$new/g" -e "s/  $pattern( |$)/  $new\1/" \
    -e "s/\[version [0-9.]+\]\(CHANGELOG/[version ${new%.*}](CHANGELOG/" README.md docs/*.md
echo "the version was $old, and is now $new"
