#!/usr/bin/env bash
# Makes the .rpm of a .deb, so that both have the same files and the same scripts:
#   ./cluster/packaging/rpm/build.sh PACKAGE.deb [DIR]     beside the .deb
# Needs dpkg-dev and rpm (./cluster/setup.sh dpkg-dev rpm). Prints the package's path.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

for tool in dpkg-deb rpmbuild; do
    if ! command -v "$tool" >/dev/null; then
        echo "error: $tool is missing" >&2
        echo "next: ./cluster/setup.sh dpkg-dev rpm" >&2
        exit 1
    fi
done
if [[ ! -f "${1:-}" ]]; then
    echo "error: there is no package \"${1:-}\"" >&2
    echo "next: build it with ./cluster/packaging/deb/build.sh, and name the path that this prints" >&2
    exit 2
fi
deb="$(realpath "$1")"
out="$(realpath -m "${2:-$(dirname "$deb")}")"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
dpkg-deb --extract "$deb" "$work/root"
dpkg-deb --control "$deb" "$work/scripts"
field() { dpkg-deb --field "$deb" "$1"; }
case "$(field Architecture)" in
amd64) arch=x86_64 ;;
arm64) arch=aarch64 ;;
*) arch="$(field Architecture)" ;;
esac
version="$(field Version)"

# Where Red Hat's systems have them.
cd "$work/root"
mkdir -p usr/lib usr/share/zsh
mv lib/systemd usr/lib/systemd
rmdir lib
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
# needrestart is a tool of Debian's systems.
rm -r etc/needrestart
# There is no /run/haproxy there, and SELinux lets HAProxy make its socket here.
sed -i 's|/run/haproxy/admin\.sock|/var/lib/haproxy/admin.sock|' usr/share/doc/vipd/examples/*.{toml,cfg}

# rpm tells its scripts how many versions are installed; Debian's are told what happens.
script() {
    echo "$1"
    echo "$2"
    sed 1d "$work/scripts/$3"
}
{
    sed -e "s/@VERSION@/${version%-*}/" -e "s/@RELEASE@/${version##*-}/" -e "s/@RECOMMENDS@/$(field Recommends)/" "$here/vipd.spec"
    script %post 'set -- configure' postinst
    script %preun 'if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi' prerm
    script %postun 'if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi' postrm
    echo %files
    find . -type f -printf '/%P\n' | sort | sed -e 's|^/etc/|%config(noreplace) &|' -e 's|^/usr/share/doc/|%doc &|'
} >"$work/vipd.spec"

mkdir -p "$out"
rpmbuild -bb --quiet --target "$arch" --define "_topdir $work/rpm" --define "staged $work/root" \
    --define "_rpmdir $out" --define '_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' "$work/vipd.spec" >&2
echo "$out/vipd-${version%-*}-${version##*-}.$arch.rpm"
