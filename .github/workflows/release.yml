# A tag vVERSION runs the tests, checks the advisories, builds and tries the packages for both architectures, and publishes them as a release.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

jobs:
  test:
    uses: ./.github/workflows/test.yml
    permissions:
      contents: read

  advisories:
    uses: ./.github/workflows/advisories.yml
    permissions:
      contents: read

  package:
    needs: [test, advisories]
    runs-on: ubuntu-24.04
    # Binaries that are built on Debian 12 also run on Ubuntu 22.04.
    container: rust:1.100-bookworm
    timeout-minutes: 240
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "::error::the tag $GITHUB_REF_NAME is not the version in Cargo.toml"; exit 1; }
      # The packages take the time of the commit, and the checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      # Debian 12 has Node.js 18, which is too old for the JavaScript SDK.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: make package try-package ARCH=amd64
      - run: make package try-package ARCH=arm64
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/package/
          if-no-files-found: error

  # Only this job may write, and it runs no code of the project or its dependencies.
  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_CANDIDATE" --notes "CHANGELOG.md lists the changes." ./*
        env:
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
