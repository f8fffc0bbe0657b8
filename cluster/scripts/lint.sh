#!/usr/bin/env bash
# ShellCheck, and Clippy with the tests included. A warning fails, except in the test files that cluster/scripts/unlinted lists:
# they are older than this rule. The list only gets shorter.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

if command -v shellcheck >/dev/null; then
    git ls-files -z '*.sh' .ci/run 'cluster/deb/p*' ':!src/ctl/init' | xargs -0 shellcheck
    # vipctl init puts the first line and the variables before these. They keep lists in words.
    shellcheck --shell=sh --exclude=SC2086,SC2154 src/ctl/init/*.sh
else
    echo "warning: the scripts are not checked, because shellcheck is missing: ./cluster/setup.sh shellcheck" >&2
fi

checked="$(mktemp)"
trap 'rm -f "$checked"' EXIT
export RUSTC_WORKSPACE_WRAPPER="$PWD/cluster/scripts/clippy.sh"
if ! cargo build --workspace --all-targets --message-format short >"$checked" 2>&1; then
    grep -E '(^| )error' "$checked" >&2
    exit 1
fi
if grep -E '^[^ :]+\.rs:[0-9]+:[0-9]+: ' "$checked" | grep -vFf <(sed 's/$/:/' cluster/scripts/unlinted) >&2; then
    echo "error: Clippy has the warnings listed above" >&2
    echo "next: fix them, or allow one with its reason: #[allow(..., reason = \"...\")]" >&2
    exit 1
fi
