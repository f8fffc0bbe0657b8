#!/usr/bin/env bash
# Cargo's runner for the test programs of cluster/test.sh. It prints each test's time, and selects the tier.
#
# VIPD_IGNORED is --include-ignored or --ignored in the release tier. Then the tests marked
# `#[ignore = "release: REASON"]` run. Other ignored tests are child processes of a test, or are started by hand.
set -euo pipefail
# Times and reasons are unstable options of the test harness. Cargo must not see this variable, or it would build again.
export RUSTC_BOOTSTRAP=1
options=(-Zunstable-options --report-time)
if [[ -n "${VIPD_IGNORED:-}" ]]; then
    list="$("$1" -Zunstable-options --list --format json)"
    mapfile -t others < <(sed -nE '/"ignore_message": "release: /d; s/.*"name": "([^"]+)", "ignore": true.*/\1/p' <<<"$list")
    options+=("$VIPD_IGNORED" --exact "${others[@]/#/--skip=}")
fi
exec "$@" "${options[@]}"
