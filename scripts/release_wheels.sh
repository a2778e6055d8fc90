#!/bin/sh
# Builds the wheels of a release in dist/release: a compiled one for this platform, and one in plain Python for all
# other systems. Arguments go to cibuildwheel, which needs Docker on Linux.
set -eu
cd "$(dirname "$0")/.."

make -s .venv/runs >&2
RAFTKV_PURE=1 .venv/bin/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
  --wheel-dir dist/release .
.venv/bin/python -m venv --without-pip .venv/cibuildwheel
.venv/bin/python -m pip --python .venv/cibuildwheel install --quiet --disable-pip-version-check --no-compile \
  --require-hashes -r requirements/wheels.lock
exec .venv/cibuildwheel/bin/cibuildwheel --output-dir dist/release "$@"
