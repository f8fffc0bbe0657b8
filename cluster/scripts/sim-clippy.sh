#!/usr/bin/env bash
# clippy.sh for the simulation's build, with the configuration that sim-rustc.sh gives to the crates.
scripts="$(dirname "${BASH_SOURCE[0]}")"
exec "$scripts/sim-rustc.sh" "$scripts/clippy.sh" "$@"
