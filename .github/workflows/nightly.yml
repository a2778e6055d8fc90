name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    # .ci/install installs Debian's packages. Tests create network namespaces, mount disks and start a Docker engine in /tmp.
    container:
      image: python:3.15-trixie # The gcc of Debian 12 lacks C23, which the benchmarks use.
      options: --privileged --init --shm-size 4g
      volumes: [/tmp, "/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet"]
      # The checkout belongs to the runner's user, so git would refuse it in the container, which runs as root.
      env: {GIT_CONFIG_COUNT: 1, GIT_CONFIG_KEY_0: safe.directory, GIT_CONFIG_VALUE_0: "*"}
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        tests:
          - tests/integration/cluster
          - tests/interop --ignore=tests/interop/robustness
          - tests/integration/damage tests/integration/partition tests/interop/robustness
          - --ignore=tests/integration/cluster --ignore=tests/interop --ignore=tests/integration/damage --ignore=tests/integration/partition
        # Users run the compiled wheel, so it meets the faults too.
        include:
          - tests: tests/integration/damage tests/integration/upgrade tests/integration/partition/test_proxies.py
            compiled: 1
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0} # The upgrade tests build earlier commits.
      # A runner promises only 14 GB of free disk. These toolkits of its image are not needed.
      - run: find /unused -mindepth 2 -delete
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run install
      - name: Fit the large store to the disk
        # Its full size of 16 GiB needs 45 GB.
        run: |
          gib=$(($(df --output=avail -BGB /tmp | tr -dc 0-9) / 3))
          if [ "$gib" -lt 2 ]; then
            echo "::error::The large store needs at least 6 GB of free disk. Use a larger runner."
            exit 1
          elif [ "$gib" -lt 16 ]; then
            echo "::warning::This runner's disk holds a large store of only $gib GiB, instead of 16."
            echo "TEST_SOAK_GIB=$gib" >>"$GITHUB_ENV"
          fi
      - run: .ci/run soak
        env:
          ARGS: ${{ matrix.tests }}
          COMPILED: ${{ matrix.compiled }}

  # `make run` and `make test` in a new clone, in both forms.
  newcomer:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        form: [plain, compiled]
    # Hiding /proc needs privileges.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 4g
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: .ci/newcomer ${{ matrix.form }}

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [0, 1, 2]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      # Each night has its own 30,000 consecutive seeds. `raftkv sim --seed N` reproduces a failure.
      - run: make sim COMPILED=1 ARGS="--first ${{ github.run_number }}${{ matrix.part }}0000 --seeds 10000"

  # The unit and simulation tests on the compiled wheel, with new examples from Hypothesis.
  compiled:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: make test COMPILED=1 ARGS=--hypothesis-profile=search
      - run: make test SUITE=slow COMPILED=1 ARGS="--hypothesis-profile=search --ignore=tests/simulation/search --ignore=tests/simulation/model"

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: scripts/fuzz.sh 3600
      - uses: actions/upload-artifact@v5
        if: failure()
        with: {name: fuzz, path: build/fuzz/*.*}

  # This runs at night, because a new advisory must not fail an unrelated commit.
  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: pipx run pip-audit --strict --disable-pip --require-hashes -r requirements/dev.lock
