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

env:
  CARGO_INCREMENTAL: 0

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      # It installs the toolchain in .ci/rust-version, so a new release of clippy cannot fail it.
      - run: .ci/run

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install stable --profile minimal --no-self-update
      - run: brew install protobuf
      # Tests run several clusters at a time, and the default limit is 256 open files.
      - run: ulimit -n 10240 && cargo test --workspace --all-features --no-fail-fast
      - run: cargo run --all-features --example quickstart

  windows:
    runs-on: windows-latest
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install stable --profile minimal --no-self-update
      # The example services, the benchmarks and some programs of the manual use Unix signals.
      - run: >-
          cargo test --package quorate --package quorate-cli --package quorate-tests
          --all-features --no-fail-fast --lib --bins --test integration --test commands
      - run: cargo run --all-features --example quickstart
