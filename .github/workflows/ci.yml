# Runs .ci/run, which installs what it needs. It runs on the machine itself, because containers forbid io_uring.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/bifro-uring
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - name: Install cargo-deny
        run: cargo install --locked cargo-deny
      - name: Build earlier releases, for the upgrade tests
        run: |
          for release in BIFRO_RELEASED=b947960 BIFRO_RELEASED_0_3=5778573 BIFRO_RELEASED_0_2=4cb2353; do
            commit=${release#*=}
            released=~/.cache/bifro-uring/released/$commit
            if [ ! -x "$released/bin/bifro-uring" ]; then
              git worktree add "$RUNNER_TEMP/$commit" "$commit"
              cargo install --locked --path "$RUNNER_TEMP/$commit" --root "$released" --bin bifro-uring
            fi
            echo "${release%=*}=$released/bin/bifro-uring" >>"$GITHUB_ENV"
          done
      # The tests of power loss and of network cuts need root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
