# Runs all long tests each week, and on request. The run's summary has their table, and its artifact has their logs.
name: long tests

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  long-tests:
    runs-on: ubuntu-24.04
    # Tests wait for orphans to end, which needs an init process. Those of a full disk mount one, and another boots systemd.
    container:
      image: rust:1.100-bookworm
      options: --init --shm-size 2g --privileged
    timeout-minutes: 360
    steps:
      # The live upgrade builds the last release from its commit.
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      # Debian 12 has Node.js 18.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # For the newest Redis and Valkey.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make long-tests
      - if: ${{ always() }}
        run: cat target/long-tests/results.md >>"$GITHUB_STEP_SUMMARY"
      - if: ${{ always() }}
        uses: actions/upload-artifact@v6
        with:
          name: long-tests
          path: |
            target/long-tests
            target/faults.log
