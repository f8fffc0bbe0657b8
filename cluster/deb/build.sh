#!/usr/bin/env bash
# Builds the Debian package of the programs that are built already:
#   ./cluster/deb/build.sh [PROFILE [DIR]]     dev, target/debian
# Needs cargo-deb and dpkg-dev (./cluster/setup.sh cargo-deb dpkg-dev). Prints the package's path.
# For another architecture, CARGO_BUILD_TARGET names the target, and EMULATOR the program that runs its programs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
PATH="$(setup_tools_dir)/bin:$PATH"

for tool in cargo-deb readelf; do
    if ! command -v "$tool" >/dev/null; then
        echo "error: $tool is missing" >&2
        echo "next: ./cluster/setup.sh cargo-deb dpkg-dev" >&2
        exit 1
    fi
done
profile="${1:-dev}"
target="${CARGO_TARGET_DIR:-target}"
out="${2:-$target/debian}"
built="$target${CARGO_BUILD_TARGET:+/$CARGO_BUILD_TARGET}"
if [[ "$profile" == dev ]]; then built+=/debug; else built+="/$profile"; fi
for program in vipd vipctl; do
    if [[ ! -x "$built/$program" ]]; then
        echo "error: $built/$program is missing" >&2
        echo "next: cargo build --workspace --bins --profile $profile" >&2
        exit 1
    fi
    # The package promises this version in Cargo.toml.
    glibc="$(readelf --version-info --wide "$built/$program" | sed -nE 's/.*Name: GLIBC_2\.([0-9]+).*/\1/p' | sort -n | tail -n 1)"
    if ((glibc > 34)); then
        echo "warning: $program needs glibc 2.$glibc, and will not start on Amazon Linux 2023 or RHEL 9; build it on Debian 12" >&2
    fi
done

# What the programs say of themselves; cluster/deb/made is where Cargo.toml looks for it.
made=cluster/deb/made
rm -rf "$made"
mkdir -p "$made/man" "$out"
run() { ${EMULATOR:+"$EMULATOR"} "$built/$1" "${@:2}"; }
run vipd --man >"$made/man/vipd.8"
run vipctl manual "$made/man"
for shell in bash zsh fish; do
    run vipctl completion "$shell" >"$made/vipctl.$shell"
done
exec cargo-deb --no-build --profile "$profile" ${CARGO_BUILD_TARGET:+--target "$CARGO_BUILD_TARGET"} --output "$out/"
