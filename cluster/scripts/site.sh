#!/usr/bin/env bash
# Builds the manual as a site with navigation and search, and prints the path of its first page.
#   ./cluster/scripts/site.sh     writes target/site
set -euo pipefail
case " $* " in *" -h "* | *" --help "*) exec sed -En '2,/^set /s/^# ?//p' "$0" ;; esac
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=cluster/setup.sh
source cluster/setup.sh
PATH="$PATH:$(setup_tools_dir)/bin"
if [[ "$(mdbook --version 2>/dev/null)" != *"$MDBOOK_VERSION" ]]; then
    setup mdbook
    PATH="$(setup_tools_dir)/bin:$PATH"
fi

out="$(realpath -m "${CARGO_TARGET_DIR:-target}/site")"
book="$(mktemp -d)"
trap 'rm -rf "$book"' EXIT
mkdir "$book/src"
# The pages keep their paths in the repository, so that their links work in both places.
cp -r --parents README.md CHANGELOG.md CONTRIBUTING.md benches/README.md benches/results docs "$book/src"
mv "$book/src/docs/book.toml" "$book"
{
    sed -e 's|](|](docs/|' -e 's|docs/\.\./||' docs/SUMMARY.md
    # The decisions are the last entry, and mdBook builds only the pages that are listed.
    for page in docs/internals/decisions/0*.md; do echo "  - [$(sed -n '1s/^# //p' "$page")]($page)"; done
} >"$book/src/SUMMARY.md"
mdbook build "$book" --dest-dir "$out" >&2
echo "$out/index.html"
