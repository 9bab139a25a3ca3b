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
    # devices. The harness has files in C23, which the GCC of Debian 12 rejects.
    container:
      image: rust:1.100-trixie
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # Some tests read the files of earlier commits.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # .ci/tools installs the other languages' toolchains with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run
      - if: always()
        uses: actions/upload-artifact@v7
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
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - run: apt-get update
      - run: apt-get install -y --no-install-recommends debhelper lintian podman python3 runc
      # The checkout belongs to another user, and the packages take their time from the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: conf/packaging/package
      - run: lintian --allow-root --fail-on error target/packages/*.deb
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error
