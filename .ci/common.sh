# Functions and settings for the scripts that check the repository. Source it in the root folder.

# These variables would replace the flags in .cargo/config.toml, which the simulator needs.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_ENCODED_RUSTDOCFLAGS

# The checks build each crate once, so they take the cheapest way. Backtraces name the functions
# even without debug information.
export CARGO_INCREMENTAL=0
export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_BENCH_DEBUG=false
export CARGO_PROFILE_RELEASE_DEBUG=false
# One unit for each crate takes less processor time than sixteen, but keeps only a few cores busy.
[[ $(nproc) -gt 4 ]] || export CARGO_PROFILE_DEV_CODEGEN_UNITS=1
# Huge pages or jemalloc for the compiler, and -Zub-checks=no, save no time.
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# A plain `cargo test` tries only some of the cases of each property test; see .cargo/config.toml.
export ORDU_CASE_FACTOR=1

# Reports a check that cannot run on this machine. `run_parts` repeats the line in its summary.
skipped() {
    echo "SKIPPED: $*"
}

# Installs Debian packages unless a program exists: provide PROGRAM PACKAGE...
provide() {
    command -v "$1" >/dev/null && return
    [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null || return
    export DEBIAN_FRONTEND=noninteractive
    # Two parts can get here at once, and apt would refuse the second.
    mkdir -p "$target"
    flock --close "$target/apt.lock" sh -c \
        'apt-get update -qq && apt-get install -qq --no-install-recommends "$@"' sh "${@:2}" >/dev/null
}

# Installs a program into the target folder, unless PATH has it: provide_tool NAME VERSION
provide_tool() {
    local folder=$target/tools/$1-$2
    PATH=$PATH:$folder/bin
    command -v "$1" >/dev/null && return
    rm -rf "$folder"
    if command -v micromamba >/dev/null; then
        timeout 600 micromamba create --quiet --yes --prefix "$folder" \
            --override-channels --channel conda-forge "$1=$2" && return
    fi
    # The empty variable replaces the flags in .cargo/config.toml.
    RUSTFLAGS='' cargo install --locked --debug --root "$folder" "$1@$2"
}

# Installs Node.js into the target folder, unless PATH has a version that is new enough. That of
# Debian is too old.
provide_node() {
    local version=26
    local folder=$target/tools/nodejs-$version
    [[ $(node -p 'parseInt(process.versions.node)' 2>/dev/null) -lt $version ]] || return 0
    PATH=$folder/bin:$PATH
    [[ -x $folder/bin/node ]] || timeout 600 micromamba create --quiet --yes --prefix "$folder" \
        --override-channels --channel conda-forge "nodejs=$version"
}

# Runs the function `part_NAME` for each name, or all parts if there is no name. A failed part does
# not stop the others. Ends with a table of results, fills the array `skips`, and fails if a part
# has failed. The output of each part stays in the folder `logs`.
#
# The caller lists its parts in two arrays. `real_time_parts` spend much of their time waiting, and
# can miss a deadline if they get no processor. `compute_parts` only need processor time. So the two
# lists run side by side, the second with a low priority, and no core is idle.
run_parts() {
    local all=("${real_time_parts[@]}" "${compute_parts[@]}") part real_time=() compute=()
    [[ $# -gt 0 ]] || set -- "${all[@]}"
    mkdir -p "$logs"
    for part in "$@"; do
        if [[ " ${real_time_parts[*]} " == *" $part "* ]]; then
            real_time+=("$part")
        elif [[ " ${compute_parts[*]} " == *" $part "* ]]; then
            compute+=("$part")
        else
            echo "unknown part $part; choose from: ${all[*]}" >&2
            exit 2
        fi
        rm -f "$logs/$part".{log,time,passed}
    done

    # Unlike a background job, both sides of a pipeline stop on Ctrl-C.
    { run_in_turn 10 "${compute[@]}" >&3 | run_in_turn 0 "${real_time[@]}"; } 3>&1
    print_results "$@"
}

# Runs parts one after another, and labels their output: run_in_turn NICENESS PART...
run_in_turn() (
    renice -n "$1" $BASHPID &>/dev/null || true
    TIMEFORMAT='%0R %0U %0S'
    # In a condition, bash would ignore `set -e` inside the part.
    set +e
    for part in "${@:2}"; do
        echo "=== $part begins after $SECONDS s"
        {
            time (set -e; "part_$part"; touch "$logs/$part.passed") </dev/null 2>&1 |
                tee "$logs/$part.log" | sed -u "s/^/$part: /"
        } 2>"$logs/$part.time"
    done
    return 0
)

print_results() {
    local part result elapsed user system total=0 failed=() row='%-14s %-8s %9s %11s\n'
    skips=()
    printf "\n$row" part result elapsed processor
    for part in "$@"; do
        read -r elapsed user system < <(tail -n 1 "$logs/$part.time")
        mapfile -t -O "${#skips[@]}" skips < <(grep -a '^SKIPPED: ' "$logs/$part.log")
        if [[ ! -e $logs/$part.passed ]]; then
            result=FAILED
            failed+=("$part")
        elif grep -aq '^SKIPPED: ' "$logs/$part.log"; then
            result=skips
        else
            result=passed
        fi
        printf "$row" "$part" "$result" "$elapsed s" "$((user + system)) s"
        total=$((total + user + system))
    done
    printf "$row\n" all "" "$SECONDS s" "$total s"

    [[ ${#skips[@]} == 0 ]] || printf '%s\n' "${skips[@]}"
    for part in "${failed[@]}"; do
        echo "FAILED: $part; see $logs/$part.log, which ends with:"
        tail -n 20 "$logs/$part.log"
    done
    [[ ${#failed[@]} == 0 ]]
}
