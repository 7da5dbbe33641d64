# Runs all tests and builds the Docker image, for pushes and pull requests. The release workflow calls it for tags.
name: test

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  # The image has rustup and a C compiler, and no server: all that plain cargo may need.
  cargo:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-slim-bookworm
      options: --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo test --locked

  all:
    runs-on: ubuntu-24.04
    # Debian, because Ubuntu has no Chromium that the tests can use. Tests wait for orphans to end, which needs an init process.
    container:
      image: rust:1.100-bookworm
      options: --init --shm-size 2g
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      # Debian 12 has Node.js 18.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # Without it, the end-to-end tests run in one process, and take longer.
      - run: cargo install --locked cargo-nextest
      - run: .ci/run

  docker:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: docker build --tag hourhand .
      - name: Run a job in the image
        run: |
          docker run --detach --name runner hourhand
          docker cp tests/released/2dd5fd4/handlers/echo.wasm runner:/var/lib/hourhand/handlers/
          timeout 120 docker exec runner hourhand enqueue echo '"hello"' --wait
