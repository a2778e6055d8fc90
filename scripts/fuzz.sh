#!/bin/sh
# scripts/fuzz.sh SECONDS [TARGET...] fuzzes with coverage guidance, by default the network's targets.
# They share the time equally. CONTRIBUTING.md#fuzzing has an example.
set -eu
cd "$(dirname "$0")/.."

seconds=${1:?give the total time in seconds, as in scripts/fuzz.sh 3600}
shift
make -s .venv/ready
.venv/bin/python -m pip install --quiet --disable-pip-version-check --only-binary atheris --require-hashes -r requirements/fuzz.lock ||
  { echo "cannot install atheris. It needs Linux on x86-64, and Python 3.11 to 3.13 in .venv" >&2; exit 1; }
exec .venv/bin/python -m tests.unit.fuzz --guided build/fuzz --seconds "$seconds" "${@:-network}"
