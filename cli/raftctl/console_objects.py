"""Gives the console raftctl's view of values: Kubernetes objects, their encryption, diffs and search."""

from raftctl.edit import check_edit, edited
from raftctl.failure import Failure
from raftctl.kubernetes.check import Check
from raftctl.kubernetes.documents import UNKNOWN_FIELDS
from raftctl.kubernetes.encryption import label
from raftctl.kubernetes.objects import NotAnObject, decode, has_unknown_fields, identity, outline
from raftctl.kubernetes.places import ROOT
from raftctl.kubernetes.rules import Rule, stored_form
from raftctl.kubernetes.yaml import dump, load
from raftctl.printers.view import View
from raftctl.search import Search
from raftkv.admin.console.values import ObjectFormat, Shown
from raftkv.client import Client
from raftkv.pb.kv_pb2 import KeyValue


class Objects(ObjectFormat):
    """The `ObjectFormat` of Kubernetes. Its methods run in threads, so it has a blocking client."""

    def __init__(self, client: Client, view: View) -> None:
        self._client, self._view = client, view

    def to_yaml(self, key: bytes, value: bytes) -> Shown | None:
        """See `ObjectFormat`."""
        if _is_foreign_json(key, value):
            return None
        try:
            if not identity(found := decode(plain := self._view.keyring.decrypt(key, value))):
                return None
            note = f"# {UNKNOWN_FIELDS}\n" if has_unknown_fields(plain) else ""
            managed = found["metadata"].pop("managedFields", None)
            return Shown("yaml", note + dump(found), dump(managed) if managed else "")
        except NotAnObject, RecursionError, Failure:
            return None

    def from_yaml(self, key: bytes, text: str, stored: bytes) -> bytes:
        """See `ObjectFormat`."""
        try:
            return edited(load(text.encode(), "the text"), self._view.keyring.decrypt(key, stored))
        except NotAnObject as error:
            raise ValueError(f"the key holds {error}") from error

    def encryption(self, value: bytes) -> str:
        """See `ObjectFormat`."""
        return label(value)

    def checked(self, key: bytes, value: bytes, stored: bytes) -> bytes:
        """See `ObjectFormat`."""
        keyring = self._view.keyring
        try:
            check_edit(check := Check(self._client, keyring), key, value, stored, keyring.decrypt(key, stored))
            found = check.problems()
            # A saved copy of an object is at the wrong key for Kubernetes, but editing it does not put it there.
            if _is_foreign_json(key, stored) and identity(outline(stored)) == identity(outline(value)):
                found.pop(Rule.KEY, None)
            if found:
                raise ValueError(" ".join(f"{'. '.join(lines)}. {rule.value}" for rule, lines in found.items()))
            return stored_form(keyring, key, value)
        except Failure as error:
            raise ValueError(str(error)) from error

    def diff(self, key: bytes, old: bytes | None, new: bytes | None) -> list[str]:
        """See `ObjectFormat`."""
        before, after = (None if value is None else KeyValue(key=key, value=value) for value in (old, new))
        return list(self._view.diff(before, after))

    def matcher(self, text: bytes) -> Search:
        """See `ObjectFormat`."""
        return Search(text, self._view.keyring)


def _is_foreign_json(key: bytes, value: bytes) -> bool:
    """Return whether a value may be the JSON of another program. It is edited as text, which keeps its bytes."""
    return value.lstrip().startswith(b"{") and not key.startswith(f"{ROOT}/".encode())
