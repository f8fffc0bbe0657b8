#!/usr/bin/env bash
# Clippy in the place of rustc for this repository's own crates (RUSTC_WORKSPACE_WRAPPER). `cargo clippy` would check every
# dependency a second time, and aws-sdk-ec2 alone takes minutes. With this wrapper `cargo build` checks the crates against
# the dependencies that it has built. Nothing is linked, so it writes metadata only, and reads that of the dependencies.
case " $* " in
# Cargo runs build scripts, and asks the compiler about itself.
*" --crate-name build_script_"* | *" --print "* | *" -vV "*) exec "$@" ;;
esac
args=("${@/#--emit=*/--emit=dep-info,metadata}")
args=("${args[@]/%.rlib/.rmeta}")
exec clippy-driver "${args[@]}"
