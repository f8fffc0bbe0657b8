# Builds the packages of a tag, and attaches them to a draft release. cluster/release.sh does the work.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    # Programs that are built on Debian 12 run on every supported system.
    container: rust:1.100-bookworm
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
      # Otherwise git refuses the checkout, which belongs to another user, and the programs cannot name their commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: ./cluster/release.sh "$GITHUB_REF_NAME"
      - run: target/dist/vipd --version | grep -F "($(git rev-parse --short=12 HEAD))"
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/vipd-*/*
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." vipd-*/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
