#!/usr/bin/env bash
# Boots a Debian kernel under QEMU and runs a command in it. kernels.sh and arm64.sh in cluster/scripts source this file.
# The guest has no network device and no disk. Its root is an initramfs of unpacked Debian packages.

guest_cache="${XDG_CACHE_HOME:-$HOME/.cache}/vipd/guests"
GUEST_PACKAGES=(bash dash coreutils grep sed util-linux mount procps kmod iproute2 nftables ethtool haproxy curl jq python3)
# The time after which a guest counts as hung. A run takes about a third of it.
GUEST_TIMEOUT_S=3600
# For each architecture, the serial console and the emulator. Graviton2 has Neoverse N1 cores.
declare -A GUEST_MACHINES=(
    [amd64]="ttyS0 qemu-system-x86_64 -machine q35 -cpu qemu64"
    [arm64]="ttyAMA0 qemu-system-aarch64 -machine virt -cpu neoverse-n1"
)

# guest_apt SUITE ARCH ARGUMENTS...: runs apt-get for SUITE as if nothing were installed, with this machine's mirrors.
guest_apt() {
    local dir="$guest_cache/apt-$1-$2"
    local options=(-qq -o "Dir::State=$dir" -o "Dir::State::status=$dir/status" -o "Dir::Cache=$dir"
        -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=- -o APT::Sandbox::User=root
        -o "APT::Architecture=$2" -o "APT::Architectures=$2" -o Acquire::Check-Valid-Until=false)
    if [[ ! -f "$dir/ready" ]]; then
        mkdir -p "$dir"/{lists,archives}/partial
        touch "$dir/status"
        # shellcheck disable=SC2016
        apt-get indextargets --format '$(REPO_URI) $(RELEASE)' 'Origin: Debian' | sort -u |
            sed -nE "s#^(\S+) [a-z]+(-security)?\$#deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \1 $1\2 main#p" >"$dir/sources.list"
        # The security updates of older releases leave the mirrors.
        if [[ "$1" != bookworm ]]; then sed -i '/-security /d' "$dir/sources.list"; fi
        apt-get "${options[@]}" update >&2
        touch "$dir/ready"
    fi
    apt-get "${options[@]}" "${@:3}"
}

# guest_packages SUITE ARCH PACKAGE...: lists the packages and what they depend on.
guest_packages() {
    guest_apt "$1" "$2" install --simulate --no-install-recommends "${@:3}" | awk '$1 == "Inst" { print $2 }'
}

# guest_unpack DIRECTORY SUITE ARCH PACKAGE...: unpacks the packages and what they depend on, unless the directory exists.
# A kernel package brings only its image and its modules.
guest_unpack() {
    [[ -d "$1" ]] && return
    local part="$1.part" name packages
    echo "guest: unpacking ${*:4} of Debian $2 for $3" >&2
    packages="$(guest_packages "${@:2}")"
    if [[ "$4" == linux-image-* ]]; then packages="$(grep '^linux-\(image\|modules\|binary\)-' <<<"$packages")"; fi
    rm -rf "$part"
    mkdir -p "$part"/{debs,usr/{bin,sbin,lib,lib64}}
    for name in bin sbin lib lib64; do ln -s "usr/$name" "$part/$name"; done
    # shellcheck disable=SC2086
    (cd "$part/debs" && guest_apt "$2" "$3" download $packages)
    for name in "$part"/debs/*.deb; do
        dpkg-deb --fsys-tarfile "$name" | tar -x --keep-directory-symlink -C "$part" --exclude=./usr/share/{doc,man,locale}
    done
    rm -r "$part/debs"
    mv "$part" "$1"
}

# guest_run SUITE KERNEL FILES COMMAND [OPTIONS]: boots the package KERNEL of SUITE, whose name ends with the architecture. The
# guest has the programs of Debian 12, and the directory FILES as /vipd, where COMMAND runs. Succeeds if COMMAND does.
# OPTIONS go to the kernel's command line.
guest_run() {
    local arch="${2##*-}" machine work image outcome=0
    local kernel="$guest_cache/$2-$1" system="$guest_cache/system-$arch"
    read -ra machine <<<"${GUEST_MACHINES[$arch]}"
    guest_unpack "$system" bookworm "$arch" "${GUEST_PACKAGES[@]}"
    guest_unpack "$kernel" "$1" "$arch" "$2"
    image="$(echo "$kernel"/boot/vmlinuz-*)"
    depmod -b "$kernel" "${image##*/vmlinuz-}"

    work="$(mktemp -d)"
    mkdir "$work/root"
    cp -a "$3" "$work/root/vipd"
    install "$(dirname "${BASH_SOURCE[0]}")/init.sh" "$work/root/init"
    # The AWS SDK needs root certificates, even for the lab's plain HTTP.
    install -D /etc/ssl/certs/ca-certificates.crt "$work/root/etc/ssl/certs/ca-certificates.crt"
    echo "$4" >"$work/root/command"
    {
        guest_archive "$system" .
        guest_archive "$kernel" usr/lib/modules
        guest_archive "$work/root" .
    } >"$work/initramfs"

    # With -icount the guest's clock counts instructions. So timeouts hold however slow or busy this machine is.
    timeout --foreground "$GUEST_TIMEOUT_S" "${machine[@]:1}" -accel tcg -m 4G \
        -icount shift=0,sleep=off -rtc clock=vm -nic none -display none -monitor none -serial stdio -no-reboot \
        -kernel "$image" -initrd "$work/initramfs" -append "console=${machine[0]} quiet panic=-1 mitigations=off ${5:-}" </dev/null |
        sed -u 's/\r$//' | tee "$work/console" || outcome=1
    grep -qx 'guest: the command has exited with 0' "$work/console" || outcome=1
    rm -rf "$work"
    return "$outcome"
}

# guest_archive DIRECTORY PATH: prints a cpio archive of PATH. An initramfs may consist of several such archives.
guest_archive() {
    (cd "$1" && find "$2" | cpio --quiet --create --format=newc)
}
