# Functions and settings for the scripts that check the repository. Source it in the root folder.

# These variables would replace the flags in .cargo/config.toml, which the simulator needs.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_ENCODED_RUSTDOCFLAGS

# A developer's run reuses the build of `cargo test`. CI builds once, so it takes the cheapest way.
if [[ -n ${CI:-} ]]; then
    export CARGO_INCREMENTAL=0
    # One unit for each crate takes less processor time than sixteen.
    export CARGO_PROFILE_DEV_CODEGEN_UNITS=1
    # Backtraces name the functions even without debug information.
    export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_BENCH_DEBUG=false
    export CARGO_PROFILE_RELEASE_DEBUG=false
fi

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Reports a check that cannot run on this machine. `run_parts` repeats the line in its summary.
skipped() {
    echo "SKIPPED: $*"
}

# Installs Debian packages unless a program exists: provide PROGRAM PACKAGE...
provide() {
    command -v "$1" >/dev/null && return
    [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null || return
    export DEBIAN_FRONTEND=noninteractive
    { apt-get update -qq && apt-get install -qq --no-install-recommends "${@:2}"; } >/dev/null
}

# Runs the function `part_NAME` for each name, or for each of `all_parts` without names. A failed
# part does not stop the others. Its output stays in the folder `logs`. Fills the array `skips`, and
# fails if a part has failed.
run_parts() {
    local parts=("$@") part began times=() failed=()
    [[ $# -gt 0 ]] || parts=("${all_parts[@]}")
    for part in "${parts[@]}"; do
        if [[ " ${all_parts[*]} " != *" $part "* ]]; then
            echo "unknown part $part; choose from: ${all_parts[*]}" >&2
            exit 2
        fi
    done

    mkdir -p "$logs"
    skips=()
    for part in "${parts[@]}"; do
        printf '\n=== %s, after %d s\n' "$part" "$SECONDS"
        began=$SECONDS
        # In a condition, bash would ignore `set -e` inside the part.
        set +e
        (set -e; "part_$part") </dev/null 2>&1 | tee "$logs/$part.log"
        [[ ${PIPESTATUS[0]} == 0 ]] || failed+=("$part")
        set -e
        mapfile -t -O "${#skips[@]}" skips < <(grep '^SKIPPED: ' "$logs/$part.log")
        [[ " ${failed[*]} " == *" $part "* ]] || rm "$logs/$part.log"
        times+=("$part $((SECONDS - began)) s,")
    done

    printf '\n=== %s in all %d s\n' "${times[*]}" "$SECONDS"
    [[ ${#skips[@]} == 0 ]] || printf '%s\n' "${skips[@]}"
    for part in "${failed[@]}"; do
        echo "FAILED: $part; see $logs/$part.log"
    done
    [[ ${#failed[@]} == 0 ]]
}
