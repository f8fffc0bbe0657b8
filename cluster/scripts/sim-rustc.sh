#!/usr/bin/env bash
# rustc for this repository's own crates in the simulation's build (RUSTC_WORKSPACE_WRAPPER). It gives them the simulated
# clock and tasks, and the switches of src/model/mutant.rs. Cargo keeps what a wrapper builds apart from other builds, so
# no program can get that clock, and the dependencies are shared.
#
# Without optimization a seed would take five times as long. The simulation replaces most of what the adapters do, so those
# need none. The other flags shorten the build, and are those of a release.
# Cargo does not notice an edit of this file. After one, run: cargo clean --workspace
shopt -s extglob
case " $* " in
*" opt-level=3 "*) ;;
*" --crate-name vipd_"@(config|datapath|net|transport)" "*) ;;
*" --crate-name fence "*) set -- "$@" -C opt-level=3 -C codegen-units=1 ;;
*) set -- "$@" -C opt-level=1 ;;
esac
exec "$@" --cfg vipd_sim -C lto=off -C debug-assertions=off -C overflow-checks=on
