#!/usr/bin/env bash
# Cargo's runner for the test programs of cluster/test.sh. It prints each test's time, and selects tests by their marks.
#
# The mark of `#[ignore = "release: REASON"]` is `release`.
#   VIPD_MARKS     the marks whose tests run too, such as `test.sh|release`
#   VIPD_IGNORED   `--ignored`: only those tests run
set -euo pipefail
# Times and reasons are unstable options of the test harness. Cargo must not see this variable, or it would build again.
export RUSTC_BOOTSTRAP=1
options=(-Zunstable-options --report-time)
if [[ -n "${VIPD_MARKS:-}" ]]; then
    list="$("$1" -Zunstable-options --list --format json)"
    mapfile -t others < <(sed -nE -e "/\"ignore_message\": \"($VIPD_MARKS): /d" \
        -e 's/.*"name": "([^"]+)", "ignore": true.*/\1/p' <<<"$list")
    options+=("${VIPD_IGNORED:---include-ignored}" --exact "${others[@]/#/--skip=}")
fi
exec "$@" "${options[@]}"
