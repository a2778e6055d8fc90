# Builds the wheels, the source archive and the images. Nothing is published.
name: Packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheels:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: scripts/release_wheels.sh
      - uses: actions/upload-artifact@v5
        with:
          name: wheels-${{ matrix.system }}
          path: dist/release/*.whl
          if-no-files-found: error

  source:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: scripts/source_archive.sh
      - run: python -m pip install dist/release/*.tar.gz
      - run: raftkv --version | grep compiled && raftkv sim --seeds 3
      - uses: actions/upload-artifact@v5
        with:
          name: source
          path: dist/release/*.tar.gz
          if-no-files-found: error

  image:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: docker build --tag raftkv .
      - run: make test SUITE=real ARGS=tests/interop/tools/test_compose.py
      - run: make test SUITE=soak ARGS=tests/interop/tools/test_compose.py
      - run: make partition COMPOSE=1
      - run: docker save --output raftkv-image.tar raftkv
      - uses: actions/upload-artifact@v5
        with:
          name: image-${{ matrix.system }}
          path: raftkv-image.tar
          if-no-files-found: error
