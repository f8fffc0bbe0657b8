#!/usr/bin/env bash
# Builds a Debian 13 in DIR, with those packages of Debian's image for EC2 that matter to the trial.
#   tests/trial/booted/image.sh DIR
# The hosts have no internet, so the packages that the trial installs are in a repository inside the image.
# shellcheck disable=SC2016
set -euo pipefail

packages=(awscli cloud-init openssh-server ca-certificates curl ethtool sudo libpam-systemd dbus systemd-resolved libnss-myhostname
    netplan.io unattended-upgrades apt-utils init iptables linux-sysctl-defaults netbase systemd-timesyncd)
mirror="$(apt-get indextargets --format '$(REPO_URI) $(RELEASE)' 'Origin: Debian' | awk '$2 ~ /^[a-z]+$/ && !found++ { print $1 }')"
mmdebstrap --variant=minbase --include="${packages[*]}" --dpkgopt=force-unsafe-io \
    --customize-hook='chroot "$1" apt-get clean' \
    --customize-hook='chroot "$1" apt-get install --yes --download-only -o APT::Install-Recommends=true haproxy chrony nftables' \
    --customize-hook='mkdir "$1/srv/repo" && mv "$1"/var/cache/apt/archives/*.deb "$1/srv/repo"' \
    --customize-hook='chroot "$1" sh -c "cd /srv/repo && apt-ftparchive packages . >Packages"' \
    trixie "$1" "deb $mirror trixie main"

cd "$1"
rm -f etc/apt/sources.list.d/* etc/ssh/ssh_host_*
: >etc/machine-id
echo 'deb [trusted=yes] file:/srv/repo ./' >etc/apt/sources.list
cat >etc/cloud/cloud.cfg.d/01_lab.cfg <<'END'
datasource_list: [NoCloud]
network: {config: disabled}
apt: {preserve_sources_list: true}
system_info: {default_user: {name: admin, shell: /bin/bash, sudo: ["ALL=(ALL) NOPASSWD:ALL"], groups: [adm, sudo]}}
END
chroot . systemctl enable systemd-networkd
