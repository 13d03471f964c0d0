# The tests that find more the longer they run. Each takes new seeds, and prints the command that repeats a failure.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: all steps, run: 'sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/ci.sh'}
          - {name: simulator, run: scripts/seeds.sh 120}
          - {name: soak, run: BIFRO_SOAK_MINUTES=45 .ci/run soak}
          - {name: fuzzers, run: 'BIFRO_FUZZ_SEED=$(date +%s%3N) BIFRO_FUZZ_SECONDS=1800 .ci/run fuzz'}
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - run: ${{ matrix.run }}
