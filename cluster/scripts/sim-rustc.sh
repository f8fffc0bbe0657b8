#!/usr/bin/env bash
# rustc for this repository's own crates in the simulation's build (RUSTC_WORKSPACE_WRAPPER). It gives them the simulated
# clock and tasks, and the switches of src/model/mutant.rs. Cargo keeps what a wrapper builds apart from other builds, so
# no program can get that clock, and the dependencies are shared.
exec "$@" --cfg vipd_sim
