"""The figures for inputs in docs/sizing.md are those of the code."""

import re

from raftctl import script, session
from raftctl.cluster import directory
from raftctl.commands import txn
from raftctl.passwords import PASSWORD_BYTES
from raftctl.printers import values
from raftkv.admin.browse import diff, json_text
from raftkv.admin.console import site
from raftkv.backup.archive import aws, block_codec
from raftkv.client._core import credentials
from raftkv.pb import descriptors
from raftkv.server.api import messages
from raftkv.server.config import Config, config_file, flag_types
from raftkv.store.auth import passwords
from raftkv.system import pem, yaml_reader
from raftkv.transport.http import requests, websocket
from tests.support.paths import ROOT

LIMITS = {
    "a request that writes": [Config().max_request_bytes],
    "the operations of a transaction": [Config().max_txn_ops],
    "transactions within a transaction": [descriptors.MAX_TXN_NESTING],
    "the headers": [requests.MAX_HEADER_BYTES],
    "a message on a WebSocket": [websocket.MAX_MESSAGE_BYTES],
    "the name of a new user": [messages.MAX_NAME_BYTES],
    "a new password": [passwords.MAX_BYTES],
    "a member's name": [messages.MAX_MEMBER_BYTES],
    "the members of": [messages.MAX_LISTED_MEMBERS],
    "a flag": [flag_types.MAX_LENGTH],
    "the configuration file": [config_file.MAX_BYTES],
    "a YAML": [
        yaml_reader.MAX_BYTES,
        yaml_reader.MAX_VALUES,
        yaml_reader.MAX_CHARACTERS,
        yaml_reader.MAX_DEPTH,
        yaml_reader.MAX_DIRECTIVES,
    ],
    "a file of certificates": [pem.MAX_BYTES],
    "a file of revocation lists": [pem.MAX_LIST_BYTES],
    "a file of age": [block_codec.MAX_IDENTITY_BYTES],
    "a file of AWS": [aws.MAX_FILE_BYTES],
    "the inventory": [directory.MAX_FILE_BYTES],
    "the file `endpoints`": [credentials.MAX_ENDPOINTS_BYTES],
    "the value of `put`": [session.INPUT_BYTES],
    "the lines of `txn`": [session.INPUT_BYTES // txn.BYTES_PER_LINE],
    "the words in a line": [script.MAX_WORDS],
    "a password on standard input": [PASSWORD_BYTES],
    "a call of the console": [site.MAX_BODY_BYTES],
    "edits of lines": [diff.MAX_EDITS],
    "JSON that is indented": [json_text.MAX_JSON_DEPTH, json_text.MAX_JSON_LINES],
    "a line in raftctl": [values.MAX_LINE_CHARACTERS],
}
"""The start of each row, with the figures of its second column."""
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20}


def figures(cell: str) -> list[float]:
    found = re.findall(r"(\d[\d,.]*) ?([KM]iB)?", cell)
    return [float(number.replace(",", "")) * UNITS[unit] for number, unit in found]


def test_each_row_has_the_figures_of_the_code() -> None:
    page = (ROOT / "docs/sizing.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| ([^|]*) \| (?!limit )([^|]*) \|", page.partition("\n## Inputs\n")[2], re.MULTILINE)
    stated = {next(filter(name.startswith, LIMITS), name): figures(cell) for name, cell in rows}
    assert (stated, len(rows)) == (LIMITS, len(LIMITS))
