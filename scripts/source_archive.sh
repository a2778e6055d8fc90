#!/bin/sh
# Builds the source archive of a release in dist/release, or in the directory whose absolute path is given.
set -eu
cd "$(dirname "$0")/.."

make -s .venv/runs >&2
exec .venv/bin/python -c 'import sys, setuptools.build_meta as backend; backend.build_sdist(sys.argv[1])' "${1:-dist/release}"
