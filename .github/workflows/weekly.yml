# Runs what takes too long for each push, and the advisories, which change without a commit.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: ./cluster/scripts/deny.sh advisories

  release-tier:
    strategy:
      fail-fast: false
      matrix:
        arguments: [release simulation, release programs e2e slow-e2e, release adapters packages newest-haproxy, variants]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # test.yml gives the reasons for these options, and for the mount.
      options: --privileged --init --shm-size 2g
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests build the previous release from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: mount -o remount,exec /dev/shm
      - run: ./cluster/test.sh ${{ matrix.arguments }}
