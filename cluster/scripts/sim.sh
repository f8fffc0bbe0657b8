#!/usr/bin/env bash
# Runs the simulation (docs/internals/SIMULATION.md).
#   ./cluster/scripts/sim.sh                    the default tier: some seeds, the fence's model and stories, and a small
#                                       sample of the table of routine work
#   ./cluster/scripts/sim.sh --stories [NAME]   also every other story with few seeds, the quick mutants and a larger sample, but
#                                       not the fence's model; or only those whose name contains NAME
#   ./cluster/scripts/sim.sh --search MINUTES [FROM]   searches for violations, on all cores
#   ./cluster/scripts/sim.sh --figures SEEDS [FAULT]   what the clients lose in the search's first seeds, or in the first with
#                                       that fault, such as "slow disk": run it before and after a change of a rule
#   ./cluster/scripts/sim.sh 1000 [FROM]        this many ordinary seeds; prints faults by kind, calls, claims, violations. Runs up
#                                       to four times as many, until every kind of fault has happened
#   ./cluster/scripts/sim.sh --seed N [TEST]    the transcript of one seed, and after a violation what each member reports; with
#                                       TEST as that test runs it, which then fails because of the faults that it counts
#                                       over many seeds
#   ./cluster/scripts/sim.sh --routine [TEXT]   the whole table of routine work, or the cells whose name contains TEXT; for one
#                                       cell also its transcript. With UPDATE_EXPECT=1 it writes the table's outcomes anew
#   ./cluster/scripts/sim.sh --mutants [NAME]   removes each guard, or only this one; prints which property notices it
#   ./cluster/scripts/sim.sh --fence [large]    checks the fence's model; prints the states, and what breaks without each guard
#   ./cluster/scripts/sim.sh --build            only builds it
# `./cluster/test.sh release simulation` runs the release tier.
# VIPD_SIM_SHOWN: how many failing seeds are listed (10). VIPD_SIM_WITHIN: how many seeds a mutant may take (1 000).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export RUSTC_WORKSPACE_WRAPPER="$PWD/cluster/scripts/sim-rustc.sh"
options=(--workspace --test sim)

# For a few seeds. It uses the dependencies that the other tests have built.
quick() { cargo test "${options[@]}" "$@"; }

# For searches, which compute all the time. One codegen unit for each crate pays off: the build takes less processor time
# than with the default of 16, and so does each seed. Link-time optimization brings no further gain.
optimized() {
    cargo test --release --config profile.release.codegen-units=1 --config profile.release.opt-level=3 "${options[@]}" "$@"
}

# Lists the tests whose name contains $1, and that are either not ignored or name `--stories` in their reason.
stories() {
    local program
    program="$(quick --no-run --message-format json-render-diagnostics | grep -oP '"executable":"\K[^"]+/sim-[^"/]+(?=")')" || return
    # Reasons are an unstable option of the test harness. Cargo must not see this variable, or it would build again.
    RUSTC_BOOTSTRAP=1 "$program" -Zunstable-options --list --format json "$1" |
        sed -nE '/"ignore": false|--stories/s/.*"name": "([^"]+)".*/\1/p'
}

case "${1:-}" in
"") if [[ "${VIPD_TIER:-}" == release ]]; then optimized --test fence --no-fail-fast; else quick --test fence --no-fail-fast; fi ;;
--build) quick --test fence --no-run ;;
--stories)
    found="$(stories "${2:-}")"
    if [ -z "$found" ]; then
        echo "error: no story has \"${2:-}\" in its name" >&2
        echo "next: name a test or a module of tests/sim, such as ./cluster/scripts/sim.sh --stories zonal" >&2
        exit 2
    fi
    mapfile -t names <<<"$found"
    quick -- --include-ignored --exact "${names[@]}"
    ;;
--fence)
    options=(--workspace --test fence)
    quick -- --nocapture --test-threads=1 ${2:+--ignored}
    ;;
--seed)
    export VIPD_SIM_SEED="${2:?a seed}"
    if [ -n "${3:-}" ]; then quick -- "$3" --include-ignored --nocapture; else quick -- replay --ignored --exact --nocapture; fi
    ;;
--routine)
    export VIPD_SIM_CELL="${2:-}"
    if [ -n "${2:-}" ]; then test=replay; else test=the_whole_table_holds; fi
    quick -- "routine::$test" --ignored --exact --nocapture
    ;;
--search)
    export VIPD_SIM_MINUTES="${2:?a number of minutes}" VIPD_SIM_FROM="${3:-0}"
    optimized -- search::finds_nothing --ignored --exact --nocapture
    ;;
--figures)
    export VIPD_SIM_SEEDS="${2:?a number of seeds}"
    if [ -n "${3:-}" ]; then export VIPD_SIM_FAULT="$3"; fi
    optimized -- search::figures --ignored --exact --nocapture
    ;;
--mutants)
    export VIPD_SIM_MUTANTS_FROM_0=1
    if [ -n "${2:-}" ]; then export VIPD_SIM_MUTANT="$2"; fi
    optimized -- mutants:: --include-ignored --nocapture
    ;;
*[!0-9]*)
    echo "error: \"$1\" is neither a number of seeds nor --stories, --search, --figures, --seed, --routine, --mutants, --fence or --build" >&2
    echo "next: ./cluster/scripts/sim.sh --search 10, or ./cluster/scripts/sim.sh --seed 7" >&2
    exit 2
    ;;
*)
    export VIPD_SIM_SEEDS="$1" VIPD_SIM_FROM="${2:-0}"
    optimized -- many_seeds_hold --ignored --exact --nocapture
    ;;
esac
