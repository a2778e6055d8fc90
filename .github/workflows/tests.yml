name: Tests

on:
  push:
    branches: [main]
  pull_request:

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: true

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    # .ci/install installs Debian's packages. Tests create network namespaces, mount disks and start a Docker engine in /tmp.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 4g
      volumes: [/tmp, "/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet"]
      # The checkout belongs to the runner's user, so git would refuse it in the container, which runs as root.
      env: {GIT_CONFIG_COUNT: 1, GIT_CONFIG_KEY_0: safe.directory, GIT_CONFIG_VALUE_0: "*"}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0} # The upgrade tests run the last release.
      # A runner promises only 14 GB of free disk. These toolkits of its image are not needed.
      - run: find /unused -mindepth 2 -delete
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      # The tests of the client build etcd, and GitHub's Macs have no Go in PATH.
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - run: make test
      - run: make test COMPILED=1
      - run: make test SUITE=portable
      - run: make sim ARGS="--seeds 20"

  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: python -m pip install . pytest==9.2.0
      - run: python -P -m pytest tests/packaging/platforms/windows
