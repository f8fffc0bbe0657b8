#!/usr/bin/env bash
# ShellCheck, ruff, mypy and Clippy. All but mypy check the tests too. A warning fails, except in the test files that
# cluster/scripts/unlinted lists: they are older than these checks. No newer file joins that list.
#   ./cluster/scripts/lint.sh [shell] [python] [crates] [sim]    these passes, or all of them
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=cluster/scripts/targets.sh
source cluster/scripts/targets.sh

lint_shell() {
    if ! command -v shellcheck >/dev/null; then
        echo "warning: the scripts are not checked, because shellcheck is missing: ./cluster/setup.sh shellcheck" >&2
        return 0
    fi
    git ls-files -z '*.sh' .ci/run 'cluster/packaging/deb/p*' ':!src/vipctl/setup/init' | xargs -0 shellcheck
    # vipctl init puts the first line and the variables before these. They keep lists in words.
    shellcheck --shell=sh --exclude=SC2086,SC2154 src/vipctl/setup/init/*.sh
}

lint_python() {
    local cache="${XDG_CACHE_HOME:-$HOME/.cache}/vipd" files sources
    if [[ ! -x "$cache/ruff/bin/ruff" || ! -x "$cache/mypy/bin/mypy" ]]; then
        echo "warning: Python is not checked, because ruff or mypy is missing: ./cluster/setup.sh linters" >&2
        return 0
    fi
    mapfile -t files < <(git ls-files '*.py' | grep -vxFf cluster/scripts/unlinted)
    mapfile -t sources < <(printf '%s\n' "${files[@]}" | grep -vE '^$|(^|/)tests/')
    if ((${#files[@]})); then "$cache/ruff/bin/ruff" check --no-cache --select E,F,W,B,I,UP --line-length 120 "${files[@]}"; fi
    if ((${#sources[@]})); then "$cache/mypy/bin/mypy" --strict --cache-dir /dev/null "${sources[@]}"; fi
}

# clippy WRAPPER OPTION...
clippy() {
    local output
    if ! output="$(RUSTC_WORKSPACE_WRAPPER="$PWD/cluster/scripts/$1" cargo build --keep-going --message-format short "${@:2}" 2>&1)"; then
        grep -E '(^| )error' <<<"$output" >&2
        exit 1
    fi
    if grep -E '^[^ :]+\.rs:[0-9]+:[0-9]+: ' <<<"$output" | grep -vFf <(sed 's/$/:/' cluster/scripts/unlinted) >&2; then
        has_warnings=1
    fi
}

# `--all-targets` leaves out the targets with `test = false`, and the code behind `vipd_sim`.
passes=("$@") has_warnings=0
if ((!$#)); then passes=(shell python crates sim); fi
for pass in "${passes[@]}"; do
    case "$pass" in
    shell) lint_shell ;;
    python) lint_python ;;
    crates)
        # Only the programs that ship lack the fault points. Their build exists, so cargo only repeats its warnings.
        CARGO_BUILD_WARNINGS=deny cargo build --bins
        # Both calls have the same features, so the libraries are checked only once.
        clippy clippy.sh --features vipd/fault-points --all-targets
        mapfile -t targets < <(lab_targets)
        clippy clippy.sh --features vipd/fault-points "${targets[@]}"
        ;;
    sim) clippy sim-clippy.sh --test sim --test fence ;;
    *)
        echo "error: there is no pass \"$pass\"" >&2
        echo "next: ./cluster/scripts/lint.sh [shell] [python] [crates] [sim]" >&2
        exit 2
        ;;
    esac
done
if ((has_warnings)); then
    echo "error: Clippy has the warnings listed above" >&2
    echo "next: fix them, or allow one with its reason: #[allow(..., reason = \"...\")]" >&2
    exit 1
fi
