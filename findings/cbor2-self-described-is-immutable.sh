#!/usr/bin/env bash
# cbor2 6.3.0 decodes a document that begins with the tag of self-described CBOR (d9 d9 f7) to other types than the same
# document without it: maps become frozendict, which is not a dict, and arrays become tuples. RFC 8949, section 3.4.6,
# says that this tag does not change the meaning of what it encloses.
#
# Kubernetes begins every CBOR object with this tag. A program that walks the result with isinstance(value, dict) finds
# nothing in it, and one that changes it fails. Remove the three bytes before decoding.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet --disable-pip-version-check cbor2==6.3.0

diff - <("$directory/venv/bin/python" -c '
import cbor2

document = cbor2.dumps({"ports": [80, 443]})
for data in (document, b"\xd9\xd9\xf7" + document):
    value = cbor2.loads(data)
    print(type(value).__name__, isinstance(value, dict), value["ports"])
') <<'OUTPUT'
dict True [80, 443]
frozendict False (80, 443)
OUTPUT
echo "as described"
