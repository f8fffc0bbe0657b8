# shellcheck shell=bash
# Lists test targets as cargo's options, one in a line. The lists come from the manifests, so no target can be forgotten.

# test_targets true|false: the targets that plain `cargo test` runs, or those that it does not.
test_targets() {
    cargo metadata --no-deps --format-version 1 |
        grep -oP '"kind":\["test"\][^}]*?"name":"\K[^"]+(?="[^}]*"test":'"$1"')' | sed 's/^/--test=/'
}

# The targets that need root and the lab's tools. cluster/scripts/sim.sh builds the two others.
lab_targets() { test_targets false | grep -vx -e --test=sim -e --test=fence; }
