name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        job: [run, simulation, compatibility, packaging, platforms, systems]
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The checks use Debian's packages, and create network and mount namespaces as root.
    container:
      image: rust:bookworm
      options: --privileged --init
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          # The commit of the previous release.
          fetch-depth: 0
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install.sh ${{ matrix.job }}
      - run: .ci/full ${{ matrix.job }}
