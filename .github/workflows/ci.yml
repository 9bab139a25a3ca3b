name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The script installs Debian packages, and its scenarios need root, network namespaces and loop
    # devices.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # A row reads the files of the previous release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: times
          path: target/ci/times.tsv

  packages:
    # Set the repository variable MAINTAINER to "NAME <ADDRESS>".
    if: github.event_name == 'push' && vars.MAINTAINER != ''
    needs: ci
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    env:
      MAINTAINER: ${{ vars.MAINTAINER }}
    timeout-minutes: 60
    # Podman needs mounts to build the image.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update
      - run: apt-get install -y --no-install-recommends debhelper lintian podman python3 runc
      # The checkout belongs to another user, and the packages take their time from the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: conf/packaging/package
      - run: lintian --allow-root --fail-on error target/packages/*.deb
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error
