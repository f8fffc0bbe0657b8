#!/usr/bin/env bash
# A wrapper for rustc in the builds of the lab (RUSTC_WRAPPER). vipd calls only a few of aws-sdk-ec2's 700 operations.
# With the hint rustc compiles only what is called, which saves most of the first build's time.
# It needs bash: dash does not pass on variables with a hyphen in the name, such as CARGO_BIN_EXE_vip-lab.
rustc=$1
shift
case " $* " in
*hint-mostly-unused*) ;;
*" --crate-name aws_sdk_ec2 "*)
    # The hint is an unstable option. A compiler without it builds everything.
    if RUSTC_BOOTSTRAP=1 "$rustc" -Zhelp 2>/dev/null | grep -q hint-mostly-unused; then
        RUSTC_BOOTSTRAP=1 exec "$rustc" -Zhint-mostly-unused "$@"
    fi
    ;;
esac
exec "$rustc" "$@"
