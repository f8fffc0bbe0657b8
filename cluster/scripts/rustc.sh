#!/usr/bin/env bash
# A wrapper for rustc that shortens a first build (RUSTC_WRAPPER; docs/internals/decisions/0006-one-profile.md).
# It needs bash: dash does not pass on variables with a hyphen in the name, such as CARGO_BIN_EXE_vip-lab.
rustc=$1
shift
# Huge pages make rustc faster, but it then needs more memory. cluster/setup.sh sets the variable.
if [[ -n "${VIPD_SPARE_MEMORY:-}" ]]; then export MALLOC_CONF=thp:always,metadata_thp:always; fi

# aws-sdk-ec2 needs one core for minutes, and cargo starts it last. So the SDK goes first, and the rest fills the other cores.
if [[ " $* " != *" --crate-name aws_"* ]]; then exec nice -n 15 "$rustc" "$@"; fi

# vipd calls only a few of the SDK's 700 operations. With the hint, rustc compiles only those. The hint is an unstable option,
# so the packages are built without it. A compiler that lacks it builds everything.
case " $* " in
*hint-mostly-unused* | */dist/build/*) ;;
*" --crate-name aws_sdk_ec2 "*)
    if RUSTC_BOOTSTRAP=1 "$rustc" -Zhelp 2>/dev/null | grep -q hint-mostly-unused; then
        RUSTC_BOOTSTRAP=1 exec "$rustc" -Zhint-mostly-unused "$@"
    fi
    ;;
esac
exec "$rustc" "$@"
