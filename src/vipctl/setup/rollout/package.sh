# shellcheck shell=sh
# The steps of vipctl rollout package on a host. The arguments are the step, and deb or rpm. The standard input is the package.
#
# These steps are not in the host's vipctl, because they replace it, and it may be broken. They call dpkg and rpm, and not apt and
# dnf, whose hooks may restart HAProxy, or install it on a witness.
set -eu
export LC_ALL=C
step=$1 format=$2 package=$(readlink /proc/$$/fd/0)
exec </dev/null

# fail CAUSE NEXT
fail() {
    printf 'cause=%s\nnext=%s\n' "$(printf %s "$1" | tr '\n' ' ')" "$2"
    exit 1
}

installed_version() {
    if [ "$format" = deb ]; then
        dpkg-query --show --showformat '${Version}' vipd
    else
        rpm --query --queryformat '%{VERSION}-%{RELEASE}' vipd
    fi
}

runs_installed_program() { cmp -s "/proc/$(systemctl show --property MainPID --value vipd)/exe" /usr/bin/vipd; }

check() {
    before=$(installed_version 2>/dev/null) || before=''
    [ -n "$before" ] || fail "the host's vipd is not from a .$format" "name the package for that host, or leave the host out with --skip"
    if [ "$format" = deb ]; then
        about=$(dpkg-deb --fsys-tarfile "$package" 2>&1 >/dev/null &&
            dpkg-deb --show --showformat '${Package} ${Version} ${Architecture}' "$package" 2>&1) ||
            fail "the package is damaged: $about" "download it again"
        architecture=$(dpkg --print-architecture)
    else
        about=$(rpm --query --nosignature --queryformat '%{NAME} %{VERSION}-%{RELEASE} %{ARCH}' --package "$package" 2>&1) ||
            fail "the package is damaged: $about" "download it again"
        architecture=$(uname -m)
    fi
    [ "${about%% *}" = vipd ] || fail "the file is the package ${about%% *}" "name a package of vipd"
    [ "${about##* }" = "$architecture" ] ||
        fail "the package is for ${about##* }, but the host is $architecture" "name the package for that host, or leave the host out with --skip"
    # vipctl itself decides about a downgrade, because the member may not run the version that is installed.
    [ "$format" = deb ] || said=$(rpm --upgrade --replacepkgs --oldpackage --test "$package" 2>&1) ||
        fail "rpm would refuse the package: $said" "repair that, and run the command again"
    version=${about#* }
    echo "version=${version% *}"
}

install_package() {
    before=$(installed_version)
    if [ "$format" = deb ]; then
        selection=$(dpkg --get-selections vipd)
        set -- dpkg --force-confdef --force-confold --install
    else
        set -- rpm --upgrade --replacepkgs --oldpackage
    fi
    said=$(DEBIAN_FRONTEND=noninteractive "$@" "$package" 2>&1) ||
        fail "$1 has failed: $(printf '%s\n' "$said" | tail -n 6)" "repair that, and run the command again"
    # The installation has ended a hold, which keeps automatic updates away from vipd.
    case ${selection:-} in *hold) echo "$selection" | dpkg --set-selections ;; esac
    if [ "$(installed_version)" = "$before" ] && runs_installed_program; then echo is_running=yes; fi
    said=$(vipd --check 2>&1) ||
        fail "the new vipd refuses the configuration, so vipd was not restarted: $said" "correct /etc/vipd/vipd.toml there, and run the command again"
}

restart() {
    said=$(systemctl restart vipd 2>&1) || fail "systemctl restart vipd has failed: $said" "read journalctl -u vipd there"
    verify
}

verify() { runs_installed_program || fail "vipd.service does not run the package's /usr/bin/vipd" "see systemctl cat vipd there"; }

case $step in
check) check ;;
install) install_package ;;
restart) restart ;;
verify) verify ;;
esac
