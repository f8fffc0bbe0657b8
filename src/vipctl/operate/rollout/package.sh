# shellcheck shell=sh disable=SC2154 # common.sh sets $received.
# The steps of vipctl rollout package on a host. The arguments are the step, and deb or rpm.
#
# It calls dpkg and rpm, and not apt and dnf, whose hooks may restart HAProxy, or install it on a witness.
step=$1 format=$2

installed_version() {
    if [ "$format" = deb ]; then
        dpkg-query --show --showformat '${Version}' vipd
    else
        rpm --query --queryformat '%{VERSION}-%{RELEASE}' vipd
    fi
}

runs_installed_program() { cmp -s "/proc/$(systemctl show --property MainPID --value vipd)/exe" /usr/bin/vipd; }

case $step in
check)
    before=$(installed_version 2>/dev/null) || before=''
    [ -n "$before" ] || fail "the host's vipd is not from a .$format" "name the package for that host, or leave the host out with --skip"
    if [ "$format" = deb ]; then
        about=$(dpkg-deb --show --showformat '${Package} ${Version} ${Architecture}' "$received" 2>&1) ||
            fail "the package is damaged: $about" "download it again"
        architecture=$(dpkg --print-architecture)
    else
        about=$(rpm --query --nosignature --queryformat '%{NAME} %{VERSION}-%{RELEASE} %{ARCH}' --package "$received" 2>&1) ||
            fail "the package is damaged: $about" "download it again"
        architecture=$(uname -m)
    fi
    [ "${about%% *}" = vipd ] || fail "the file is the package ${about%% *}" "name a package of vipd"
    [ "${about##* }" = "$architecture" ] ||
        fail "the package is for ${about##* }, but the host is $architecture" "name the package for that host, or leave the host out with --skip"
    version=${about#* }
    fact version "${version% *}"
    ;;
install)
    before=$(installed_version)
    if [ "$format" = deb ]; then
        set -- dpkg --force-confdef --force-confold --install
    else
        set -- rpm --upgrade --replacepkgs
    fi
    said=$(DEBIAN_FRONTEND=noninteractive "$@" "$received" 2>&1) ||
        fail "$1 has failed: $(printf '%s\n' "$said" | tail -n 6)" "repair that, and run the command again"
    if [ "$(installed_version)" = "$before" ] && runs_installed_program; then fact is_running yes; fi
    said=$(vipd --check 2>&1) ||
        fail "the new vipd refuses the configuration, so vipd was not restarted: $said" "correct /etc/vipd/vipd.toml there, and run the command again"
    ;;
restart)
    said=$(systemctl restart vipd 2>&1) || fail "systemctl restart vipd has failed: $said" "read journalctl -u vipd there"
    runs_installed_program || fail "vipd.service does not run the package's /usr/bin/vipd" "see systemctl cat vipd there"
    ;;
esac
