#!/usr/bin/env bash
# rustc for this repository's own crates in the simulation's build (RUSTC_WORKSPACE_WRAPPER). It gives them the simulated
# clock and tasks, and the switches of src/model/mutant.rs. Cargo keeps what a wrapper builds apart from other builds, so
# no program can get that clock, and the dependencies are shared.
#
# Without optimization a seed would take five times as long. The other flags shorten the build, and are those of a release.
# Cargo does not notice an edit of this file. After one, run: cargo clean --workspace
[[ " $* " == *" opt-level=3 "* ]] || set -- "$@" -C opt-level=1
exec "$@" --cfg vipd_sim -C lto=off -C debug-assertions=off -C overflow-checks=on
