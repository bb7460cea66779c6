name: Pull request

on:
  pull_request:
  # Runs on main fill the cache that pull requests read.
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: ${{ matrix.target }} (${{ matrix.os }})
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        target: [test, test-ecosystem, test-drivers, test-deploy, check, check-platforms, check-advisories]
        include:
          - os: macos-15
            target: test
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            target/debug
          key: ${{ matrix.os }}-${{ matrix.target }}-${{ hashFiles('Cargo.lock', '.github/actions/toolchain/*') }}
      - run: make ${{ matrix.target }}

  # The long tests also replace the ECS tasks.
  test-containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sudo make test-containers ONLY='image compose'

  test-cluster:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds an earlier version from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/releases
      # As root, because the tests create network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make test-cluster test-simulator
