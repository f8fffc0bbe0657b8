#!/usr/bin/env bash
# Clippy, tests included. A warning fails, except in the test files that cluster/scripts/unlinted lists: they are older than this
# rule. The list only gets shorter.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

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
