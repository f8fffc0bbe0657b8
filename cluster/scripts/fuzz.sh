#!/usr/bin/env bash
# Runs each fuzz target of tests/fuzz/ (docs/internals/HARDENING.md). Each one gives input from outside to a decoder.
#   ./cluster/scripts/fuzz.sh [SECONDS]          each target for this long, 10 by default; two at a time
#   ./cluster/scripts/fuzz.sh SECONDS TARGET...  only these
#   ./cluster/scripts/fuzz.sh --build            only builds them
#   ./cluster/scripts/fuzz.sh --keep             adds what the runs have found to tests/fuzz/corpus, in as few files as possible
#   ./cluster/scripts/fuzz.sh --pack TARGET DIR  the files of DIR become the corpus of TARGET
# After a crash it exits with 1, and names the file to run again. New inputs that a run finds are kept beside the build,
# for the next run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

cache="${XDG_CACHE_HOME:-$HOME/.cache}/vipd"
export PATH="$cache/tools/bin:$PATH"
# The fuzz targets have a build directory of their own beside the others, so that a fresh clone need not build them again.
build="${CARGO_TARGET_DIR:-$cache/target}-fuzz"
found="$build/corpus"
# The AWS SDK's 700 operations would take longer to compile than everything else. So only those that vipd calls are
# compiled, where they are called (cargo's hints.mostly-unused). Flags that cargo-fuzz passes need a nightly compiler as
# well.
export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_PROFILE_HINT_MOSTLY_UNUSED=true
# Inputs may be larger than any seed, but not so large that they make a run slow. Memory and time have the limits of a
# decoder.
limits=(-max_len=8192 -rss_limit_mb=1024 -timeout=10 -print_final_stats=0)
files_max=400

say() { printf '%s\n' "$*" >&2; }

# The corpus of a target is one archive. The same files always make the same archive.
pack() { # TARGET DIR
    tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX -C "$2" -cf - . |
        gzip -9n >"tests/fuzz/corpus/$1.tar.gz"
}

unpack() { # TARGET DIR
    rm -rf "$2" && mkdir -p "$2"
    tar -xzf "tests/fuzz/corpus/$1.tar.gz" -C "$2"
}

# keep TARGET: chooses few inputs that take every branch together, from the corpus and from what was found. If they are
# more than a unit test allows (src/fuzz/tests.rs), the longest are kept, because they take the most branches. Inputs
# that have a name stay.
keep() {
    local kept="$build/kept/$1" few="$build/few/$1"
    unpack "$1" "$kept"
    rm -rf "$few" && mkdir -p "$few" "$found/$1"
    find "$kept" -regextype egrep -regex '.*/[0-9a-f]{40}' -exec mv -t "$found/$1" {} +
    cp "$kept"/* "$few"
    local named
    named="$(find "$kept" -type f | wc -l)"
    "$build/$host/release/$1" "${limits[@]}" -set_cover_merge=1 -use_counters=0 "$few" "$found/$1" 2>"$build/$1.log"
    find "$few" -regextype egrep -regex '.*/[0-9a-f]{40}' -printf '%s %p\n' | sort -rn | cut -d' ' -f2- |
        awk -v room="$((files_max - named))" 'NR <= room' | xargs -r cp -t "$kept"
    pack "$1" "$kept"
    say "fuzz $1: $(find "$kept" -type f | wc -l) kept"
}

# Builds the programs with exactly the crates in tests/fuzz/Cargo.lock, because cargo-fuzz has no --locked of its own.
built() {
    ./cluster/setup.sh cargo-fuzz
    cargo fetch --quiet --locked --manifest-path tests/fuzz/Cargo.toml
    host="$(rustc --print host-tuple)"
    # The sanitizers need a nightly compiler's libraries, and vipd forbids unsafe code. So the targets look for panics,
    # overflows, and values that change when they are encoded and decoded again. cargo-fuzz itself sets --cfg fuzzing.
    cargo fuzz build --fuzz-dir tests/fuzz --sanitizer none --target "$host" --target-dir "$build"
}

if [ "${1:-}" = --pack ]; then
    pack "$2" "$3"
    exit 0
fi

if [ "${1:-}" = --build ]; then
    built
    exit 0
fi

if [ "${1:-}" = --keep ]; then
    built
    mapfile -t targets < <(cargo fuzz list --fuzz-dir tests/fuzz)
    for target in "${targets[@]}"; do keep "$target"; done
    exit 0
fi

seconds="${1:-10}"
case "$seconds" in
'' | *[!0-9]*)
    say "error: \"$seconds\" is not a number of seconds"
    say "next: ./cluster/scripts/fuzz.sh 60, or ./cluster/scripts/fuzz.sh 60 peer config"
    exit 2
    ;;
esac
if ((10#$seconds == 0)); then
    say "error: 0 seconds: libFuzzer takes that for no end at all"
    say "next: ./cluster/scripts/fuzz.sh 3600 for an hour each"
    exit 2
fi
shift || true
targets=("$@")

built
if ((${#targets[@]} == 0)); then mapfile -t targets < <(cargo fuzz list --fuzz-dir tests/fuzz); fi

# run TARGET: each target has its own log, so that two at a time do not mix.
run() {
    mkdir -p "$found/$1" "$build/artifacts/$1"
    unpack "$1" "$build/kept/$1"
    "$build/$host/release/$1" "${limits[@]}" "-max_total_time=$seconds" \
        "-artifact_prefix=$build/artifacts/$1/" "$found/$1" "$build/kept/$1" >"$build/$1.log" 2>&1
}

passed=0 failed=0
for ((i = 0; i < ${#targets[@]}; i += 2)); do
    pids=()
    for target in "${targets[@]:i:2}"; do
        run "$target" &
        pids+=("$!:$target")
    done
    for each in "${pids[@]}"; do
        target="${each#*:}"
        if wait "${each%%:*}"; then
            passed=$((passed + 1))
            say "fuzz $target: $(grep -oE '#[0-9]+\s+DONE.*' "$build/$target.log" | tr -s '\t ' ' ')"
        else
            failed=$((failed + 1))
            tail -n 40 "$build/$target.log" >&2
            say "error: $target found an input that it should stand; its file is named above"
            say "next: a unit test with it that fails, then the fix; the input then goes into the corpus (--keep)"
        fi
    done
done
say "fuzz targets: $passed passed, $failed failed, $seconds s each"
((failed == 0))
