# Functions of `.ci/long` that compare the working tree with the commit `previous_release`.
# .ci/breaks/README.md explains how to excuse a change that breaks users' programs.

# Fails if this clone lacks that commit, and reports what is skipped: has_previous_release WHAT
has_previous_release() {
    git cat-file -e "$previous_release^{commit}" 2>/dev/null && return
    skipped "$1: this clone lacks the commit $previous_release"
    return 1
}

# Replaces a folder with the files of that commit: unpack_previous_release FOLDER
unpack_previous_release() {
    rm -rf "$1"
    mkdir -p "$1"
    git archive "$previous_release" | tar --extract --touch --directory "$1"
}

# Runs cargo on such a folder: cargo_in FOLDER COMMAND ARGUMENT...
# The path of the wrapper is a part of each crate's hash. With the usual path, cargo would mistake
# the crates in the folder for those of the working tree. Their dependencies are still shared.
cargo_in() {
    mkdir -p "$1/.ci"
    cp .ci/rustc "$1/.ci"
    RUSTC_WORKSPACE_WRAPPER=$1/.ci/rustc cargo "$2" --manifest-path "$1/Cargo.toml" "${@:3}"
}

# Prints a constant of a commit or of the working tree: protocol_bound MIN|MAX [COMMIT]
protocol_bound() {
    git grep -hoP "const PROTOCOL_$1: u16 = \K[0-9]+" "${@:2}" -- core/src
}

# Prints the files of the exceptions, in the order in which they apply.
breaks() {
    find "$PWD/.ci/breaks" -name '*.patch' | LC_ALL=C sort
}

# Fails unless each exception names a heading among the changelog's upgrade steps.
check_upgrade_steps() {
    local file step steps status=0
    steps=$(sed -n '/^## Upgrade steps$/,/^## / s/^#### //p' CHANGELOG.md)
    while read -r file; do
        step=$(sed -n '1 s/^Changelog: //p' "$file")
        if [[ -z $step ]] || ! grep -qxF -- "$step" <<<"$steps"; then
            echo "$file must begin with \`Changelog: \` and a heading of an upgrade step"
            status=1
        fi
    done < <(breaks)
    return $status
}

# Fills a folder with a workspace of that commit's README, guide and examples, which depend on the
# crates of the working tree: unpack_programs FOLDER
unpack_programs() (
    root=$PWD
    patches=$(breaks)
    unpack_previous_release "$1"
    cd "$1"
    git init --quiet
    while read -r file; do
        [[ -z $file ]] || git apply --allow-empty --verbose "$file"
    done <<<"$patches"

    members=$(dirname {docs,examples,entities/examples}/*/Cargo.toml | grep -vx examples/parts |
        sed 's/.*/"&"/' | paste -sd ,)
    sed -i -e "/^members = \[/,/^\]/ c members = [$members]" \
        -e "/^default-members = \[/,/^\]/ c default-members = [$members]" Cargo.toml
    crates='(core|ordu|sim|console|transport-[a-z]+|entities/(shards|store-[a-z]+))(/[a-z]+)?'
    sed -i -E "s#path = \"(\.\./)*($crates)\"(, version = \"[^\"]*\")?#path = \"$root/\2\"#" \
        Cargo.toml {docs,examples,entities/examples,tests}/*/Cargo.toml tests/Cargo.toml
    cp "$root/Cargo.lock" .
    # Only the published crates used these, and hundreds of warnings would hide an error.
    printf '%s\n' '[workspace.lints.cargo]' \
        unused_workspace_{dependencies,package_fields}' = "allow"' >>Cargo.toml

    # These examples belong to the published crates, which the workspace no longer has.
    mkdir docs/doctests/examples
    for file in examples/*.rs entities/examples/*.rs entities/shards/examples/*.rs; do
        ln -s "../../../$file" docs/doctests/examples
    done
    sed -i '/^\[dev-dependencies\]$/ a clap.workspace = true\nordu-shards.workspace = true' \
        docs/doctests/Cargo.toml
    # From here on, `git diff` prints the patch for a new exception.
    git add --all
)

# Prints a filtered list of the published libraries: published_libraries FOLDER FILTER_OF_JQ
published_libraries() {
    cargo metadata --manifest-path "$1/Cargo.toml" --format-version 1 --no-deps | jq -r "
        .packages[] | select(.publish != [] and any(.targets[]; .kind == [\"lib\"])) |
        .features |= with_entries(select(.key | startswith(\"unstable\") | not)) | $2"
}

# Writes the API of each published library in a workspace, as JSON of rustdoc, and the list of their
# features: describe_api WORKSPACE OUTPUT
#
# By itself, cargo-semver-checks would check the dependencies of each crate apart, and twice.
describe_api() {
    local selection run=(cargo doc)
    [[ $1 == "$PWD" ]] || run=(cargo_in "$1" doc)
    selection=$(published_libraries "$1" \
        '"--package=\(.name)", "--features=\(.name)/\(.features | keys[])"')
    rm -rf "$2" "$target"/api/doc/*.json
    # The part `api` says why it sets this variable, and has a folder of its own.
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="--cfg madsim -Z unstable-options --output-format json \
        --document-private-items --document-hidden-items --cap-lints allow" \
        "${run[@]}" $selection --lib --no-deps --locked --target-dir "$target/api"
    mkdir -p "$2"
    mv "$target"/api/doc/*.json "$2"
    published_libraries "$1" '.name as $crate | .features | to_entries[] |
        "\($crate) feature \(.key)",
        "\($crate) feature \(.key) enables \(.value[] | select(test("[:/]") | not))"' |
        LC_ALL=C sort >"$2/features"
}

# Prints a line for each break between two outputs of `describe_api`: list_breaks OLD NEW
list_breaks() {
    local old crate report status
    LC_ALL=C comm -23 "$1/features" "$2/features"
    for old in "$1"/*.json; do
        crate=$(basename "$old" .json)
        if [[ ! -e $2/$crate.json ]]; then
            echo "${crate//_/-} crate_missing"
            continue
        fi
        # Whatever the two version numbers are, a minor release must break nothing.
        status=0
        report=$(cargo semver-checks --baseline-rustdoc "$old" --current-rustdoc "$2/$crate.json" \
            --release-type minor --color never) || status=$?
        [[ -z $report ]] || echo "$report" >&2
        case $status in
            0) ;;
            100) name_breaks "${crate//_/-}" <<<"$report" | grep . ;;
            *) return 1 ;;
        esac
    done
}

# Reduces a report of cargo-semver-checks to the crate, the lint and the item of each failure.
name_breaks() {
    awk -v crate="$1" '
        /^--- / { lint = $2 == "failure" ? $3 : ""; sub(/:$/, "", lint) }
        /^Failed in:$/ { is_list = 1; next }
        !/^  / { is_list = 0 }
        is_list && lint {
            gsub(/,?( previously)? (in|at)( file)? [^ ]+:[0-9]+/, "")
            print crate, lint, substr($0, 3)
        }
    '
}
