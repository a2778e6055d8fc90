#!/bin/sh
# Runs `make test` with the given variables, such as SUITE=all. Reports its branch coverage in the terminal and in
# build/coverage/html, even if tests fail.
set -eu
cd "$(dirname "$0")/.."

make -s .venv/ready
rm -rf build/coverage
mkdir -p build/coverage
export COVERAGE_FILE="$PWD/build/coverage/data"
status=0
# Every Python process that inherits this variable measures itself.
COVERAGE_PROCESS_START="$PWD/pyproject.toml" make test "$@" COMPILED= || status=$?
.venv/bin/coverage combine --quiet
.venv/bin/coverage report
.venv/bin/coverage html
exit "$status"
