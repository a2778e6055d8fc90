#!/bin/sh
# Builds two wheels in dist: a compiled one for this platform and version of Python, and one in plain Python.
set -eu
cd "$(dirname "$0")/.."

make -s build/compiled
rm -f dist/raftkv-*-none-any.whl
RAFTKV_PURE=1 .venv/bin/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
  --wheel-dir dist .
ls dist/*.whl
