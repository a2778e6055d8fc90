#!/bin/sh
# scripts/fuzz.sh SECONDS [TARGET...] fuzzes with coverage guidance, by default the network's targets.
# They share the time equally. CONTRIBUTING.md#fuzzing has an example.
set -eu
cd "$(dirname "$0")/.."

seconds=${1:?give the total time in seconds, as in scripts/fuzz.sh 3600}
shift
make -s .venv/ready
exec .venv/bin/python -m tests.unit.fuzz --guided build/fuzz --seconds "$seconds" "${@:-network}"
