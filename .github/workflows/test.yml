# Runs the default tier of the tests. .ci/run does the work.
name: test

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    # A branch of this repository is tested by its push.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.fork
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The tests create network namespaces, boot systemd, and keep the labs' data in /dev/shm.
      options: --privileged --init --shm-size 2g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Docker mounts it with noexec, and the labs start scripts there.
      - run: mount -o remount,exec /dev/shm
      - run: rustup component add clippy rustfmt
      - run: .ci/run
