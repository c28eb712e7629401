name: Partitions

on:
  # A push to any other branch would run the checks of its pull request a second time.
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

# A new commit of a pull request cancels the run of the previous one.
concurrency:
  group: ${{ github.workflow }}-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

permissions:
  contents: read

jobs:
  simulate:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    env:
      # Each change runs the same seeds. Each night runs new ones, and 50 times as many.
      ORDU_SEED_BASE: ${{ github.event_name == 'schedule' && github.run_id || 0 }}
      ORDU_SEED_FACTOR: ${{ github.event_name == 'schedule' && 50 || 1 }}
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest

      - name: Simulate
        shell: bash # Sets pipefail, so that `tee` does not hide a failure.
        run: |
          cargo nextest run --config .cargo/simulate.toml --profile ci --color never 2>&1 |
            tee "$RUNNER_TEMP/tests.log"

      - name: Write the failing seeds to the summary
        if: failure()
        run: |
          log=$RUNNER_TEMP/tests.log
          {
            echo '### The simulation failed'
            echo '```text'
            # Other failures, such as compile errors, have no seed. Show the end of their log.
            sed -n '/ fails on seed /,/^ *replay with: /p' "$log" | grep . || tail -n 30 "$log"
            echo '```'
          } >>"$GITHUB_STEP_SUMMARY"

      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: junit
          path: target/nextest/ci/junit.xml

      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: timelines
          # A failure writes its timeline beside the test program.
          path: target/debug/**/*.svg
          if-no-files-found: ignore
