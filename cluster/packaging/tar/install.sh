#!/bin/sh
# Installs vipd from the directory of this script, or removes it. Both as root:
#   ./install.sh
#   ./install.sh --remove     leaves /etc/vipd and the data, as the packages do
set -eu
umask 022
cd "$(dirname "$0")"

stop() {
    echo "error: $1" >&2
    echo "next: $2" >&2
    exit 1
}

[ "$(id -u)" = 0 ] || stop "only root may install programs and units" "sudo $0 $*"
# dpkg also knows packages that were removed.
if [ "$(dpkg-query -W -f '${db:Status-Status}' vipd 2>/dev/null)" = installed ] || rpm --query vipd >/dev/null 2>&1; then
    stop "vipd is installed as a package here" "upgrade or remove it by the package manager"
fi

case "${1:-}" in
"")
    ./root/usr/bin/vipd --version >/dev/null 2>&1 ||
        stop "vipd does not start here: it needs a processor of this kind and glibc 2.34 or newer" "build it on this system (docs/SETUP.md)"
    # A configuration that is there already stays.
    (cd root && find . -type f) | while read -r file; do
        case "$file" in
        ./etc/*) [ -e "/$file" ] && continue ;;
        esac
        mkdir -p "/$(dirname "$file")"
        # Neither the user who unpacked the archive nor their umask counts.
        mode=644
        if [ -x "root/$file" ]; then mode=755; fi
        # Into its place in one step: a program that runs cannot be written over.
        install -o 0 -g 0 -m "$mode" "root/$file" "/$file.new"
        mv "/$file.new" "/$file"
    done
    sh ./postinst configure
    echo "vipd is installed, and nothing was started. Next: /usr/share/doc/vipd/docs/SETUP.md"
    ;;
--remove)
    sh ./prerm remove
    (cd root && find . -type f ! -path './etc/*') | while read -r file; do rm -f "/$file"; done
    sh ./postrm remove
    echo "vipd is removed. /etc/vipd and the data in /var/lib/private/vipd are left"
    ;;
*)
    stop "there is no option $1" "$0, or $0 --remove"
    ;;
esac
