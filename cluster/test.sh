#!/usr/bin/env bash
# Runs the tests (docs/internals/TESTING.md), and installs what they need. A failed step does not end the run.
#   ./cluster/test.sh [STEP...]            the default tier, which CI runs: every feature at least once
#   ./cluster/test.sh release [STEP...]    the release tier: also the slow tests, the searches and the fuzzers
#   ./cluster/test.sh variants [NAME...]   every test in tests/e2e/NAME.rs with its variants, or the variants of all features
#   ./cluster/test.sh quick                only what needs no root and installs nothing
set -euo pipefail

QUICK=(format build lints units)
DEFAULT=(tools "${QUICK[@]}" simulation adapters demo packages e2e)
RELEASE=("${DEFAULT[@]}" programs slow-e2e newest-haproxy terraform trial site benchmarks dependencies fuzz)

case " $* " in *" -h "* | *" --help "*)
    sed -En '2,/^set /s/^# ?//p' "$0"
    printf '\nThe steps:\n'
    printf '  %-8s %s\n' quick "${QUICK[*]}" default "${DEFAULT[*]}" release "those, and ${RELEASE[*]:${#DEFAULT[@]}}"
    exit 0
    ;;
esac

cd "$(dirname "$0")/.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
# shellcheck source=cluster/scripts/targets.sh
source cluster/scripts/targets.sh

# A test may use only the tools of its own tier (tests/common/tool.rs).
DEFAULT_TOOLS=(haproxy iproute2 nftables ethtool ca-certificates util-linux procps curl jq python3 systemd systemd-container
    dpkg-dev promtool awscli)
RELEASE_TOOLS=("${DEFAULT_TOOLS[@]}" moto rpm firewalls keepalived openssh acme newest-haproxy released)

# The tests of one program mostly wait for a timeout or for another process, so more of them run at once than there are cores.
threads=$(($(nproc) > 6 ? $(nproc) : 6))

step_tools() {
    if ((EUID != 0)); then
        echo "error: the tests make network namespaces and mounts, which needs root" >&2
        echo "next: run it as root, or ./cluster/test.sh quick" >&2
        exit 2
    fi
    setup "${tools[@]}"
}

step_format() { cargo fmt --all -- --check; }

step_build() { cargo build --bins --tests; }

step_lints() {
    if ((!is_quick)); then setup shellcheck linters; fi
    ./cluster/scripts/lint.sh
}

# Plain `cargo test`, as a user without privileges.
step_units() { env RUST_TEST_THREADS="$threads" VIPD_MARKS= VIPD_TOOLS= "$runner=cluster/scripts/unprivileged.sh" cargo test --no-fail-fast; }

step_simulation() { ./cluster/scripts/sim.sh; }

# The lab's other targets, and the tests that plain `cargo test` has ignored.
step_adapters() {
    local lab plain failure=0
    mapfile -t lab < <(lab_targets | grep -vx -e --test=e2e)
    mapfile -t plain < <(test_targets true | grep -vx -e --test=pack)
    export RUST_TEST_THREADS="$threads"
    prepare_lab
    run_tests "${lab[@]}" || failure=1
    VIPD_IGNORED=--ignored run_tests --lib --bins "${plain[@]}"
    return "$failure"
}

step_demo() { nice -n -10 ./cluster/demo.sh; }

step_packages() {
    prepare_lab
    RUST_TEST_THREADS=3 VIPD_IGNORED=--ignored run_tests --test pack
}

# The other builds of vipd that the slow e2e tests run: one with fault points (docs/internals/FAULTS.md), and the previous release.
step_programs() {
    cargo build --features vipd/fault-points --bin vipd-faults
    setup released
}

# The tests themselves limit how many labs run at a time (tests/e2e/harness/machine.rs).
run_e2e() {
    prepare_lab
    RUST_TEST_THREADS=$((2 * $(nproc))) run_tests --test e2e "$@"
}

step_e2e() { VIPD_MARKS='' run_e2e; }

step_slow-e2e() {
    step_programs || echo "a program is missing, so the tests that need it will fail" >&2
    VIPD_TOOLS="$VIPD_TOOLS released" VIPD_IGNORED=--ignored run_e2e
}

# e2e_tests_of MODULE...: lists the tests in these modules, because run-tests.sh accepts only whole names.
e2e_tests_of() {
    local IFS='|'
    run_tests --test e2e -- --list | sed -nE "s/^(($*)::.*): test\$/\1/p"
}

step_variants() {
    local tests
    step_tools
    step_programs
    export VIPD_TOOLS="$VIPD_TOOLS released"
    if ((${#features[@]} == 0)); then
        VIPD_MARKS=variant VIPD_IGNORED=--ignored run_e2e
        return
    fi
    export VIPD_MARKS+='|variant'
    mapfile -t tests < <(e2e_tests_of "${features[@]}")
    if ((${#tests[@]} == 0)); then
        echo "error: the tests of ${features[*]} could not be listed" >&2
        return 1
    fi
    run_e2e -- "${tests[@]}"
}

# The tests that depend most on HAProxy's behaviour, once more. The tests and the lab find HAProxy on the PATH.
step_newest-haproxy() {
    local tests failure=0
    prepare_lab
    PATH="$(setup_tools_dir)/newest-haproxy/bin:$PATH"
    haproxy -v
    RUST_TEST_THREADS=4 run_tests --test health || failure=1
    export VIPD_MARKS+='|variant'
    mapfile -t tests < <(e2e_tests_of declared_services haproxy haproxy_{busy,cfg,pages} load_balancer recipes verdict)
    run_e2e -- "${tests[@]}"
    return "$failure"
}

step_terraform() { ./cluster/scripts/terraform.sh; }

step_trial() {
    ./cluster/scripts/terraform.sh trial
    ./cluster/scripts/terraform.sh booted
}

# In a network namespace, Chromium reaches nothing but the site's files.
step_site() {
    local index
    setup chromium chromium-driver python3-selenium iproute2
    index="$(./cluster/scripts/site.sh)"
    unshare --net sh -c 'ip link set lo up && env -u http_proxy -u HTTP_PROXY /usr/bin/python3 tests/browser.py "$0"' "$index"
}

step_benchmarks() { cargo build --benches; }

step_dependencies() { ./cluster/scripts/deny.sh; }

step_fuzz() { ./cluster/scripts/fuzz.sh 10; }

run_tests() { cargo test --no-fail-fast "$@"; }

# Each step can run alone, so it first makes sure of the tools and the programs.
prepare_lab() {
    step_tools
    cargo build --bins
}

# The whole machine's processor time in seconds. `times` would miss the labs' daemons, which are not our children.
processor_seconds() {
    awk -v hz="$(getconf CLK_TCK)" '$1 == "cpu" { print int(($2 + $3 + $4 + $7 + $8) / hz) }' /proc/stat
}

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

row() { printf '%-14s %8s %10s  %s\n' "$@"; }

# run_step NAME: shows the step's output, keeps it in a log, and adds a row to the summary.
run_step() {
    local started=$SECONDS processor result=passed
    processor="$(processor_seconds)"
    printf '\n== %s (after %s)\n' "$1" "$(minutes $SECONDS)"
    # As the condition of an `if`, the step would go on after a failed command.
    set +e
    (
        set -e
        "step_$1"
    ) 2>&1 | tee "$logs/$1.log"
    if ((PIPESTATUS[0] != 0)); then result="FAILED, see $logs/$1.log" failed+=("$1"); fi
    set -e
    rows+=("$(row "$1" "$(minutes $((SECONDS - started)))" "$(minutes $(($(processor_seconds) - processor)))" "$result")")
}

summary() {
    local files=("${steps[@]/#/$logs/}")
    files=("${files[@]/%/.log}")
    printf '\n== the ten slowest tests, in seconds\n'
    awk '/^queued: / { queued[$2] = $4 }
        /^test .* <[0-9.]+s>$/ { printf "%7.1f  %s\n", substr($NF, 2) - queued[$2], $2 }' "${files[@]}" |
        sort -rn | sed -n 1,10p
    printf '\n== the steps, in minutes\n'
    row step wall processor ''
    printf '%s\n' "${rows[@]}"
    row all "$(minutes $SECONDS)" "$(minutes $(($(processor_seconds) - first_processor)))" ''
    if ((${#failed[@]} == 0)); then
        printf '\nevery step has passed\n'
        return 0
    fi
    printf '\nerror: these steps have failed: %s\n' "${failed[*]}"
    grep -hE '^test .* \.\.\. FAILED' "${files[@]}" || true
    if [[ "${failed[*]}" == variants ]]; then
        echo "next: fix them, and repeat only their features: ./cluster/test.sh variants NAME..."
    else
        echo "next: fix them, and repeat only these: ./cluster/test.sh ${VIPD_TIER:+$VIPD_TIER }${failed[*]}"
    fi
    return 1
}

export VIPD_TIER='' VIPD_MARKS=test.sh VIPD_IGNORED=''
is_quick=0 features=() tools=("${DEFAULT_TOOLS[@]}")
case "${1:-}" in
quick) known=("${QUICK[@]}") is_quick=1 && shift ;;
release) known=("${RELEASE[@]}") tools=("${RELEASE_TOOLS[@]}") VIPD_TIER=release VIPD_MARKS='test.sh|release' && shift ;;
variants)
    known=(variants) features=("${@:2}") tools=("${RELEASE_TOOLS[@]}") VIPD_TIER=release VIPD_MARKS='test.sh|release'
    set --
    ;;
*) known=("${DEFAULT[@]}") ;;
esac
for feature in "${features[@]}"; do
    if ! grep -qsx '#\[test\]' "tests/e2e/$feature.rs"; then
        echo "error: there are no tests in tests/e2e/$feature.rs" >&2
        echo "next: name a file of that directory without its ending, as in ./cluster/test.sh variants zonal" >&2
        exit 2
    fi
done
export VIPD_TOOLS="${tools[*]}"
if (($#)); then steps=("$@"); else steps=("${known[@]}"); fi
for step in "${steps[@]}"; do
    if [[ " ${known[*]} " != *" $step "* || "$step" == *' '* ]]; then
        echo "error: this tier has no step \"$step\"" >&2
        echo "next: ./cluster/test.sh [quick | release] [STEP...]; this tier has: ${known[*]}" >&2
        exit 2
    fi
done
# Without root, say so before anything is built.
if ((EUID != 0)) && [[ "${steps[0]}" == tools ]]; then step_tools; fi

setup_toolchain
runner="CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER"
export "$runner=cluster/scripts/run-tests.sh"
logs="${CARGO_TARGET_DIR:-target}/test-logs"
mkdir -p "$logs"
rows=() failed=() first_processor="$(processor_seconds)"
for step in "${steps[@]}"; do run_step "$step"; done
summary
