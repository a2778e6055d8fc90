"""Writes an edited Kubernetes object back to the key that it was read from, for `put --filename` and the console."""

import contextlib
import re
import sys
from functools import partial
from typing import Any, BinaryIO

from raftctl.failure import Failure
from raftctl.golang import name, raw
from raftctl.kubernetes.check import Check
from raftctl.kubernetes.compression import decompress
from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.encryption import label
from raftctl.kubernetes.objects import PROTOBUF, Json, NotAnObject, decode, has_unknown_fields, identity
from raftctl.kubernetes.places import group, storage_key
from raftctl.kubernetes.rules import Rule, finalizing_command, stored_form
from raftctl.kubernetes.schema import RELEASE
from raftctl.kubernetes.yaml import load
from raftctl.printers import write_line
from raftctl.printers.messages import key_value
from raftctl.session import session
from raftkv.client import rpcs
from raftkv.pb import rpc_pb2
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.system import quoting, yaml_reader
from raftkv.system.text import InputError, read_bytes


def edited(shown: Json, stored: bytes) -> bytes:
    """Return the plain value that replaces the plain value `stored`, with the bookkeeping of the API server.

    Omitted managedFields are kept. The generation rises if anything outside of metadata and status changes.

    Raises:
        ValueError: `shown` is another object, or has invalid fields.
        NotAnObject: `stored` cannot be decoded.
    """
    before = decode(stored)
    if not _is_same_object(shown, stored):
        raise ValueError("apiVersion, kind, name, namespace and uid must stay the same")
    kept = {field: value for field, value in before["metadata"].items() if field in ("managedFields", "generation")}
    shown = shown | {"metadata": kept | shown["metadata"]}
    try:
        value, generation = encode(shown, stored), kept.get("generation")
    except RecursionError:
        raise ValueError("the stored managedFields are nested too deeply: set metadata.managedFields to []") from None
    except ValueError as error:
        if shown["kind"] == "Secret":
            raise ValueError(re.sub(": .* is not ", ": the value is not ", str(error))) from None
        raise
    # Compare the decoded value, in which 0.5 and 500m are the same quantity.
    if generation and isinstance(generation, int) and _desired(decode(value)) != _desired(before):
        shown["metadata"]["generation"] = generation + 1
        value = encode(shown, stored)
    return value


def _is_same_object(shown: Any, stored: bytes) -> bool:
    """Return whether both are one object. Its version may differ, except in protobuf, whose fields depend on it."""
    new, old = identity(shown), identity(before := decode(stored))
    if new and old and group(shown) == group(before) and not decompress(stored).startswith(PROTOBUF):
        return new[1:] == old[1:]
    return new == old


def _desired(shown: Json) -> Json:
    return {field: value for field, value in shown.items() if field not in ("metadata", "status")}


def check_edit(check: Check, key: bytes, value: bytes, stored: bytes, plain: bytes) -> None:
    """Add the write of an edited value to a check.

    Args:
        key, value: the write, in plain text.
        stored, plain: the value that it replaces, as it is stored and in plain text.
    """
    check.add(key, value, stored)
    with contextlib.suppress(NotAnObject):
        before, after = decode(plain), decode(value)
        if not (identity(before) and identity(after)):
            return
        if has_unknown_fields(plain):
            check.refuse(key, Rule.LOSS, f"it has fields that {RELEASE} does not know, and that would be lost")
        if before["apiVersion"] != after["apiVersion"]:
            check.refuse(key, Rule.LOSS, f"its fields would not be converted from {before['apiVersion']}")
        if command := finalizing_command(before, after):
            check.refuse(key, Rule.FINALIZER, f"without its last finalizer, it would stay terminating. Run: {command}")


def write_back(file: BinaryIO, key: str = "", *, dry_run: bool, force: bool) -> None:
    """Print the diff of an object that `get -w yaml` printed, and write it unless its key has changed since.

    Args:
        file: the object as YAML or JSON, with the metadata.resourceVersion that was read.
        key: where to write it; empty: where the API server stores such an object.
        dry_run: stop after the diff and the check.
        force: write it even if it fails the check.

    Raises:
        Failure: the file is not an object, its key holds another one, the object was changed, or it fails the check.
    """
    printer, view = session().printer(), session().view
    shown = _read(file)
    key, revision = key or storage_key(shown), int(shown["metadata"]["resourceVersion"])
    named = name(raw(key))
    changed = Failure(
        f"{named} was changed after revision {revision}, at which it was read. Read it again, and repeat the change"
    )
    with session().client() as client:
        if (item := client.get(raw(key))) is None:
            revert = quoting.command("raftctl", "revert", quoting.Operand(key), "--deleted")
            raise Failure(
                f"{named} does not exist. If it was deleted, bring it back with `{revert}`. "
                "If the object is stored elsewhere, name its key: raftctl put KEY -f FILE"
            )
        stored = key_value(item)
        plain = view.plain(stored).value
        try:
            if not _is_same_object(shown, plain):
                raise Failure(f"{named} holds a different object than {file.name}")
            value = edited(shown, plain)
        except NotAnObject as error:
            remedy = ": give an --encryption-config with that key. If the cluster uses KMS, use kubectl"
            raise Failure(f"{named} cannot be written: it is {error}{remedy if label(plain) else ''}") from error
        except ValueError as error:
            raise Failure(f"{file.name}: {error}") from error
        if stored.mod_revision != revision:
            raise changed
        hunks = view.diff(KeyValue(key=stored.key, value=plain), KeyValue(key=stored.key, value=value))
        # The other formats are read by programs.
        tell = write_line if session().form == "simple" else partial(print, file=sys.stderr)
        for line in (f"--- {name(stored.key)}\tmod revision {revision}", f"+++ {name(stored.key)}\tedited", *hunks):
            tell(line)
        check = Check(client, view.keyring)
        check_edit(check, stored.key, value, stored.value, plain)
        check.enforce(force=force)
        if dry_run:
            return
        warning = "bypasses the API server: the object is neither validated nor defaulted"
        print(f"Warning: {name(stored.key)} {warning}", file=sys.stderr)
        # Build the transaction by hand: the output formats need the response header, which `Client.put` lacks.
        request = rpc_pb2.TxnRequest()
        request.compare.add(key=stored.key, target="MOD", result="EQUAL", mod_revision=revision)
        # Keep the key's lease, because Kubernetes relies on it to expire Event objects.
        put = rpc_pb2.PutRequest(key=stored.key, value=stored_form(view.keyring, stored.key, value), ignore_lease=True)
        request.success.add(request_put=put)
        if not (response := client.call(rpcs.TXN, request)).succeeded:
            raise changed
    printer.keys(rpc_pb2.PutResponse(header=response.header))


def _read(file: BinaryIO) -> Json:
    try:
        shown = load(read_bytes(file, file.name, yaml_reader.MAX_BYTES), file.name)
    except InputError as error:
        raise Failure(str(error)) from None
    named = isinstance(shown, dict) and all(isinstance(shown.get(name), str) for name in ("apiVersion", "kind"))
    metadata = shown.get("metadata") if named else None
    if not isinstance(metadata, dict) or not isinstance(metadata.get("name"), str):
        raise Failure(f"{file.name} is not a Kubernetes object: it needs apiVersion, kind and metadata.name")
    if not re.fullmatch("[0-9]{1,19}", str(metadata.get("resourceVersion"))):
        raise Failure(
            f"{file.name} has no metadata.resourceVersion, which guards against overwriting a newer object: "
            "change what raftctl get KEY -w yaml prints"
        )
    assert isinstance(shown, dict)
    return shown
