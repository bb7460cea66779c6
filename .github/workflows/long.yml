name: Long tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build earlier versions from their commits.
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/releases
      # As root, because the tests create network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make test-long

  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: make simulate SEEDS=3000
