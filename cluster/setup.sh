#!/usr/bin/env bash
# Installs what the lab and the tests need, and says so. As a program:
#   ./cluster/setup.sh haproxy iproute2 nftables python3-venv moto promtool firewalls cargo-deny cargo-fuzz released
# Sourced: setup NAME...
#
# Names are Debian packages, except for these, which go to ${XDG_CACHE_HOME:-~/.cache}/vipd and touch nothing else:
#   moto       a virtual environment with moto's EC2, against which the lab's own is checked
#   linters    ruff and mypy, which check the Python files, each in a virtual environment
#   awscli     another one with the AWS CLI, for the commands of docs/INSTALL.md; keepalived calls it in the failover benchmark
#   acme       another one with certbot, and the test CA pebble, unpacked from Debian's package
#   promtool   Prometheus, its checks and its blackbox exporter, unpacked from Debian's packages, whose services must
#              not run here
#   firewalls  firewalld and ufw, unpacked from Debian's packages, because they must not filter this machine's packets;
#              only their libraries and the program dbus-daemon are installed
#   openssh    sshd and sudo for the booted hosts, unpacked from Debian's packages, because no sshd must run here; only
#              their libraries and the client are installed
#   cargo-deny checks the dependencies against deny.toml; it is built from source, which takes a few minutes
#   cargo-fuzz runs the fuzz targets; it is built from source too
#   mdbook     builds the manual's site; it is built from source too
#   debian-13  the image of the hosts on which tests/trial/booted runs the trial; building it takes five minutes, as root
#   newest-haproxy  the newest HAProxy of Debian unstable and experimental, with its own libraries; renewed after a week
#   released   the previous release of vipd, from which the tests upgrade; it is built from the git history
set -euo pipefail

MOTO_VERSION=5.2.7
AWSCLI_VERSION=1.46.3
CERTBOT_VERSION=5.12.1
RUFF_VERSION=0.17.8
MYPY_VERSION=2.5.0
CARGO_DENY_VERSION=0.22.3
CARGO_FUZZ_VERSION=0.13.2
MDBOOK_VERSION=0.5.4
# The previous release and its commit. No older version works in a group with this one.
declare -gA RELEASED=(
    [0.12]=2707b30a2e37cafcf6a786afe64817d5a600c78c
)

# True if what the package is needed for exists, however it was installed.
setup_has() {
    local sbin_path="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
    case "$1" in
    haproxy) PATH="$sbin_path" command -v haproxy >/dev/null ;;
    iproute2) PATH="$sbin_path" command -v ip >/dev/null ;;
    nftables) PATH="$sbin_path" command -v nft >/dev/null ;;
    curl | jq | shellcheck) command -v "$1" >/dev/null ;;
    keepalived) PATH="$sbin_path" command -v keepalived >/dev/null ;;
    systemd-container) command -v systemd-nspawn >/dev/null ;;
    systemd) command -v systemd-analyze >/dev/null ;;
    rpm) command -v rpmbuild >/dev/null ;;
    dpkg-dev) command -v dpkg-shlibdeps >/dev/null ;;
    build-essential) command -v cc >/dev/null ;;
    python3-venv) python3 -c 'import ensurepip, venv' 2>/dev/null ;;
    *) dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q 'ok installed' ;;
    esac
}

setup_packages() {
    local missing=() name
    for name in "$@"; do
        setup_has "$name" || missing+=("$name")
    done
    ((${#missing[@]})) || return 0
    local sudo=()
    if ((EUID != 0)); then
        if ! command -v sudo >/dev/null; then
            echo "setup: missing: ${missing[*]}. Install them as root: apt-get install ${missing[*]}" >&2
            return 1
        fi
        sudo=(sudo)
    fi
    if ! command -v apt-get >/dev/null; then
        echo "setup: missing: ${missing[*]}. There is no apt-get here; install them by hand." >&2
        return 1
    fi
    echo "setup: installing by apt-get: ${missing[*]}" >&2
    local env=(env DEBIAN_FRONTEND=noninteractive)
    if ! "${sudo[@]}" "${env[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2; then
        echo "setup: once more, with new package lists" >&2
        "${sudo[@]}" apt-get update -qq >&2
        "${sudo[@]}" "${env[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2
    fi
}

# setup_venv NAME PROGRAM VERSION REQUIREMENT: makes a virtual environment of that version, unless it exists.
setup_venv() {
    local dir
    dir="${XDG_CACHE_HOME:-$HOME/.cache}/vipd/$1"
    if [[ "$(cat "$dir/version" 2>/dev/null)" == "$3" && -x "$dir/bin/$2" ]]; then
        return 0
    fi
    setup_packages python3-venv
    echo "setup: installing $4 from PyPI in $dir (about a minute)" >&2
    rm -rf "$dir"
    mkdir -p "$(dirname "$dir")"
    python3 -m venv "$dir"
    "$dir/bin/pip" install --quiet --disable-pip-version-check "$4" >&2
    echo "$3" >"$dir/version"
}

setup_moto() {
    setup_venv moto moto_server "$MOTO_VERSION" "moto[server,ec2]==$MOTO_VERSION"
}

setup_awscli() {
    setup_venv awscli aws "$AWSCLI_VERSION" "awscli==$AWSCLI_VERSION"
}

setup_linters() {
    setup_venv ruff ruff "$RUFF_VERSION" "ruff==$RUFF_VERSION"
    setup_venv mypy mypy "$MYPY_VERSION" "mypy==$MYPY_VERSION"
}

# The programs are then in "$(setup_tools_dir)/bin".
setup_tools_dir() {
    echo "${XDG_CACHE_HOME:-$HOME/.cache}/vipd/tools"
}

# setup_unpack DIRECTORY PACKAGE...: unpacks Debian's packages there, and runs none of their scripts.
setup_unpack() {
    if ! apt-cache show "$2" >/dev/null 2>&1; then
        if [ "$(id -u)" = 0 ]; then apt-get update -qq >&2; else sudo apt-get update -qq >&2; fi
    fi
    (
        cd "$1"
        # This runs as the present user, because apt's own cannot write there.
        apt-get download -qq -o APT::Sandbox::User=root "${@:2}" >&2
        for package in *.deb; do dpkg-deb -x "$package" .; done
        rm ./*.deb
    )
}

setup_promtool() {
    local bin dir
    bin="$(setup_tools_dir)/bin"
    if [[ -x "$bin/prometheus-blackbox-exporter" ]]; then return 0; fi
    echo "setup: taking promtool, Prometheus and its blackbox exporter out of Debian's packages, into $bin" >&2
    dir="$(mktemp -d)"
    setup_unpack "$dir" prometheus prometheus-blackbox-exporter
    install -D -m 755 -t "$bin" "$dir"/usr/bin/{promtool,prometheus,prometheus-blackbox-exporter}
    rm -rf "$dir"
}

setup_acme() {
    local bin dir
    setup_venv certbot certbot "$CERTBOT_VERSION" "certbot==$CERTBOT_VERSION"
    bin="$(setup_tools_dir)/bin"
    if [[ -x "$bin/pebble-challtestsrv" ]]; then return 0; fi
    echo "setup: taking pebble out of Debian's package, into $bin" >&2
    dir="$(mktemp -d)"
    setup_unpack "$dir" pebble
    install -D -m 755 -t "$bin" "$dir"/usr/bin/{pebble,pebble-challtestsrv}
    rm -rf "$dir"
}

# tests/pack/harness/operator.rs unpacks the result on each booted host.
setup_openssh() {
    local archive dir
    archive="$(setup_tools_dir)/openssh.tar"
    setup_packages openssh-client libwrap0
    if [[ -f "$archive" ]]; then return 0; fi
    echo "setup: unpacking Debian's packages of sshd and sudo into $archive" >&2
    dir="$(mktemp -d)"
    setup_unpack "$dir" openssh-server sudo
    mkdir -p "$(setup_tools_dir)"
    tar -C "$dir" --owner=0 --group=0 --exclude=usr/share -cf "$archive.part" usr
    mv "$archive.part" "$archive"
    rm -rf "$dir"
}

# tests/e2e/firewalls.rs lays the result over /usr and /etc in a private mount namespace.
setup_firewalls() {
    local dir name
    dir="$(setup_tools_dir)/firewalls"
    setup_packages dbus-daemon python3-dbus python3-gi gir1.2-glib-2.0 libnftables1 libxtables12 netbase procps
    if [[ -d "$dir" ]]; then return 0; fi
    echo "setup: unpacking Debian's packages of firewalld and ufw into $dir" >&2
    rm -rf "$dir.part"
    mkdir -p "$dir.part"
    setup_unpack "$dir.part" firewalld python3-firewall python3-nftables ufw iptables
    (
        cd "$dir.part"
        # Debian 12 still ships files in /lib, which is a link to /usr/lib.
        if [[ -d lib ]]; then cp -a lib usr/ && rm -r lib; fi
        # What the packages' scripts would do.
        cp usr/share/ufw/ufw.conf usr/share/ufw/iptables/*.rules etc/ufw/
        for name in ip{,6}tables{,-restore,-save}; do ln -s xtables-nft-multi "usr/sbin/$name"; done
        /usr/bin/python3 -m compileall -q usr/lib/python3 >&2
        # Kernel modules belong to the whole machine, so the firewalls may neither load nor remove one.
        for name in modprobe rmmod; do ln -s /bin/true "usr/sbin/$name"; done
    )
    mv "$dir.part" "$dir"
}

# setup_download_newest DIRECTORY PACKAGE: downloads the newest version that Debian has, and all that it depends on, into
# DIRECTORY/archives. apt keeps its state in DIRECTORY, so the machine's own lists and packages stay as they are.
setup_download_newest() {
    local mirror suite
    # shellcheck disable=SC2016
    mirror="$(apt-get indextargets --format '$(REPO_URI) $(RELEASE)' 'Origin: Debian' | awk '$2 ~ /^[a-z]+$/ && !found++ { print $1 }')"
    if [[ -z "$mirror" ]]; then
        echo "setup: apt knows no mirror of Debian, from which the newest $2 comes: run this on Debian, after apt-get update" >&2
        return 1
    fi
    mkdir -p "$1"/{lists,archives}/partial "$1/empty"
    touch "$1/status"
    for suite in unstable experimental; do
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main"
    done >"$1/sources.list"
    # With equal priorities, the higher version wins.
    printf 'Package: %s\nPin: release o=Debian\nPin-Priority: 500\n' "$2" >"$1/preferences"
    cat >"$1/apt.conf" <<END
Dir::State "$1"; Dir::State::status "$1/status"; Dir::Cache "$1";
Dir::Etc { SourceList "$1/sources.list"; SourceParts "$1/empty"; Preferences "$1/preferences"; PreferencesParts "$1/empty"; };
APT::Sandbox::User "root"; Acquire::Languages "none"; Debug::NoLocking "true";
#clear APT::Update;
#clear Acquire::IndexTargets::deb::DEP-11;
END
    apt-get -c "$1/apt.conf" update -qq --error-on=any >&2
    apt-get -c "$1/apt.conf" install -y -qq --download-only --no-install-recommends "$2" >&2
}

# The program is then alone in "$(setup_tools_dir)/newest-haproxy/bin", which can go in front of the PATH.
setup_newest_haproxy() {
    local dir work package libraries
    dir="$(setup_tools_dir)/newest-haproxy"
    if [[ -n "$(find "$dir" -maxdepth 0 -mtime -7 2>/dev/null)" ]]; then return 0; fi
    setup_packages debian-archive-keyring
    echo "setup: unpacking Debian's newest HAProxy and its libraries into $dir" >&2
    work="$dir.part"
    rm -rf "$work"
    mkdir -p "$work"/{patchelf,root,result/bin}
    setup_unpack "$work/patchelf" patchelf
    setup_download_newest "$work/apt" haproxy
    for package in "$work"/apt/archives/*.deb; do dpkg-deb -x "$package" "$work/root"; done
    libraries=("$work"/root/usr/lib/*-linux-gnu)
    mv "${libraries[0]}" "$work/result/lib"
    mv "$work/root/usr/sbin/haproxy" "$work/result/bin/"
    # The program itself has to name its loader and its libraries, because a master process executes itself at each reload.
    (
        cd "$work/result"
        ../patchelf/usr/bin/patchelf --set-interpreter "$dir/$(echo lib/ld-linux*)" --force-rpath --set-rpath "$dir/lib" bin/haproxy
    )
    rm -rf "$dir"
    mv "$work/result" "$dir"
    rm -rf "$work"
}

# setup_cargo NAME VERSION: builds a cargo subcommand of that version, unless it exists.
setup_cargo() {
    local dir
    dir="$(setup_tools_dir)"
    if [[ "$("$dir/bin/$1" --version 2>/dev/null)" == *"$2"* ]]; then return 0; fi
    echo "setup: building $1 $2 in $dir (a few minutes)" >&2
    # These programs run for a second, and would build for minutes with the optimizations that they ask for.
    CARGO_TARGET_DIR="$dir/target" CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off \
        CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 cargo install --quiet --locked --root "$dir" --version "$2" "$1" >&2
    rm -rf "$dir/target"
}

setup_cargo_deny() {
    setup_cargo cargo-deny "$CARGO_DENY_VERSION"
}

setup_cargo_fuzz() {
    setup_cargo cargo-fuzz "$CARGO_FUZZ_VERSION"
}

setup_mdbook() {
    setup_cargo mdbook "$MDBOOK_VERSION"
}

setup_debian_13() {
    local dir="${XDG_CACHE_HOME:-$HOME/.cache}/vipd/debian-13"
    if [[ -d "$dir" ]]; then return 0; fi
    setup_packages mmdebstrap debian-archive-keyring
    echo "setup: building an image of Debian 13 in $dir (five minutes)" >&2
    rm -rf --one-file-system "$dir.part"
    mkdir -p "$(dirname "$dir")"
    "$(dirname "${BASH_SOURCE[0]}")/../tests/trial/booted/image.sh" "$dir.part" >&2
    mv "$dir.part" "$dir"
}

# Builds vipd and vipctl of the previous release, unless they exist.
setup_released() {
    local root dir version commit
    root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
    dir="${XDG_CACHE_HOME:-$HOME/.cache}/vipd/released"
    rm -rf "$dir/build"
    for version in "${!RELEASED[@]}"; do
        commit="${RELEASED[$version]}"
        if [[ -x "$dir/$version/vipctl" && "$(cat "$dir/$version/commit" 2>/dev/null)" == "$commit" ]]; then continue; fi
        if ! git -C "$root" cat-file -e "$commit^{commit}"; then
            echo "setup: this checkout lacks commit ${commit:0:7}, from which vipd $version is built: git fetch --unshallow" >&2
            return 1
        fi
        echo "setup: building vipd $version in $dir/$version (a few minutes)" >&2
        setup_copy_dependencies "${CARGO_TARGET_DIR:-$root/target}" "$dir/build/target"
        setup_build_commit "$root" "$commit" "$dir/build"
        rm -rf "${dir:?}/$version"
        install -D -t "$dir/$version" "$dir"/build/target/debug/{vipd,vipctl}
        # This file comes last, because it marks the build as complete.
        echo "$commit" >"$dir/$version/commit"
    done
    rm -rf "$dir/build"
}

# setup_copy_dependencies FROM TO: copies the compiled dependencies from one target directory to a new one, so that little
# more than vipd itself has to be compiled there.
setup_copy_dependencies() {
    mkdir -p "$2/debug/build"
    if [[ ! -d "$1/debug/build" ]]; then return 0; fi
    find "$1/debug/build" -mindepth 1 -maxdepth 1 ! -name 'vip*' -exec cp -a -t "$2/debug/build" {} +
}

# setup_build_commit REPOSITORY COMMIT DIRECTORY: builds vipd and vipctl of that commit in DIRECTORY/target/debug.
setup_build_commit() {
    mkdir -p "$3/source"
    git -C "$1" archive "$2" | tar -xC "$3/source"
    (
        cd "$3/source"
        export CARGO_TARGET_DIR="$3/target" RUSTC_WRAPPER="${RUSTC_WRAPPER-$1/cluster/scripts/rustc.sh}"
        cargo build --quiet --locked --workspace --bin vipd --bin vipctl >&2
    )
}

# Reports a toolchain that is too old at once, and not after minutes of building.
setup_toolchain() {
    local needed have
    needed="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)"
    if ! command -v cargo >/dev/null; then
        echo "setup: cargo is missing; install a Rust toolchain, $needed or newer, from https://rustup.rs" >&2
        return 1
    fi
    have="$(rustc --version | cut -d' ' -f2)"
    if [[ "$(printf '%s\n' "$needed" "$have" | sort -V | head -n 1)" != "$needed" ]]; then
        echo "setup: rustc $have is too old, $needed is needed: rustup update stable, or install it from https://rustup.rs" >&2
        return 1
    fi
    export RUSTC_WRAPPER="${RUSTC_WRAPPER-$PWD/cluster/scripts/rustc.sh}"
    # The wrapper gives the AWS SDK priority only once cargo has started it, and with fewer jobs cargo starts it too late.
    # A small machine has no memory for that.
    if (($(getconf _PHYS_PAGES) * $(getconf PAGE_SIZE) >= 14 << 30)); then
        export VIPD_SPARE_MEMORY=1 CARGO_BUILD_JOBS="${CARGO_BUILD_JOBS:-$(($(nproc) > 8 ? $(nproc) : 8))}"
    fi
}

setup() {
    local packages=() own=() name
    for name in "$@"; do
        case "$name" in
        moto | awscli | acme | linters | promtool | firewalls | openssh | cargo-deny | cargo-fuzz | mdbook | debian-13 | newest-haproxy | released) own+=("$name") ;;
        *) packages+=("$name") ;;
        esac
    done
    if ((${#packages[@]})); then setup_packages "${packages[@]}"; fi
    for name in "${own[@]}"; do "setup_${name//-/_}"; done
}

if [[ "${BASH_SOURCE[0]}" == "$0" ]]; then
    setup "$@"
fi
