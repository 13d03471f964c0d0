# Runs .ci/run, which installs what it needs. It runs on the machine itself, because containers forbid io_uring.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/bifro-uring
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - name: Install cargo-deny
        run: cargo install --locked cargo-deny
      # The tests of power loss and of network cuts need root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run

  packages:
    if: github.ref_type == 'tag'
    needs: ci
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, kinds: tar deb image chart}
          - {runner: ubuntu-24.04-arm, kinds: tar deb image}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: azure/setup-helm@v5
      - name: The tag must name the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The base of the image needs root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/package.sh ${{ matrix.kinds }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/package/*

  # A maintainer adds the notes, and publishes the draft.
  release:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
