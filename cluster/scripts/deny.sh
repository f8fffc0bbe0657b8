#!/usr/bin/env bash
# Checks the dependencies of vipd and of the fuzz targets against deny.toml.
#   ./cluster/scripts/deny.sh              licences, banned and doubled crates, sources; needs no network
#   ./cluster/scripts/deny.sh advisories   known vulnerabilities as well: fetches the RustSec database from GitHub
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export PATH="${XDG_CACHE_HOME:-$HOME/.cache}/vipd/tools/bin:$PATH"
./cluster/setup.sh cargo-deny

# The source of LLVM's fuzzer is among the fuzz targets' dependencies, but in no program that ships. So its licence is
# allowed only there.
fuzz=$(mktemp --suffix .toml)
trap 'rm -f "$fuzz"' EXIT
sed 's/^exceptions = \[\]$/exceptions = [{ crate = "libfuzzer-sys", allow = ["NCSA"] }]/' deny.toml >"$fuzz"

case "${1:-}" in
"")
    cargo deny --locked check --hide-inclusion-graph bans licenses sources
    cargo deny --locked --manifest-path tests/fuzz/Cargo.toml --config "$fuzz" check --hide-inclusion-graph bans licenses sources
    echo "not checked: known vulnerabilities (./cluster/scripts/deny.sh advisories, where GitHub can be reached)" >&2
    ;;
advisories)
    cargo deny --locked check bans licenses sources advisories
    cargo deny --locked --manifest-path tests/fuzz/Cargo.toml --config "$fuzz" check bans licenses sources advisories
    ;;
*)
    echo "error: \"$1\" is not advisories" >&2
    echo "next: ./cluster/scripts/deny.sh, or ./cluster/scripts/deny.sh advisories" >&2
    exit 2
    ;;
esac
