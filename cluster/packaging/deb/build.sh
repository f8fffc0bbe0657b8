#!/usr/bin/env bash
# Builds the Debian package of the programs that are built already:
#   ./cluster/packaging/deb/build.sh [PROFILE [DIR]]     dev, target/debian
# Needs dpkg-dev (./cluster/setup.sh dpkg-dev). Prints the package's path.
# For another architecture, CARGO_BUILD_TARGET names the target, and EMULATOR the program that runs its programs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
umask 022

for tool in dpkg-deb dpkg-architecture readelf; do
    if ! command -v "$tool" >/dev/null; then
        echo "error: $tool is missing" >&2
        echo "next: ./cluster/setup.sh dpkg-dev" >&2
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
        echo "next: cargo build --package vipd --bins --profile $profile" >&2
        exit 1
    fi
    # The package promises this version in cluster/packaging/deb/control.
    glibc="$(readelf --version-info --wide "$built/$program" | sed -nE 's/.*Name: GLIBC_2\.([0-9]+).*/\1/p' | sort -n | tail -n 1)"
    if ((glibc > 34)); then
        echo "warning: $program needs glibc 2.$glibc, and will not start on Amazon Linux 2023 or RHEL 9; build it on Debian 12" >&2
    fi
done

architecture="$(dpkg --print-architecture)" strip=strip
if [[ -n "${CARGO_BUILD_TARGET:-}" ]]; then
    system="${CARGO_BUILD_TARGET/-unknown-/-}"
    architecture="$(dpkg-architecture --host-type "$system" --query DEB_HOST_ARCH 2>/dev/null)" strip="$system-strip"
fi
root="$(mktemp -d)"
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
doc=usr/share/doc/vipd

# put DIRECTORY FILE...
put() { install -D -m 644 -t "$root/$1" "${@:2}"; }
# write PATH: the file's content comes from standard input.
write() { install -D -m 644 /dev/stdin "$root/$1"; }
run() { ${EMULATOR:+"$EMULATOR"} "$built/$1" "${@:2}"; }

install -D -t "$root/usr/bin" --strip --strip-program="$strip" "$built"/{vipd,vipctl}
put etc/vipd cluster/packaging/deb/{vipd.toml,notify.conf}
write etc/needrestart/conf.d/vipd-service.conf <cluster/packaging/deb/needrestart.conf
put lib/systemd/system cluster/packaging/systemd/*.service

run vipd --man | write usr/share/man/man8/vipd.8
mkdir "$root/usr/share/man/man1"
run vipctl manual "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man?/*
run vipctl completion bash | write usr/share/bash-completion/completions/vipctl
run vipctl completion zsh | write usr/share/zsh/vendor-completions/_vipctl
run vipctl completion fish | write usr/share/fish/vendor_completions.d/vipctl.fish

put $doc/examples cluster/deploy/{examples/*.toml,haproxy/haproxy.cfg,iam/policy.json,grafana/vipd.json}
put $doc/examples cluster/deploy/prometheus/{vipd-alerts,prometheus}.yml
# Released packages have the policy here too.
put $doc/cluster/iam cluster/deploy/iam/policy.json
# The pages keep their paths, so that the links between them work.
for page in README.md CONTRIBUTING.md CHANGELOG.md benches/README.md benches/results/*.* docs/*.md docs/*/*.* docs/*/*/*.*; do
    write "$doc/$page" <"$page"
done
put $doc cluster/packaging/deb/copyright

version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)-1"
size="$(du --summarize --apparent-size --block-size=1K "$root" | cut -f 1)"
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@SIZE@/$size/" cluster/packaging/deb/control |
    write DEBIAN/control
(cd "$root" && find etc -type f -printf '/%p\n' | sort) | write DEBIAN/conffiles
install -t "$root/DEBIAN" cluster/packaging/deb/{postinst,prerm,postrm}

# Compressing the tests' large programs with xz would take half a minute.
if [[ "$profile" == dev ]]; then compression=(-Zgzip -z1); else compression=(-Zxz); fi
package="$(realpath -m "$out")/vipd_${version}_$architecture.deb"
mkdir -p "$out"
dpkg-deb "${compression[@]}" --root-owner-group --build "$root" "$package" >&2
echo "$package"
