#!/usr/bin/env bash
# Runs a test program without privileges, so that CI notices a test of plain `cargo test` that needs root.
#   unprivileged.sh PROGRAM [ARGUMENT...]
# Root becomes `nobody`. The checkout and the build directory may lie in root's home, so a private mount namespace
# makes those two reachable. No permission on the machine changes.
set -euo pipefail
scripts="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)"
if ((EUID != 0)); then exec "$scripts/run-tests.sh" "$@"; fi

as_nobody() { setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups "$@"; }

# expose DIRECTORY DESCRIPTOR: covers the part of the path that only root may enter, and mounts the entries again.
expose() {
    local parent="$1" closed='' entry
    until as_nobody test -x "$parent"; do closed="$parent" parent="$(dirname "$parent")"; done
    if [[ -z "$closed" ]]; then return 0; fi
    if [[ -d "$closed" ]]; then mount -t tmpfs -o mode=755 none "$closed"; fi
    mkdir -p "$1"
    for entry in "/proc/self/fd/$2"/*; do
        if [[ -d "$entry" ]]; then mkdir "$1/${entry##*/}"; else touch "$1/${entry##*/}"; fi
        mount --no-canonicalize --bind "$entry" "$1/${entry##*/}"
    done
}

checkout="$(realpath "$scripts/../..")"
if [[ "$1" == --in-namespace ]]; then
    shift
    umask 022
    shopt -s dotglob
    # A test program is PROFILE/build/PACKAGE/HASH/out/NAME, and runs the programs in PROFILE.
    programs="$(realpath "${1%/build/*}")"
    # The descriptors still lead to both directories when a common parent is covered.
    exec 3<"$checkout" 4<"$programs"
    expose "$checkout" 3
    expose "$programs" 4
    exec 3<&- 4<&-
    # Leave the covered directory for its new mount.
    cd "$PWD"
elif ! as_nobody test -x "$checkout" -a -x "$1"; then
    exec unshare --mount "$0" --in-namespace "$@"
fi

unset TMPDIR XDG_CACHE_HOME XDG_CONFIG_HOME
home="$(as_nobody mktemp -d)"
trap 'rm -rf "$home"' EXIT
# Git refuses another user's repository.
git config --file "$home/.gitconfig" safe.directory "$checkout"
HOME="$home" USER=nobody PATH=/usr/local/bin:/usr/bin:/bin as_nobody "$scripts/run-tests.sh" "$@"
